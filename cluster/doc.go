// Package cluster opens a node with all parts of clusterparts wired together: a replicated store, gossip, a scheduler,
// controllers, services with virtual IPs and names, and network policy. The application says how a pod is run:
//
//	node, err := cluster.Open(cluster.Config{Name: "n1", Dir: "/var/lib/app", Run: cluster.Processes{}.Run})
//	…
//	defer node.Close()
//	_, err = node.Sets.Put(ctx, "default/web", workload.Set{Replicas: 3, Pod: workload.Pod{Command: []string{"/bin/web"}}})
//	status, err := node.Sets.Wait(ctx, "default/web")
//
// That is a cluster of one. Further nodes name any other in Config.Join, and [Local] runs several in one process, for
// tests.
//
// # Servers and workers
//
// Such a node is a server: it has a replica of the whole store. With a worker's Config.Token it is a worker, which
// holds only its [Share], has one connection to a server, and may do only what [WorkerRules] allow. Node.KV and
// Running.KV are the store on both.
//
// # Saying what is wanted
//
// A [Node] has a table for each kind of object ([Tables]): sets, pods, services, policies and more. Put a row on any
// node, and the cluster makes it so. Package workload describes pods and sets: copies with rolling updates, jobs, cron
// jobs, one pod a node. Node.Apply takes the same as Kubernetes manifests. For rows of the application's own type, pass
// a workload.Owner in Config.Controllers.
//
// # Running pods
//
// Config.Run is the one function that a node needs. It gets a [Running] and returns when the pod has ended. [Processes]
// runs commands, and [Goroutines] functions of the program; package runner has the rules for any other. Around it the
// node gives the pod an address, waits until all nodes know its policies, probes it, restarts it with backoff, takes it
// out of its services before it stops, and keeps its log ([Node.Logs]).
// [PodNetwork] says what addresses pods have: those of the loopback network, their node's with a port each, or their
// own in network namespaces.
//
// # When nodes come and go
//
// A node is up while its lease in the store lives. If it dies or is cut off, its pods leave their services after about
// a third of Config.Failover, and are started elsewhere within Failover. If most nodes are gone at once, no pods are
// moved. Without a majority of the voters nothing changes: pods run on, and restart where they are.
//
// A node that is cut off cannot know that its pods have been replaced, so two copies may run for a while. A pod with
// AtMostOne is stopped in time instead. Either way, writes with Running.Fence fail once a copy has been replaced.
//
// [Node.Cordon] and [Node.Drain] prepare a node for maintenance. [Node.Shutdown] stops the node process for a restart,
// under the pods that can outlive it. [Node.Leave] takes it out for good, and [Node.Forget] does that for one that has
// died.
//
// # Looking inside
//
// [Node.Handler] serves a live page, Prometheus metrics and health checks. [Node.Stats] and [Node.Events] have the same
// as values. Each part is a field of the Node, and Config.Tune configures, replaces or leaves out any of them
// ([Parts]). Optional features attach through Config.Addons ([Addon]).
//
// Keys under "/cluster/" in the store are this package's. The rest of the store is the application's.
package cluster
