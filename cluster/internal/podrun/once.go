package podrun

import "github.com/clusterparts/clusterparts/cluster/workload"

// MustNotRepeat is agent.MustNotRepeat for the runners that lie below that package.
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
