// Command platform is one node of a platform that takes images, and runs them behind host names. See README.md.
package main

import (
	"context"
	"crypto/subtle"
	"errors"
	"flag"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// deploy stores an app with its service and its route, and returns when it is rolled out and all gateways serve it.
func deploy(n *cluster.Node, r *http.Request, key string) (string, error) {
	port, badPort := strconv.ParseUint(r.FormValue("port"), 10, 16)
	replicas, badReplicas := strconv.Atoi(r.FormValue("replicas"))
	labels := clusterparts.Labels{"app": r.PathValue("name")}
	pod := workload.Pod{
		Image:  r.FormValue("image"),
		Labels: labels,
		Ports:  []clusterparts.PodPort{{Name: "http", Port: uint16(port)}},
	}

	_, err := n.Store.Update(r.Context(), func(tx *raftstore.Tx) error {
		return errors.Join(badPort, badReplicas,
			n.Sets.PutTx(tx, key, workload.Set{Replicas: replicas, Pod: pod, ProgressDeadline: 2 * time.Minute}),
			n.Services.PutTx(tx, key, clusterparts.Service{
				Selector: labels,
				Ports:    []clusterparts.ServicePort{{Port: 80, TargetName: "http"}},
			}),
			n.Routes.PutTx(tx, key, workload.Route{Hosts: []string{r.FormValue("host")}, Service: labels["app"]}))
	})

	if err != nil {
		return "", err
	}

	_, stalled := n.Sets.Wait(r.Context(), key)
	_, refused := n.WaitServing(r.Context(), "Route", key)
	return "", errors.Join(stalled, refused, n.WaitRevision(r.Context(), n.Store.Revision()))
}

func remove(n *cluster.Node, r *http.Request, key string) (string, error) {
	_, err := n.Store.Update(r.Context(), func(tx *raftstore.Tx) error {
		return errors.Join(n.Routes.DeleteTx(tx, key), n.Services.DeleteTx(tx, key), n.Sets.DeleteTx(tx, key))
	})
	return "", err
}

func createToken(n *cluster.Node, r *http.Request, _ string) (string, error) {
	return n.Credentials.CreateToken(r.Context(), cluster.TokenOptions{Role: cluster.ServerRole})
}

func main() {
	container.Main()
	cfg := cluster.Config{
		Token:      os.Getenv("TOKEN"),
		PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces, Masquerade: true},
		Logger:     slog.Default(),
	}

	flag.StringVar(&cfg.Name, "name", "n1", "the node's name")
	flag.StringVar(&cfg.Dir, "dir", "/var/lib/platform", "its directory")
	flag.StringVar(&cfg.Listen, "listen", "", "its address for other nodes, such as 10.0.0.1:7001")
	flag.BoolVar(&cfg.Insecure, "insecure", false, "run without $TOKEN, for whoever reaches -listen")

	flag.Func("join", "the address of another node; may be repeated", func(s string) error {
		cfg.Join = append(cfg.Join, s)
		return nil
	})

	api := flag.String("api", "127.0.0.1:5000",
		"the address of the API and the registry, for the user admin with $PASSWORD")
	parseCommandLine()
	admin := registry.User{Name: "admin", Password: os.Getenv("PASSWORD")}
	rt := must(container.Open(container.Config{Dir: cfg.Dir + "/containers", Logger: cfg.Logger}))
	defer rt.Close()

	images := must(registry.Open(registry.Config{
		Dir:    cfg.Dir + "/registry",
		Images: rt.Images(),
		Users:  []registry.User{admin},
	}))

	cfg.Addons = []cluster.Addon{rt.Addon(), images.Addon(), ingress.Addon(ingress.Config{})}
	n := must(cluster.Open(cfg))
	http.Handle("/v2/", images)

	for pattern, call := range map[string]func(*cluster.Node, *http.Request, string) (string, error){
		"PUT /apps/{name}":    deploy,
		"DELETE /apps/{name}": remove,
		"POST /tokens":        createToken,
	} {
		http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			_, password, _ := r.BasicAuth()
			if subtle.ConstantTimeCompare([]byte(password), []byte(admin.Password)) != 1 {
				http.Error(w, "wrong password", http.StatusUnauthorized)
			} else if answer, err := call(n, r, "default/"+r.PathValue("name")); err != nil {
				http.Error(w, err.Error(), http.StatusUnprocessableEntity)
			} else {
				_, _ = w.Write([]byte(answer)) // it fails only if the client has gone
			}
		})
	}

	// A browser that has logged in sends the password for the forms of other sites too.
	guarded := http.NewCrossOriginProtection().Handler(http.DefaultServeMux)
	go func() { log.Fatal(http.ListenAndServe(*api, guarded)) }()

	stopping, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(stopping, stop) // a second signal does not wait for the shutdown
	select {
	case <-n.Done():
		log.Fatal(n.Err())
	case <-stopping.Done():
		must(0, n.Shutdown(context.Background())) // the apps run on
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
