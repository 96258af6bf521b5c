package podrun

import (
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// MustNotRepeat reports whether a runner that finds a container gone has to report an exit, and not start it again.
// only is the container as RunContainers passes it on, and whole is the pod as Run got it.
func MustNotRepeat(whole *workload.Pod, only *runner.Running) bool {
	run, fromNode := only.Agent.(*Run)
	return fromNode && run.MustNotRepeat(whole, &only.Pod)
}

// MustNotRepeat is the function of that name for the runners that lie below this package.
func (r *Run) MustNotRepeat(whole, only *workload.Pod) bool {
	return r.RunsOnce && HasStarted(whole, only)
}

// HasStarted reports whether the present run of a container has started before. The status decides, since a power cut
// may take the node's own records.
func HasStarted(whole, only *workload.Pod) bool {
	s := &whole.Status
	for _, c := range s.Containers {
		if c.Name == only.MainName() {
			return !c.Started.IsZero() && c.Restarts == only.Status.Restarts
		}
	}
	return whole.MainName() == only.MainName() && !s.Started.IsZero() && s.Restarts == only.Status.Restarts
}
