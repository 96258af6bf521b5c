// Package nodestats describes what a node's machine, pods, containers, volumes and networks use, and writes that in the
// formats of a kubelet.
//
// cluster.Node.Summary returns a [Summary] of its own node, on a server and on a worker. The node reads the kernel's
// figures during that call, so it spends nothing while nobody asks. [NewHandler] serves summaries to Prometheus. The
// handler has no logins; package cluster/apiserver/nodeapi puts it behind the roles of Kubernetes' API.
//
// A pointer in a summary is nil if the figures were not asked for, or if the node does not measure them. Containers
// have all figures, on cgroups of both versions. A pod that is a process has them if it has a cgroup of version 2 with
// the controllers, and otherwise only CPU and memory. A pod that is a function has none. Only Linux is measured.
//
// https://github.com/clusterparts/clusterparts/blob/main/cluster/orchestrator/docs/monitoring.md says how the series
// differ from a kubelet's.
package nodestats
