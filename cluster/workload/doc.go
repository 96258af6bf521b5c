// Package workload defines workloads and their controllers. Package cluster runs them.
//
// A [Pod] is one thing that runs. A [Set] is pods made from one template, of one of Kubernetes' kinds:
//
//	workload.Set{Replicas: 3, Pod: web}                                          // copies, with rolling updates
//	workload.Set{Kind: workload.StatefulSet, Replicas: 3, Pod: db, Claims: data} // db-0, db-1, db-2, each with its storage
//	workload.Set{Kind: workload.DaemonSet, Pod: agent}                           // one on each node
//	workload.Set{Kind: workload.Job, Completions: 10, Parallelism: 4, Pod: task} // until ten have succeeded
//	workload.Set{Kind: workload.CronJob, Schedule: "0 3 * * *", Pod: backup}     // a job each night
//
// Put a set into its [Table], and change the row to scale or update it. [Table.Wait] waits for the result,
// [Table.Status] says how far it is, and [Table.Rollback] returns to an earlier template. [Autoscale] scales by any
// number that the application reports. A [Budget] limits how many pods updates and drains take away. A [Claim] is
// storage. Deleting a row deletes all that it owns.
//
// # Rows of your own
//
// An [Owner] gives the rows of any type their pods. It needs only a function from a row to a Set:
//
//	rooms := workload.Owner[Room]{Prefix: "/rooms/", Set: func(r Room) (workload.Set, error) { … }}
//	node, err := cluster.Open(cluster.Config{…, Controllers: []workload.Controller{rooms}})
//	_, err = rooms.Table(node.Store).Put(ctx, "lobby", Room{Map: "desert"})
//
// Kubernetes manifests are such rows too, with [FromManifest] as the function. Any other work for the node that leads
// is a [Controller].
//
// # Without package cluster
//
// [Plan] is the pure function behind all kinds: from a set and its pods to the pods to create and delete. [Run] runs
// the controllers on a raftstore.Store, and [Pods] has the operations that a scheduler and a node of your own need.
//
// DESIGN.md lists what differs from Kubernetes.
package workload
