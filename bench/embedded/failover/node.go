package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

type nodeSettings struct {
	isWorker        bool
	name, dir, addr string
	credential      string // a worker's token, or the file with the servers' secret
	join            []string
}

// runNode shuts the node down when ctx ends. Its pods live on.
func runNode(ctx context.Context, s nodeSettings) (err error) {
	cfg := cluster.Config{
		Name: s.name, Dir: s.dir, Listen: s.addr, Join: s.join, Logger: slog.Default(),
		Run: cluster.Processes{}.Run, PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces},
	}

	if s.isWorker {
		cfg.Token = s.credential
	} else {
		cfg.BootstrapExpect = len(s.join)
		cfg.TLS, err = raftstore.LoadSecret(s.name, s.credential, nil)
		if err != nil {
			return err
		}
	}

	node, err := cluster.Open(cfg)
	if err != nil {
		return err
	}
	go func() { log.Fatal(http.ListenAndServe("127.0.0.1:8000", controls{node}.handler())) }()

	select {
	case <-ctx.Done():
		return node.Shutdown(context.WithoutCancel(ctx))
	case <-node.Done():
		return node.Err()
	}
}

// controls are the calls by which the benchmark sets a cluster up. Each may be repeated.
type controls struct{ node *cluster.Node }

func (c controls) handler() http.Handler {
	mux := http.NewServeMux()
	for pattern, call := range map[string]func(*http.Request) (string, error){
		"GET /pod/{node}": c.findPod,
		"GET /ready":      c.waitReady,
		"POST /token":     c.createToken,
		"POST /leader":    c.uniteLeaders,
		"POST /web":       c.deployWeb,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			result, err := call(r)
			if err != nil {
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
				return
			}
			fmt.Fprint(w, result)
		})
	}

	return mux
}

func (c controls) waitReady(r *http.Request) (string, error) {
	return "", c.node.WaitReady(r.Context())
}

func (c controls) createToken(r *http.Request) (string, error) {
	return c.node.Credentials.CreateToken(r.Context(), cluster.TokenOptions{Role: cluster.WorkerRole})
}

// uniteLeaders returns the server that leads both the controllers and the store, whose loss is the worst case.
func (c controls) uniteLeaders(r *http.Request) (string, error) {
	ofControllers, ofStore := c.node.Leader(), c.node.Store.Stats().Leader
	switch {
	case ofControllers == "":
		return "", errors.New("no server leads the controllers")
	case ofControllers == ofStore:
		return ofControllers, nil
	case ofStore == c.node.Name():
		return ofControllers, c.node.Store.TransferLeadership(r.Context(), ofControllers)
	}
	return "", fmt.Errorf("%s leads the controllers, and %q the store", ofControllers, ofStore)
}

// deployWeb puts a pod on each node, behind the service web and the headless service all. It returns the virtual IP.
func (c controls) deployWeb(r *http.Request) (string, error) {
	ctx := r.Context()
	set, err := c.newWebSet(ctx)
	if err != nil {
		return "", err
	}

	web := clusterparts.Service{Selector: set.Pod.Labels, Ports: []clusterparts.ServicePort{{Port: 80}}}
	all := web
	all.Headless = true

	_, err1 := c.node.Sets.Put(ctx, "default/web", set)
	_, err2 := c.node.Services.Put(ctx, "default/all", all)
	_, err3 := c.node.Services.Put(ctx, "default/web", web)
	if err := errors.Join(err1, err2, err3); err != nil {
		return "", err
	}

	stored, err := c.node.Services.Get(ctx, "default/web")
	if err != nil {
		return "", err
	}
	return stored.Value.VIPs[0].String(), nil
}

func (c controls) newWebSet(ctx context.Context) (workload.Set, error) {
	program, err1 := os.Executable()
	siblings, err2 := clusterparts.ParseSelector("app=web")
	nodes, err3 := clusterparts.Collect(ctx, c.node.Nodes.Watch)

	return workload.Set{Replicas: len(nodes), Pod: workload.Pod{
		Labels:          clusterparts.Labels{"app": "web"},
		Command:         []string{program, "backend", "$(POD_IP):80"},
		Ports:           []clusterparts.PodPort{{Port: 80}},
		PodAntiAffinity: []scheduler.PodTerm{{Selector: siblings, TopologyKey: clusterparts.LabelHostname}},
	}}, errors.Join(err1, err2, err3)
}

// findPod returns the address of a node's pod.
func (c controls) findPod(r *http.Request) (string, error) {
	pods, err := clusterparts.Collect(r.Context(), c.node.Pods.Watch)
	if err != nil {
		return "", err
	}

	for _, pod := range pods {
		if pod.Status.Node == r.PathValue("node") && pod.Status.Ready {
			return pod.Status.Addrs[0].String(), nil
		}
	}

	return "", errors.New("the node has no ready pod")
}
