package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Preemption says whether an unschedulable pod may evict pods of lower priority. The node and the victims are chosen as
// in kube-scheduler (KEP-268): as few and as unimportant victims as possible.
type Preemption string

// The preemption modes. The zero value disables preemption.
const (
	PreemptLower        Preemption = "Lower"        // disruption budgets are respected if possible
	PreemptWithinBudget Preemption = "WithinBudget" // disruption budgets are always respected
)

// Eviction is a pod that a plan evicts.
type Eviction struct {
	Pod  PodRef
	Node string
	For  PodRef // the preemptor; zero if the pod is evicted only because its gang cannot be completed
}

// planPreemption adds victims and a nomination for an unschedulable pod to the plan. It records in why when the Queue
// should retry the pod.
func (s *sharedState) planPreemption(
	plan *Plan, p *engine.Pod, mode Preemption, reservedVolumes []VolumeChoice, why *Diagnosis,
) {
	isOverdue := false
	timeout := int64(s.cfg.NominateFor)
	if s.isNominated(p) && s.eng.IsWaiting(p) {
		if plan.now == 0 || p.AssignedAt == 0 || plan.now-p.AssignedAt < timeout {
			if p.AssignedAt != 0 {
				why.retryAt = p.AssignedAt + timeout
			}
			return
		}

		isOverdue = true
		why.retryAfterAnyChange() // the Queue knows neither its own reservation nor the nodes that it avoids
	}

	if compiledSpecOf(p.Spec).pod.NoPreemption {
		return
	}

	savepoint, evictions := s.savepoint(), len(plan.Evict)
	s.clearNominations(p, true)
	s.assumeVolumes(reservedVolumes)
	reserved := s.eng.FindReservedDomains(p.Template)
	n, victims := s.eng.FindPreemption(p.Template, mode == PreemptWithinBudget, func(n *engine.Node) bool {
		// Pods that are still terminating are the cheapest victims, and may hang like those that p has waited for.
		mayHang := isOverdue && (n.Name == p.Nominated || n.HasLeavingPods(p.Spec.Priority))
		return mayHang || reserved.Contains(n)
	})
	s.rollbackTo(savepoint)

	if n == nil {
		why.preemption = mode
		return
	}

	if s.isNominated(p) {
		s.assumeNotNominated(p)
	}

	for _, v := range victims {
		s.planEviction(plan, v, podRefOf(p))
	}

	for _, v := range victims { // a victim's gang may have dropped below its minimum
		if g := s.gangs[gangKeyOf(v)]; g != nil && !v.Terminating {
			s.evictIncompleteGang(plan, g, podRefOf(p))
		}
	}

	if mode == PreemptWithinBudget && s.exceedsBudgetSince(savepoint) {
		s.rollbackTo(savepoint) // evicting the rest of a gang would violate a budget
		plan.Evict, why.preemption = plan.Evict[:evictions], mode
		return
	}

	if plan.now != 0 {
		why.retryAt = plan.now + timeout
	}

	device := n.DeviceFor(p.Spec)
	plan.Nominate = append(plan.Nominate, Placement{podRefOf(p), n.Name, device})
	s.assumeNominated(p, n, device)
}

// evictIncompleteGang plans to evict a gang's running members if the gang is below its minimum.
func (s *sharedState) evictIncompleteGang(plan *Plan, g *Gang, preemptor PodRef) {
	if s.missingMembers(g) == 0 {
		return
	}

	rest := s.runningMembers(g.Key())
	slices.SortFunc(rest, func(a, b *engine.Pod) int { return comparePodRefs(podRefOf(a), podRefOf(b)) })
	for _, o := range rest {
		s.planEviction(plan, o, preemptor)
	}
}

// planEviction adds a victim to the plan.
func (s *sharedState) planEviction(plan *Plan, v *engine.Pod, preemptor PodRef) {
	if !v.Terminating { // a terminating pod needs no eviction
		plan.Evict = append(plan.Evict, Eviction{podRefOf(v), v.Node, preemptor})
	}
	s.assumePreempted(v)
}
