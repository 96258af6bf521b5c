// Package workload defines workloads and their controllers. Package cluster runs the controllers and the pods.
//
// A [Pod] is one thing that runs. A [Set] is a number of pods that are made from one template. A set has one of
// Kubernetes' kinds:
//
//	workload.Set{Replicas: 3, Pod: web}                                          // copies, with rolling updates
//	workload.Set{Kind: workload.StatefulSet, Replicas: 3, Pod: db, Claims: data} // db-0 to db-2, with their storage
//	workload.Set{Kind: workload.DaemonSet, Pod: agent}                           // one on each node
//	workload.Set{Kind: workload.Job, Completions: 10, Parallelism: 4, Pod: task} // until ten have succeeded
//	workload.Set{Kind: workload.CronJob, Schedule: "0 3 * * *", Pod: backup}     // a job each night
//
// Put a set into its [Table], and change the row to scale or update the set. [Table.Wait] waits for the result,
// [Table.Status] reports the progress, and [Table.Rollback] returns to an earlier template. [Autoscale] scales a set by
// any number that the application reports. A [Budget] limits how many pods are stopped at one time by updates and
// drains. A [Claim] is storage. Deleting a row deletes everything that the row owns.
//
// # Rows of your own
//
// An [Owner] gives the rows of any type their pods. An Owner needs only a function from a row to a Set:
//
//	rooms := workload.Owner[Room]{Prefix: "/rooms/", Set: func(r Room) (workload.Set, error) { … }}
//	node, err := cluster.Open(cluster.Config{…, Controllers: []workload.Controller{rooms}})
//	_, err = rooms.Table(node.Store).Put(ctx, "lobby", Room{Map: "desert"})
//
// Kubernetes manifests are such rows too, with [FromManifest] as the function. For any other work that only the
// leading node should do, write a [Controller].
//
// # Without package cluster
//
// [Plan] is the pure function behind all kinds: given a set and its pods, Plan returns the pods to create and delete.
// [Run] runs the controllers on a raftstore.Store. [Pods] has the operations that you need to write a scheduler or a
// node of your own.
//
// Only such a scheduler or node needs [Pods.BindTx], [Pods.GrantResize], [Claims.BindTx], [PersistentVolumes.ReportTx],
// [NewPodDecoder], the Guard constants, and the methods that convert a row, such as [Pod.ForScheduler] and [Pod.Only].
//
// DESIGN.md lists what differs from Kubernetes.
package workload
