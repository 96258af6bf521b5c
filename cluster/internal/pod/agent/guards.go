package agent

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (rc *reconciler) reportUnenforced(names []string) {
	rc.changeStatus(func(s *workload.PodStatus) { setUnenforced(s, names) })
}

// setUnenforced takes what the runner has reported, and keeps what reportPolicies has.
func setUnenforced(s *workload.PodStatus, names []string) {
	s.Unenforced = withPolicyGuard(names, lacksPolicies(s))
}

func lacksPolicies(s *workload.PodStatus) bool {
	return slices.Contains(s.Unenforced, workload.GuardNetworkPolicy)
}

// withPolicyGuard returns the sorted names with or without workload.GuardNetworkPolicy. It leaves names as they are.
func withPolicyGuard(names []string, with bool) []string {
	switch i, has := slices.BinarySearch(names, workload.GuardNetworkPolicy); {
	case has == with:
		return names
	case with:
		return slices.Concat(names[:i], []string{workload.GuardNetworkPolicy}, names[i:])
	default:
		return slices.Concat(names[:i], names[i+1:])
	}
}

// FollowPolicies is called once the network policies are known, and whenever they or the pods may have changed.
func (a *Agent) FollowPolicies() {
	a.knowsPolicies.Store(true)
	if !a.hasBypass.Load() {
		return
	}

	for _, rc := range a.listReconcilers() {
		rc.reportPolicies()
	}
}

func (rc *reconciler) noteBypass() {
	rc.agent.hasBypass.Store(true)
	if rc.agent.knowsPolicies.Load() {
		rc.reportPolicies()
	}
}

// reportPolicies keeps workload.GuardNetworkPolicy in the status while the pod bypasses a policy. The pod is not
// stopped, since that would make each new policy an outage.
func (rc *reconciler) reportPolicies() {
	guards := &rc.agent.cfg.Guards
	isOutdated := func() bool { // it needs mu
		return rc.run != nil && rc.run.BypassesPolicies() &&
			guards.Policies.Restricts(rc.key) != lacksPolicies(&rc.status)
	}

	rc.mu.Lock()
	run, needsChange := rc.run, isOutdated()
	rc.mu.Unlock()
	if !needsChange {
		return
	}

	isNew := false
	rc.changeStatus(func(s *workload.PodStatus) {
		if isOutdated() { // another call may have come first
			isNew = !lacksPolicies(s)
			s.Unenforced = withPolicyGuard(s.Unenforced, isNew)
		}
	})

	if isNew && !slices.Contains(guards.Waived, workload.GuardNetworkPolicy) {
		run.WarnOnce("policies of "+run.Pod().Namespace,
			"a running pod bypasses a network policy in the mode Loopback; its next start needs a waiver",
			"pod", rc.key, "guard", workload.GuardNetworkPolicy)
	}
}

// reportRefusal logs a reason only once, since it is the same at each attempt until the node runs another program.
func (rc *reconciler) reportRefusal(refusal error) {
	o := describeObstacle(refusal, rc.record.Image)
	rc.tellObstacle(rc.record.MainName(), o)
	if rc.currentStatus().Message != o.message {
		rc.log.Warn("pod cannot start", "pod", rc.key, "error", refusal)
	}

	rc.changeStatus(func(s *workload.PodStatus) {
		s.Phase = workload.Starting
		s.Ready = false
		s.Started = time.Time{}
		s.Cause, s.Message = o.code, o.message
		s.Reason = o.reason
		s.Unenforced = withPolicyGuard(s.Unenforced, false)
	})
}
