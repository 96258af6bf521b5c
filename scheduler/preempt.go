package scheduler

import (
	"maps"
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

// maxPreemptionAttempts is how many nodes are tried for a pod in one plan, if other preemptors need the victims.
const maxPreemptionAttempts = 16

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
		if !s.isOverdue(p, plan.now) {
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

	avoided := map[*engine.Node]bool{}
	isExcluded := func(n *engine.Node) bool {
		// Pods that are still terminating are the cheapest victims, and may hang like those that p has waited for.
		return avoided[n] || isOverdue && (n.Name == p.Nominated || n.HasLeavingPods(p.Spec.Priority))
	}

	for range maxPreemptionAttempts {
		// Victims that could not be evicted look as cheap as before, so each other node gets its turn first.
		n, victims := s.findVictims(p, mode, reservedVolumes, func(n *engine.Node) bool {
			return isExcluded(n) || isOverdue && p.Abandoned[n.Name]
		})
		if n == nil && isOverdue && len(p.Abandoned) > 0 {
			n, victims = s.findVictims(p, mode, reservedVolumes, isExcluded)
		}
		if n == nil {
			break
		}

		if s.tryPreemption(plan, p, n, victims, mode) {
			if plan.now != 0 {
				why.retryAt = plan.now + timeout
			}
			return
		}

		avoided[n] = true
		why.retryAfterAnyChange() // the Queue would take that node for a candidate
	}

	why.preemption, why.priority = mode, p.Spec.Priority
	why.preemptsInTurn = why.state != nil && gangKeyOf(p) == "" && s.eng.SpreadsInTurn(p.Template)
}

// isOverdue reports whether a nominated pod has waited for NominateFor.
func (s *sharedState) isOverdue(p *engine.Pod, now int64) bool {
	return now != 0 && p.AssignedAt != 0 && now-p.AssignedAt >= int64(s.cfg.NominateFor)
}

// listAbandoned returns the nodes that a preemptor has left once it is nominated to next.
func listAbandoned(p *engine.Pod, next string) map[string]bool {
	if p.Nominated == "" || p.Nominated == next {
		return p.Abandoned
	}

	abandoned := map[string]bool{p.Nominated: true}
	if !p.Abandoned[next] { // otherwise a new round begins
		maps.Copy(abandoned, p.Abandoned)
	}
	return abandoned
}

// findVictims returns the cheapest node for a preemptor, or nil, and the victims there.
func (s *sharedState) findVictims(
	p *engine.Pod, mode Preemption, reservedVolumes []VolumeChoice, isExcluded func(*engine.Node) bool,
) (*engine.Node, []*engine.Pod) {
	defer s.rollbackTo(s.savepoint())
	s.assumeNotNominated(p)
	s.clearNominationsBelow(p.Spec.Priority)
	s.assumeVolumes(reservedVolumes)

	reserved := s.eng.FindReservedDomains(p.Template)
	return s.eng.FindPreemption(p.Template, mode == PreemptWithinBudget, func(n *engine.Node) bool {
		return isExcluded(n) || reserved.Contains(n)
	})
}

// tryPreemption adds the victims, the rest of their gangs and the nomination to the plan. It changes nothing if that
// would violate a budget that must hold, cost another preemptor its reservation, or leave a gang bound in part.
func (s *sharedState) tryPreemption(
	plan *Plan, p *engine.Pod, n *engine.Node, victims []*engine.Pod, mode Preemption,
) bool {
	savepoint, evictions := s.savepoint(), len(plan.Evict)
	s.assumeNotNominated(p)
	for _, v := range victims {
		s.planEviction(plan, v, podRefOf(p))
	}

	for _, v := range victims { // a victim's gang may have dropped below its minimum
		if g := s.gangs[gangKeyOf(v)]; g != nil && !v.Terminating {
			s.evictIncompleteGang(plan, g, podRefOf(p))
		}
	}

	device := n.DeviceFor(p.Spec)
	s.assumeNominated(p, n, device)

	// The members that this plan binds can go with their gang only in the next plan.
	isNeeded := func(e Eviction) bool {
		v := s.lookupPod(e.Pod)
		key := gangKeyOf(v)
		return plan.startedGangs[key] && s.missingMembers(s.gangs[key]) > 0 || s.eng.IsNeededByPreemptor(v, p)
	}
	violatesBudget := mode == PreemptWithinBudget && s.exceedsBudget(plan.Evict[evictions:])
	if violatesBudget || slices.ContainsFunc(plan.Evict[evictions:], isNeeded) {
		s.rollbackTo(savepoint)
		plan.Evict = plan.Evict[:evictions]
		return false
	}

	plan.Nominate = append(plan.Nominate, Placement{podRefOf(p), n.Name, device})
	return true
}

// evictIncompleteGang plans to evict a gang's running members if the gang is below its minimum.
func (s *sharedState) evictIncompleteGang(plan *Plan, g *Gang, preemptor PodRef) {
	if s.missingMembers(g) == 0 {
		return
	}

	rest := s.runningMembers(g.Key())
	slices.SortFunc(rest, comparePods)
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

// exceedsBudget reports whether one of these planned evictions exceeds a disruption budget.
func (s *sharedState) exceedsBudget(evictions []Eviction) bool {
	return slices.ContainsFunc(evictions, func(e Eviction) bool { return s.eng.ExceedsBudget(s.lookupPod(e.Pod)) })
}
