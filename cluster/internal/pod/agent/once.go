package agent

import (
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// runsOnce reports whether a pod fails when its node or its machine stops under it. Other pods start again. One with
// AtMostOne is among those, since it is stopped at each restart of the node's program.
func (rc *reconciler) runsOnce(p *workload.Pod) bool {
	switch {
	case p.Restart != workload.Never || p.AtMostOne:
		return false
	case p.Origin.Kind != "":
		return p.Origin.Kind == workload.Job && endsWithPlacement(p)
	case IsHandedOut(p):
		return false
	}

	isManifest, err := rc.agent.cfg.IsBareManifest(rc.agent.open, p)
	if err != nil && rc.agent.open.Err() == nil {
		rc.log.Warn("a pod with the restart policy Never may run again", "pod", rc.key, "error", err)
	}
	return isManifest
}

// endsByReboot reports whether a pod's main container will not run again after a restart of the machine.
func endsByReboot(p *workload.Pod, run *podrun.Run) bool {
	if !run.RunsOnce || p.Status.Started.IsZero() {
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
	if !wouldRunAgain || !hasBegun || !rc.runsOnce(p) {
		return
	}

	rc.changeStatus(func(s *workload.PodStatus) { s.Evicted = true })
	rc.failStopped(p, cause.Evicted, "Terminated", "Pod was terminated, since its node was stopped")
}
