package podrun

import (
	"cmp"
	"context"
	"fmt"
)

// Policies are network policies that hold only for connections through runner.Running.Network. The methods are those of
// netpolicy.Tracker.
type Policies interface {
	WaitRevision(ctx context.Context, rev uint64) error
	Restricts(pod string) bool
}

// IgnoresNetwork is that of runner.Agent.
func (r *Run) IgnoresNetwork() { r.ignoresNetwork.Store(r.node.Guards.Policies != nil) }

// BypassesPolicies reports whether the pod, or one of its containers, has been let start or has been found running
// outside Guards.Policies.
func (r *Run) BypassesPolicies() bool { return r.bypassesPolicies.Load() }

// needsPolicies reports whether a policy restricts a pod that would bypass it. The policies come from the same copy of
// the store as the pod, so the wait needs no majority.
func (r *Run) needsPolicies() (bool, error) {
	if !r.ignoresNetwork.Load() {
		return false, nil
	}

	policies := r.node.Guards.Policies
	if err := policies.WaitRevision(r.ctx, 0); err != nil {
		return false, fmt.Errorf("cluster: waiting for the network policies: %w", err)
	}
	return policies.Restricts(r.key), nil
}

func (r *Run) noteBypass() {
	pod := cmp.Or(r.parent, r)
	if r.ignoresNetwork.Load() && !pod.bypassesPolicies.Swap(true) && pod.OnBypass != nil {
		pod.OnBypass()
	}
}
