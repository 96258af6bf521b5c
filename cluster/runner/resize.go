package runner

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ResizeFunc gives what runs the Requests and Limits of p for "cpu" and "memory", without stopping it. The function
// must be idempotent, and must fail rather than set a limit of memory below what is in use. After an error, which the
// pod's status shows, the node calls the function again with backoff.
type ResizeFunc = func(ctx context.Context, p workload.Pod) error

// resizeAgent is the Agent of a node.
type resizeAgent interface {
	ResizeWith(ResizeFunc)
	ResizePodWith(ResizeFunc)
}

// ResizeWith tells the node how to resize the pod in place, for the rest of this run: see workload.Pods.Resize. The
// function gets this run's pod with the new amounts, so under [RunContainers] a pod with one container. Call ResizeWith
// before [Agent.Started]. The node makes one call at a time for a pod, from other goroutines, perhaps just after Run
// has returned. A later call replaces the function.
//
// A runner that does not call ResizeWith cannot resize. The node then refuses a change of limits as infeasible, unless
// the container has RestartOnResize. Other requests are granted, since the scheduler counts them.
func (r Running) ResizeWith(resize ResizeFunc) {
	if agent, fromNode := r.Agent.(resizeAgent); fromNode {
		agent.ResizeWith(resize)
	}
}

// ResizePodWith is for a runner that also bounds a pod's containers together. Call ResizePodWith before
// [RunContainers]. The function gets the whole pod twice for each resize: before the containers change, with the
// greater of each old and new amount; and afterwards, with the new amounts.
func (r Running) ResizePodWith(resize ResizeFunc) {
	if agent, fromNode := r.Agent.(resizeAgent); fromNode {
		agent.ResizePodWith(resize)
	}
}
