// Fleet is our server in the area fleet-admitted of bench: a node with a scheduler, and Kubernetes' API with CEL. Its
// workers are those of cluster/internal/testing/benchfleet. It runs in a network namespace of its own.
//
//	fleet DIR
//
// It serves the API on 127.0.0.1:6443, for the token "bench", and workers on 127.0.0.1:7000. For the calls on
// 127.0.0.1:6060, see probe.go.
package main

import (
	"errors"
	"log"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/scheduler"
)

func main() {
	node, err := cluster.Open(nodeConfig(os.Args[1]))
	if err != nil {
		log.Fatal(err)
	}

	_, err = apiserver.Open(apiserver.Config{
		Node:         node,
		Listen:       "127.0.0.1:6443",
		Authenticate: authenticate,
		Rules:        cel.Rules,
	})
	if err != nil {
		log.Fatal(err)
	}

	go func() { log.Fatal(serveProbe(node, "127.0.0.1:6060")) }()

	<-node.Done()
	log.Fatal(node.Err())
}

// nodeConfig has the Failover and the ranges of benchfleet's workers.
func nodeConfig(dir string) cluster.Config {
	return cluster.Config{
		Name:            "box",
		Dir:             dir + "/node",
		Listen:          "127.0.0.1:7000",
		Token:           cluster.NewCluster,
		BootstrapExpect: 1,
		Failover:        30 * time.Second,
		Logger:          slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
		PodNetwork: cluster.PodNetwork{
			Mode:     cluster.Loopback,
			Pods:     []netip.Prefix{netip.MustParsePrefix("127.128.0.0/9")},
			Services: []netip.Prefix{netip.MustParsePrefix("127.104.0.0/13")},
		},
		Tune: func(p *cluster.Parts) {
			p.Proxy, p.Pressure = nil, nil                             // the peer has neither
			p.Scheduler.Scheduler.Objective = scheduler.LeastAllocated // as the peer
		},
	}
}

func authenticate(r *http.Request) (*apiserver.User, error) {
	if r.Header.Get("Authorization") != "Bearer bench" {
		return nil, errors.New("unknown token")
	}
	return &apiserver.User{Name: "admin", Groups: []string{"system:masters"}}, nil
}
