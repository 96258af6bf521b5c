package engine

import (
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Budget is a PodDisruptionBudget: Allowed more of the selected pods may be disrupted.
type Budget struct {
	Key       string
	Namespace string
	Selector  *clusterparts.Selector // an empty selector matches all pods, but preemption ignores it
	Allowed   int32
	Disrupted []string // names of pods that Allowed already accounts for

	planned int32 // disruptions in the current simulation
}

// AccountDisruption charges a planned eviction to the pod's budgets. victim means that the pod is preempted.
func (e *Engine) AccountDisruption(p *Pod, delta int32, victim bool) {
	for _, b := range e.BudgetsFor(p, victim) {
		b.planned += delta
		e.disruptionGeneration++
	}
}

// SetBudget adds or replaces a budget, or deletes it if b is nil.
func (e *Engine) SetBudget(key string, b *Budget) {
	if e.preemptionUsed {
		e.markBudgetNodesImproved(e.budgets[key])
		e.markBudgetNodesImproved(b)
	}

	if b == nil {
		delete(e.budgets, key)
	} else {
		e.budgets[key] = b
	}

	e.budgetGeneration++
}

// markBudgetNodesImproved records an event for each node with pods of a changed budget: preemption may now succeed
// there.
func (e *Engine) markBudgetNodesImproved(b *Budget) {
	for _, n := range e.byName {
		if b != nil && slices.ContainsFunc(n.Pods, func(p *Pod) bool { return b.selectsPod(p.Labels) }) {
			e.Events.ImprovedNodes[n.Name] = struct{}{}
		}
	}
}

func (b *Budget) selectsPod(ls *LabelSet) bool {
	return b.Namespace == ls.Namespace && b.Selector.Matches(ls.Labels)
}

// BudgetsFor returns the budgets that evicting p counts against. As in kube-scheduler, a preemption victim counts
// against none if it has no labels, and never against a budget with an empty selector.
func (e *Engine) BudgetsFor(p *Pod, victim bool) []*Budget {
	all := e.matchingBudgets(p.Labels)
	idle := func(b *Budget) bool {
		return slices.Contains(b.Disrupted, p.Name) || victim && (b.Selector.Empty() || len(p.Labels.Labels) == 0)
	}
	if !slices.ContainsFunc(all, idle) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), idle)
}

// ExceedsBudget reports whether the planned disruptions exceed one of the pod's budgets.
func (e *Engine) ExceedsBudget(p *Pod, victim bool) bool {
	return slices.ContainsFunc(e.BudgetsFor(p, victim), func(b *Budget) bool { return b.planned > b.Allowed })
}

// matchingBudgets returns the budgets that select these labels. The result is cached.
func (e *Engine) matchingBudgets(ls *LabelSet) []*Budget {
	if ls.budgetGeneration != e.budgetGeneration {
		ls.budgetGeneration, ls.budgets = e.budgetGeneration, nil
		for _, key := range sortedNames(e.budgets) {
			if b := e.budgets[key]; b.selectsPod(ls) {
				ls.budgets = append(ls.budgets, b)
			}
		}
	}
	return ls.budgets
}

// findBudgetViolations reports for each pod whether it would violate a budget if all were evicted in order. It returns
// nil if there are no budgets.
func (e *Engine) findBudgetViolations(pods []*Pod) []bool {
	if len(e.budgets) == 0 {
		return nil
	}

	protected := make([]bool, len(pods))
	spent := map[*Budget]int32{}
	for i, p := range pods {
		for _, b := range e.BudgetsFor(p, true) {
			spent[b]++
			if spent[b] > b.Allowed-b.planned {
				protected[i] = true // its remaining budgets are not charged
				break
			}
		}
	}

	return protected
}
