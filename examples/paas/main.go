// Command paas is one node of a platform that runs copies of a program behind a name, and rolls out new versions. See
// README.md.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"path"
	"syscall"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/webguard"
	"github.com/clusterparts/clusterparts/raftstore"
)

func main() {
	cfg, apiAddr := parseFlags()
	login, err := chooseLogin(apiAddr, os.Getenv("PASSWORD"), cfg.Insecure)
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does not wait for the shutdown

	if err := serve(ctx, cfg, apiAddr, login); err != nil {
		log.Fatal(err)
	}
}

func parseFlags() (cfg cluster.Config, apiAddr string) {
	cfg = cluster.Config{Token: os.Getenv("TOKEN"), Run: cluster.Processes{}.Run, Logger: slog.Default()}

	flag.StringVar(&cfg.Name, "name", "n1", "the node's name")
	flag.StringVar(&cfg.Dir, "dir", "paas-data", "its directory")
	flag.StringVar(&cfg.Listen, "listen", "127.0.0.1:7000", "its address for other nodes")
	flag.StringVar(&apiAddr, "api", "127.0.0.1:8000", "the address of the API; beyond loopback it needs $PASSWORD")
	flag.BoolVar(&cfg.Insecure, "insecure", false,
		"without $TOKEN or $PASSWORD, run programs for whoever reaches -listen or -api")
	flag.StringVar((*string)(&cfg.PodNetwork.Mode), "network", "SharedAddress",
		"how apps get addresses: SharedAddress, Loopback, Namespaces")

	flag.Func("join", "the address of another node; may be repeated", func(addr string) error {
		cfg.Join = append(cfg.Join, addr)
		return nil
	})

	flag.Func("host", "a host name that the API serves on loopback; may be repeated", func(host string) error {
		cfg.Hosts = append(cfg.Hosts, host)
		return nil
	})

	flag.Func("tls", "a directory with node.crt, node.key and ca.crt, in the place of $TOKEN",
		func(dir string) (err error) {
			cfg.TLS, err = raftstore.LoadTLS(dir+"/node.crt", dir+"/node.key", dir+"/ca.crt", cfg.Logger)
			return err
		})

	parseCommandLine()
	return cfg, apiAddr
}

// serve runs the node and its API until ctx ends or the node fails. The apps keep running without the node.
func serve(ctx context.Context, cfg cluster.Config, apiAddr string, login login) error {
	node, err := cluster.Open(cfg)
	if err != nil {
		return fmt.Errorf("starting node %s: %w", cfg.Name, err)
	}

	go func() {
		err := http.ListenAndServe(apiAddr, webguard.Handler(login.guard(newAPI(node)), "-host", cfg.Hosts))
		log.Fatal("serving the API: ", err)
	}()

	select {
	case <-node.Done():
		return node.Err()
	case <-ctx.Done():
		return node.Shutdown(context.Background())
	}
}

// deploy stores an app with its service, waits until the app is rolled out, and returns its address.
func deploy(ctx context.Context, node *cluster.Node, key string, app workload.Set) (string, error) {
	// The service finds the app's pods by their label.
	app.Pod.Labels = clusterparts.Labels{"app": path.Base(key)}
	app.Pod.Ports = []clusterparts.PodPort{{Name: "http", Port: 8080}}
	service := clusterparts.Service{
		Selector: app.Pod.Labels,
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8080}},
	}

	// One transaction stores both objects, or neither.
	_, err := node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := node.Sets.PutTx(tx, key, app); err != nil {
			return err
		}
		return node.Services.PutTx(tx, key, service)
	})
	if err != nil {
		return "", fmt.Errorf("storing app %s: %w", key, err)
	}

	if _, err := node.Sets.Wait(ctx, key); err != nil {
		return "", fmt.Errorf("rolling out app %s: %w", key, err)
	}

	// The cluster has given the service an address.
	stored, err := node.Services.Get(ctx, key)
	if err != nil {
		return "", fmt.Errorf("reading the service of app %s: %w", key, err)
	}

	// The address must work on whichever node the caller uses next.
	if err := node.WaitRevision(ctx, node.Store.Revision()); err != nil {
		return "", fmt.Errorf("waiting until all nodes route to app %s: %w", key, err)
	}

	return "http://" + realAddr(ctx, node, netip.AddrPortFrom(stored.Value.VIPs[0], 8080)), nil
}

// realAddr returns where the machine's programs reach a virtual IP. That is the virtual IP itself, unless a port of
// 127.0.0.1 stands in for it, as on macOS.
func realAddr(ctx context.Context, node *cluster.Node, vip netip.AddrPort) string {
	conn, err := node.Config().PodNetwork.Network.DialContext(ctx, "tcp", vip.String())
	if err != nil { // the app may have no replicas
		return vip.String()
	}
	defer conn.Close()

	return conn.RemoteAddr().String()
}

// remove deletes an app with its service, and returns the revision of that write.
func remove(ctx context.Context, node *cluster.Node, key string) (raftstore.Revision, error) {
	revision, err := node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := node.Sets.DeleteTx(tx, key); err != nil {
			return err
		}
		return node.Services.DeleteTx(tx, key)
	})
	if err != nil {
		return 0, fmt.Errorf("deleting app %s: %w", key, err)
	}

	return revision, nil
}

// newAPI returns the handler of the requests that README.md lists.
func newAPI(node *cluster.Node) http.Handler {
	mux := http.NewServeMux()

	mux.HandleFunc("PUT /apps/{name}", func(w http.ResponseWriter, r *http.Request) {
		body := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<20))
		body.DisallowUnknownFields()

		var app workload.Set
		if err := body.Decode(&app); err != nil {
			http.Error(w, "reading the app: "+err.Error(), http.StatusBadRequest)
			return
		}

		url, err := deploy(r.Context(), node, appKey(r), app)
		respond(w, url, err)
	})

	mux.HandleFunc("GET /apps/{name}", func(w http.ResponseWriter, r *http.Request) {
		pods, err := node.Sets.Pods(r.Context(), appKey(r))
		respond(w, pods, err)
	})

	mux.HandleFunc("DELETE /apps/{name}", func(w http.ResponseWriter, r *http.Request) {
		revision, err := remove(r.Context(), node, appKey(r))
		respond(w, revision, err)
	})

	mux.HandleFunc("POST /tokens", func(w http.ResponseWriter, r *http.Request) {
		token, err := node.Credentials.CreateToken(r.Context(), cluster.TokenOptions{Role: cluster.ServerRole})
		respond(w, token, err)
	})

	return mux
}

// appKey returns the key of the app that a request names. A key is a namespace and a name.
func appKey(r *http.Request) string { return "default/" + r.PathValue("name") }

// respond sends err if there is one, and otherwise result as JSON.
func respond(w http.ResponseWriter, result any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
		return
	}

	_ = json.NewEncoder(w).Encode(result) // this fails only if the client has gone
}
