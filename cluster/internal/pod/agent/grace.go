package agent

import (
	"cmp"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// MinGrace is what a kubelet leaves each container between its signal and its kill, and gives a pod whose object is
// gone.
const MinGrace = 2 * time.Second

// gracePeriod returns how long a run may take to stop. failure is what it is stopped for, or nil.
func (rc *reconciler) gracePeriod(p *workload.Pod, failure error) time.Duration {
	row, here := rc.agent.pods.Get(rc.key)
	isPlaced := here && row.Value.Status.Placement == p.Status.Placement
	probe := findFailedProbe(p, failure)

	grace := p.GracePeriod()
	switch {
	case isPlaced && probe != nil && row.Value.Status.Stop == "":
		grace = cmp.Or(probe.Grace, grace)
	case isPlaced:
		grace = cmp.Or(row.Value.Status.Grace, grace)
	case p.DeleteOnEviction:
		grace = min(grace, MinGrace)
	}

	if hasMinGrace(p) {
		return max(grace, time.Second) // for its preStop hooks
	}
	return grace
}

// hasMinGrace is false for a pod that a grace period of 0 kills at once.
func hasMinGrace(p *workload.Pod) bool { return followsKubelet(p) && !p.AtMostOne }

func findFailedProbe(p *workload.Pod, failure error) *workload.Probe {
	switch cause.Of(failure) {
	case cause.LivenessFailed:
		return p.Liveness
	case cause.StartupFailed:
		return p.Startup
	}
	return nil
}

// graceAfterSignal returns how long a container has after its signal, even if the grace period is over by then.
func (rc *reconciler) graceAfterSignal(p *workload.Pod, failure error) time.Duration {
	if hasMinGrace(p) {
		return MinGrace
	}
	return min(rc.gracePeriod(p, failure), MinGrace)
}

// limitGrace begins the grace period, or shortens it.
func (s *runSupervisor) limitGrace() {
	grace := s.gracePeriod(s.placed, s.failure)
	if end := time.Now().Add(grace); s.grace == nil || end.Before(s.graceEnd) {
		s.graceEnd, s.grace = end, time.After(grace)
	}
}

// signal ends the runner's context, unless it has done so.
func (s *runSupervisor) signal() {
	if s.ctx.Err() == nil {
		s.signalDue, s.signalled = nil, time.Now()
		s.stop(s.stopCause)
	}
}

// endGrace gives the signals that are still due, and kills the pod once it has had its time after the last. A group
// kills each container by itself until then.
func (s *runSupervisor) endGrace() {
	s.signal()
	if g := s.currentGroup(); g != nil && g.grace.Err() == nil {
		g.endGrace()
		s.signalled = time.Now()
	}

	if left := s.graceAfterSignal(s.placed, s.failure) - time.Since(s.signalled); left > 0 {
		s.grace = time.After(left)
	} else {
		s.kill()
	}
}
