// Command paas is one node of a platform that runs copies of a program behind a name, and rolls out new versions. See
// README.md.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"path"
	"syscall"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serve runs the node until ctx ends or the node fails. The apps run on without it.
func serve(ctx context.Context, cfg cluster.Config, api string) error {
	n, err := cluster.Open(cfg)
	if err != nil {
		return err
	}

	route("PUT /apps/{name}", func(ctx context.Context, key string, app workload.Set) (any, error) {
		return deploy(ctx, n, key, app)
	})

	route("GET /apps/{name}", func(ctx context.Context, key string, _ workload.Set) (any, error) {
		return n.Sets.Pods(ctx, key)
	})

	route("DELETE /apps/{name}", func(ctx context.Context, key string, _ workload.Set) (any, error) {
		return n.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return errors.Join(n.Sets.DeleteTx(tx, key), n.Services.DeleteTx(tx, key))
		})
	})

	route("POST /tokens", func(ctx context.Context, _ string, _ workload.Set) (any, error) {
		return n.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: cluster.ServerRole})
	})

	go func() { log.Fatal(http.ListenAndServe(api, nil)) }()
	select {
	case <-n.Done():
		return n.Err()
	case <-ctx.Done():
		return n.Shutdown(context.Background())
	}
}

// deploy stores an app with its service, waits until it is rolled out, and returns its address.
func deploy(ctx context.Context, n *cluster.Node, key string, app workload.Set) (string, error) {
	app.Pod.Labels = clusterparts.Labels{"app": path.Base(key)}
	app.Pod.Ports = []clusterparts.PodPort{{Name: "http", Port: 8080}}
	service := clusterparts.Service{
		Selector: app.Pod.Labels,
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8080}},
	}
	_, err := n.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return errors.Join(n.Sets.PutTx(tx, key, app), n.Services.PutTx(tx, key, service))
	})

	if err == nil {
		_, err = n.Sets.Wait(ctx, key)
	}

	row, missing := n.Services.Get(ctx, key)
	if err = cmp.Or(err, missing); err != nil {
		return "", err
	}

	// All nodes send to the new pods.
	return fmt.Sprintf("http://%v:8080", row.Value.VIPs[0]), n.WaitRevision(ctx, n.Store.Revision())
}

func route(pattern string, answer func(ctx context.Context, key string, app workload.Set) (any, error)) {
	http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		var app workload.Set
		body := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<20))
		body.DisallowUnknownFields()

		if err := body.Decode(&app); err != nil && r.Method == "PUT" {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if result, err := answer(r.Context(), "default/"+r.PathValue("name"), app); err != nil {
			http.Error(w, err.Error(), http.StatusUnprocessableEntity)
		} else {
			_ = json.NewEncoder(w).Encode(result) // it fails only if the client has gone
		}
	})
}

func main() {
	cfg := cluster.Config{Token: os.Getenv("TOKEN"), Run: cluster.Processes{}.Run, Logger: slog.Default()}
	flag.StringVar(&cfg.Name, "name", "n1", "the node's name")
	flag.StringVar(&cfg.Dir, "dir", "paas-data", "its directory")
	flag.StringVar(&cfg.Listen, "listen", "127.0.0.1:7000", "its address for other nodes")

	flag.Func("join", "the address of another node; may be repeated", func(s string) error {
		cfg.Join = append(cfg.Join, s)
		return nil
	})

	flag.StringVar((*string)(&cfg.PodNetwork.Mode), "network", "SharedAddress",
		"how apps get addresses: SharedAddress, Loopback, Namespaces")
	flag.Func("tls", "a directory with node.crt, node.key and ca.crt, in the place of $TOKEN",
		func(dir string) (err error) {
			cfg.TLS, err = raftstore.LoadTLS(dir+"/node.crt", dir+"/node.key", dir+"/ca.crt", cfg.Logger)
			return err
		})

	api := flag.String("api", "127.0.0.1:8000", "the address of the API; whoever reaches it can run programs")
	flag.Parse()

	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if err := serve(ctx, cfg, *api); err != nil {
		log.Fatal(err)
	}
}
