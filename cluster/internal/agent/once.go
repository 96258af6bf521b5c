package agent

import (
	"github.com/clusterparts/clusterparts/cluster/internal/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/podrun"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// runsOnce reports whether a pod fails when its node or its machine stops under it. Other pods start again. One with
// AtMostOne is among those, since it is stopped at each restart of the node's program.
func runsOnce(p *workload.Pod) bool {
	// Apply leaves no mark on a single pod, but every manifest has an image and names its container.
	isSingleManifest := p.Origin.Kind == "" && p.Image != "" && p.Container != "" && !IsHandedOut(p)
	isOfJob := p.Origin.Kind == workload.Job && endsWithPlacement(p)
	return (isSingleManifest || isOfJob) && p.Restart == workload.Never && !p.AtMostOne
}

// MustNotRepeat reports whether a runner that finds a container gone has to report an exit, and not start it again.
// whole is the pod as Run got it, and only is the same pod as RunContainers passes it on.
func MustNotRepeat(whole, only *workload.Pod) bool {
	return runsOnce(whole) && podrun.HasStarted(whole, only)
}

// endsByReboot reports whether a pod's main container will not run again after a restart of the machine.
func endsByReboot(p *workload.Pod) bool {
	if !runsOnce(p) || p.Status.Started.IsZero() {
		return false
	}

	main, _ := p.FindContainer("")
	return len(main.RestartRules) == 0 && (main.Restart == "" || main.Restart == workload.Never)
}

// failIfInterrupted is for a pod whose run the node has stopped. It does not ask whether the pod is halted, since a
// halt may be called off while the pod stops.
func (rc *reconciler) failIfInterrupted(p *workload.Pod) {
	row, here := rc.agent.pods.Get(rc.key)
	wouldRunAgain := here && row.Value.Status.Stop == "" && !rc.judgePlacement(p).endsRuns()
	hasBegun := rc.currentStatus().Exit != nil
	if !runsOnce(p) || !wouldRunAgain || !hasBegun {
		return
	}

	rc.changeStatus(func(s *workload.PodStatus) { s.Evicted = true })
	rc.failStopped(p, cause.Evicted, "Terminated", "Pod was terminated, since its node was stopped")
}
