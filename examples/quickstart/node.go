package main

// This file is the application, and the one to copy: its nodes, what it puts into the cluster, and what its pods do.
// The other files simulate machines for it, and check it from outside.

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// role is what a node is for.
type role struct {
	cpu    int64 // for pods, in thousandths of a core; a node without any is a voter
	labels clusterparts.Labels
}

var roles = map[string]role{
	"n1": {}, "n2": {}, "n3": {},
	"n4": {cpu: 4000},
	"n5": {cpu: 8000, labels: clusterparts.Labels{"clients": "here"}},
}

// openNode starts a node with all its parts. It finds the others through any of those in join, and admits those that
// have the same random secret. onMachine adds what depends on the machine: here a simulated one, on a real one Dir,
// Listen and PodNetwork.Mode.
func openNode(name, secret string, join []string, onMachine func(*cluster.Config)) (*cluster.Node, error) {
	secure, err := raftstore.SecretTLS(name, secret)
	if err != nil {
		return nil, err
	}

	cfg := cluster.Config{Name: name, Cluster: "quickstart", Join: join, TLS: secure, Failover: 5 * time.Second}
	if r := roles[name]; r.cpu == 0 {
		cfg.BootstrapExpect = 3
	} else {
		cfg.Learner, cfg.Labels, cfg.Resources, cfg.Run = true, r.labels, scheduler.Resources{"cpu": r.cpu}, runPod
	}
	onMachine(&cfg)
	return cluster.Open(cfg)
}

// runPod is what a pod does until ctx ends: one with a port says its name to each client, and hangs up.
func runPod(ctx context.Context, r cluster.Running) error {
	if len(r.Ports) == 0 {
		<-ctx.Done()
		return nil
	}

	l, err := r.Network.Listen(ctx, "tcp", r.Addr("http").String())
	if err != nil {
		return err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()

	for {
		c, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		fmt.Fprintln(c, r.Key())
		c.Close()
	}
}

const port = 8080 // of the service and of its pods

var (
	// webSet keeps three copies running, on different nodes if it can.
	webSet = workload.Set{Replicas: 3, Pod: workload.Pod{
		Labels:   clusterparts.Labels{"app": "web"},
		Ports:    []clusterparts.PodPort{{Name: "http", Port: port}},
		Requests: map[string]int64{"cpu": 2000},
	}}
	// webService gives them one name and one virtual IP.
	webService = clusterparts.Service{
		Selector: clusterparts.Labels{"app": "web"},
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: port}},
	}
	// webClients are the pods that the policy lets in.
	webClients = clusterparts.Labels{"app": "client"}
)

// putPods asks for the web servers and for two single pods. Like all writes it works through any node.
func putPods(ctx context.Context, n *cluster.Node) error {
	for _, name := range []string{"client", "stranger"} {
		_, err := n.Pods.Put(ctx, "default/"+name, workload.Pod{
			Labels:       clusterparts.Labels{"app": name},
			Requests:     map[string]int64{"cpu": 500},
			NodeSelector: clusterparts.Labels{"clients": "here"},
		})
		if err != nil {
			return err
		}
	}

	if _, err := n.Sets.Put(ctx, "default/web", webSet); err != nil {
		return err
	}

	_, err := n.Sets.Wait(ctx, "default/web")
	return err
}

// putServices returns when all nodes serve "web", and "web-pods", whose name stands for the pods' own addresses.
func putServices(ctx context.Context, n *cluster.Node) error {
	if _, err := n.Services.Put(ctx, "default/web", webService); err != nil {
		return err
	}

	headless := webService
	headless.Headless = true

	rev, err := n.Services.Put(ctx, "default/web-pods", headless)
	if err != nil {
		return err
	}

	return n.WaitRevision(ctx, rev)
}

// putPolicy returns when all nodes let only webClients reach the web servers.
func putPolicy(ctx context.Context, n *cluster.Node) error {
	servers, err := clusterparts.NewSelector(webSet.Pod.Labels)
	if err != nil {
		return err
	}

	clients, err := clusterparts.NewSelector(webClients)
	if err != nil {
		return err
	}

	rev, err := n.Policies.Put(ctx, "default/web", netpolicy.NetworkPolicy{
		PodSelector: servers,
		Types:       []netpolicy.Direction{netpolicy.Ingress},
		Ingress: []netpolicy.Rule{
			{Peers: []netpolicy.Peer{{Pods: clients}}, Ports: []netpolicy.Port{{Port: port}}},
		},
	})
	if err != nil {
		return err
	}

	return n.WaitRevision(ctx, rev)
}
