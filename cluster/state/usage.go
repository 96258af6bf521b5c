package state

import "github.com/clusterparts/clusterparts/cluster/workload"

// Usage is what a pod takes of its node's CPU and memory, as the Usage of a node or of a remote.Client returns it.
type Usage = workload.Usage
