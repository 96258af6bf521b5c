package runner

import "time"

// Usage is what a pod takes of its node at one moment. A field that the runner does not know is 0.
type Usage struct {
	// Memory is the bytes that the kernel cannot take back while the pod runs, so without cached files.
	Memory int64
	// Disk is the bytes that the pod holds on the disk of Running.Dir, that its end would free, and that the node does
	// not find by reading StateDir: files that are deleted but open, or a container's writable layer. The node does
	// not read Disk after a call of [Running.CountLayer].
	Disk int64
	// CPU is the processor time that the pod has used since it started. The node makes a rate of it.
	CPU time.Duration
	// Processes is the number of the pod's processes and threads, each of which takes a process ID.
	Processes int64
}

// MeasureWith tells the node how to learn what the pod uses, for the rest of this run. The call is optional, but only
// pods that are measured have a cluster.Node.Usage, are autoscaled by their usage, and can be evicted by a node that is
// short of memory. The node calls measure at most a few times a second and from other goroutines, perhaps just after
// Run has returned. A later call replaces the function.
func (r Running) MeasureWith(measure func() Usage) {
	if agent, fromNode := r.Agent.(interface{ MeasureWith(func() Usage) }); fromNode {
		agent.MeasureWith(measure)
	}
}
