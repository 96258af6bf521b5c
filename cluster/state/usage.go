package state

import "github.com/clusterparts/clusterparts/cluster/workload"

// Usage is a pod's use of CPU and memory, as the method Usage of a node or of a remote.Client returns it.
type Usage = workload.Usage
