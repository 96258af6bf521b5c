package podrun

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Guards is how a node treats the guards that a runner does not enforce. The zero value waives none.
type Guards struct {
	Waived []string
	// Written returns the guards in the manifest that a pod was made from. It may be nil.
	Written func(context.Context, workload.Pod) []string
	// Policies is nil unless a pod with sockets of its own bypasses the network policies.
	Policies Policies
}

// IgnoresImage is that of runner.Agent.
func (r *Run) IgnoresImage() { r.ignoresImage.Store(true) }

// Enforces is that of runner.Agent.
func (r *Run) Enforces(guards, limits []string) error {
	if err := r.checkImageVolumes(); err != nil {
		return err
	}

	asked := listGuards(r.Pod())

	var refused, unenforced []string
	for _, name := range asked {
		switch {
		case slices.Contains(guards, name):
		case slices.Contains(r.node.Guards.Waived, name):
			unenforced = append(unenforced, name)
		default:
			refused = append(refused, name)
		}
	}

	// The node reports this guard by itself, since a policy can come or go while the pod runs.
	needsPolicies, err := r.needsPolicies()
	if err != nil {
		return err
	}
	if needsPolicies && !slices.Contains(r.node.Guards.Waived, workload.GuardNetworkPolicy) {
		refused = append(refused, workload.GuardNetworkPolicy)
	}

	if len(refused) > 0 {
		slices.Sort(refused)
		return &runner.GuardError{Guards: refused}
	}
	if len(asked) == 0 {
		unenforced = r.warnOfUnreadGuards()
	}

	if r.Pod().Image != "" && r.ignoresImage.Load() {
		unenforced = append(unenforced, workload.GuardImage)
	}
	if r.Pod().ReapOrphans && !slices.Contains(guards, workload.GuardReapOrphans) {
		unenforced = append(unenforced, workload.GuardReapOrphans)
	}
	if r.Pod().SingleProcessOOMKill && !slices.Contains(guards, schema.GuardSingleProcessOOMKill) {
		unenforced = append(unenforced, schema.GuardSingleProcessOOMKill)
	}

	for name, limit := range r.Pod().Limits {
		if limit > 0 && !slices.Contains(limits, name) && !r.nodeHolds("limits."+name) {
			unenforced = append(unenforced, "limits."+name)
		}
	}

	for name, limit := range r.Pod().SharedLimits {
		if limit > 0 && !slices.Contains(limits, "sharedLimits."+name) && !r.nodeHolds("limits."+name) {
			unenforced = append(unenforced, "sharedLimits."+name)
		}
	}

	if r.lacksVolumeLimits() {
		unenforced = append(unenforced, workload.LimitVolumeSize)
	}

	slices.Sort(unenforced)
	if r.OnEnforces != nil {
		r.OnEnforces(unenforced)
	}

	r.noteBypass()
	return nil
}

// listGuards returns the sorted guards without which a pod does not start.
func listGuards(p *workload.Pod) []string {
	names := p.Security.Guards()
	if p.RuntimeClass != "" {
		names = append(names, workload.GuardRuntimeClass)
	}
	if p.Idle {
		names = append(names, schema.GuardIdle)
	}
	if p.KeepFiles {
		names = append(names, schema.GuardKeepFiles)
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// warnOfUnreadGuards returns the guards that a pod's row lacks because an earlier version of the program has stored it.
func (r *Run) warnOfUnreadGuards() []string {
	if r.node.Guards.Written == nil || r.parent != nil { // the version that reads containers reads guards too
		return nil
	}

	unread := r.node.Guards.Written(r.ctx, *r.Pod())
	if len(unread) > 0 {
		r.WarnOnce("guards of "+cmp.Or(r.Pod().Owner, r.key),
			"a pod runs without the guards of its manifest; its replacement needs them enforced or waived",
			"pod", r.key, "guards", unread)
	}

	return unread
}

// checkImageVolumes refuses a pod whose runner knows no images, and so would start the pod without such a volume.
func (r *Run) checkImageVolumes() error {
	for _, v := range r.Pod().Volumes {
		if v.Image != "" && r.ignoresImage.Load() {
			return fmt.Errorf("%w: volume %s is an image, which only a runner of containers can mount",
				runner.ErrWaiting, v.Name)
		}
	}
	return nil
}
