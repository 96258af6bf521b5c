// Package cluster opens a node with all parts of clusterparts wired together: a replicated store, gossip, a scheduler,
// controllers, services with virtual IPs and DNS names, and network policy. The application decides how a pod is run:
//
//	node, err := cluster.Open(cluster.Config{
//		Name: "n1", Dir: "/var/lib/app", Listen: ":7001",
//		Token: cluster.NewCluster,
//		Run:   cluster.Processes{}.Run,
//	})
//	…
//	defer node.Close()
//
//	web := workload.Set{Replicas: 3, Pod: workload.Pod{Command: []string{"/bin/web"}}}
//	_, err = node.Sets.Put(ctx, "default/web", web)
//	status, err := node.Sets.Wait(ctx, "default/web")
//
// This example is a cluster of one node. Each further node names any server in Config.Join, and has a token from
// Node.Credentials.CreateToken in Config.Token. [Local] runs several nodes in one process, for tests.
//
// The parts are built on hashicorp/raft, memberlist, miekg/dns and google/nftables; the scheduler is the project's own.
//
// # Servers and workers
//
// By default a node is a server, which has a replica of the whole store. A node with a worker's Config.Token is a
// worker. A worker holds only its [Share] of the store, has one connection to a server, and may do only what the
// [WorkerRules] allow. Node.KV and Running.KV give access to the store on both kinds of node.
//
// # Declaring the desired state
//
// A [Node] has a table for each kind of object ([Tables]): sets, pods, services, policies and more. Put a row on any
// node, and the cluster works towards that state. Package workload describes pods and sets: replicas with rolling
// updates, jobs, cron jobs, and one pod on each node. Node.Apply accepts the same objects as Kubernetes manifests. To
// run pods for rows of the application's own type, pass a workload.Owner in Config.Controllers.
//
// # Running pods
//
// Config.Run is the only function that a node needs to run pods. Run gets a [Running] and returns when the pod has
// ended. [Processes] runs commands, and [Goroutines] runs functions of the program; package runner has the rules for
// writing another runner.
//
// The node does the rest. It gives the pod an address, waits until all nodes know the pod's policies, probes the pod,
// restarts the pod with backoff, removes the pod from its services before stopping it, and keeps its log ([Node.Logs]).
//
// [PodNetwork] chooses the addresses of pods: addresses of the loopback network, the node's address with a port for
// each pod, or an address in each pod's own network namespace.
//
// # When nodes come and go
//
// A node is up while its lease in the store is valid. If a node dies or is cut off, its pods leave their services after
// about a third of Config.Failover, and are started elsewhere within Config.Failover. If most nodes are gone at once,
// no pods are moved. Without a majority of the store's voters nothing changes: pods keep running, and restart where
// they are.
//
// A node that is cut off cannot know that its pods have been replaced, so two copies of a pod may run for a while. A
// pod with AtMostOne is instead stopped before its replacement starts. In both cases, writes with Running.Fence fail
// once the copy that makes them has been replaced.
//
// [Node.Cordon] and [Node.Drain] prepare a node for maintenance. [Node.Shutdown] stops the node process for a restart,
// and leaves running the pods that can survive it. [Node.Leave] takes a node out of the cluster for good, and
// [Node.Forget] does the same for a node that has died.
//
// # Looking inside
//
// [Node.Handler] serves a live dashboard, Prometheus metrics and health checks. [Node.Stats] and [Node.Events] return
// the same information as Go values. Each part is a field of the Node, and Config.Tune can configure, replace or leave
// out any part ([Parts]). Optional features attach through Config.Addons ([Addon]).
//
// [Node.Summary] says what the node's machine, pods and volumes use, and package nodestats serves that as a kubelet
// does.
//
// The keys under "/cluster/" in the store belong to this package. The rest of the store belongs to the application.
package cluster
