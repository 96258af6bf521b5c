package engine

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Budget is a PodDisruptionBudget: Allowed more of the selected pods may be disrupted.
type Budget struct {
	Namespace string
	Selector  *clusterparts.Selector // nil selects no pod, and an empty one all pods of the namespace
	Allowed   int32
	Disrupted []string // names of pods that Allowed already accounts for

	charged map[string]bool // names of the pods whose evictions were committed since it was set
}

// budgetAccount holds the current value of a budget, for as long as that selects the same pods.
type budgetAccount struct {
	*Budget
	key     string
	label   scopedLabel // under which Engine.budgetsByLabel has it
	planned int32       // disruptions in the current simulation

	readers   map[int]struct{} // slots of the nodes whose victims were chosen with it in mind
	maxDemand int32            // the most that preemption on one of those could cost it
}

// left returns the number of disruptions that remain. It is negative if the budget is exceeded.
func (b *budgetAccount) left() int32 { return b.Allowed - int32(len(b.charged)) - b.planned }

func (b *Budget) selectsPod(ls *LabelSet) bool {
	return b.Namespace == ls.Namespace && b.Selector.Matches(ls.Labels)
}

// HasBudget reports whether a budget is set.
func (e *Engine) HasBudget(key string) bool { return e.budgets[key] != nil }

// SetBudget adds or replaces a budget, or deletes it if b is nil. It returns the old value, which keeps its charges.
func (e *Engine) SetBudget(key string, b *Budget) (old *Budget) {
	account := e.budgets[key]
	if account != nil {
		old = account.Budget
	}

	if old != nil && b != nil && old.Selector.String() == b.Selector.String() &&
		slices.Equal(old.Disrupted, b.Disrupted) {
		e.changeAllowance(account, func() { account.Budget = b })
		return old
	}

	if old != nil {
		e.closeAccount(account)
	}
	if b != nil {
		e.openAccount(key, b)
	}
	e.budgetGeneration++
	return old
}

func (e *Engine) openAccount(key string, b *Budget) {
	account := &budgetAccount{Budget: b, key: key, label: e.labelForBudget(b), readers: map[int]struct{}{}}
	e.budgets[key] = account
	e.budgetsByLabel[account.label] = append(e.budgetsByLabel[account.label], account)

	if !e.preemptionUsed {
		return
	}

	// A waiting preemptor may have met this budget before a fork deleted it.
	for _, n := range e.byName {
		if slices.ContainsFunc(n.Pods, func(p *Pod) bool { return b.selectsPod(p.Labels) }) {
			account.readers[n.slot] = struct{}{}
		}
	}
}

func (e *Engine) closeAccount(b *budgetAccount) {
	e.markReadersImproved(b)
	delete(e.budgets, b.key)

	others := slices.DeleteFunc(e.budgetsByLabel[b.label], func(o *budgetAccount) bool { return o == b })
	e.budgetsByLabel[b.label] = others
	if len(others) == 0 {
		delete(e.budgetsByLabel, b.label)
	}
}

// labelForBudget returns, of the labels that all pods of a budget have, the one with the fewest budgets.
func (e *Engine) labelForBudget(b *Budget) scopedLabel {
	rarest := scopedLabel{namespace: b.Namespace}
	for _, r := range b.Selector.Requirements() {
		if r.Operator != clusterparts.OpIn || len(r.Values) != 1 {
			continue
		}
		label := scopedLabel{b.Namespace, r.Key, r.Values[0]}
		if rarest.key == "" || len(e.budgetsByLabel[label]) < len(e.budgetsByLabel[rarest]) {
			rarest = label
		}
	}
	return rarest
}

// changeAllowance makes a permanent change to what is left of a budget.
func (e *Engine) changeAllowance(b *budgetAccount, change func()) {
	before := b.left()
	change()
	e.invalidateReaders(b, before)
	if b.left() > before {
		e.markReadersImproved(b)
	}
}

// invalidateReaders has the preemption costs computed again that may differ since a budget had so much left.
func (e *Engine) invalidateReaders(b *budgetAccount, before int32) {
	if max(before, 0) == max(b.left(), 0) || min(before, b.left()) >= b.maxDemand {
		return
	}
	for slot := range b.readers {
		if n := e.slots[slot]; n != nil {
			e.logNodeChange(n, false)
		}
	}
}

// markReadersImproved records an event for each node on which preemption may have failed for a budget.
func (e *Engine) markReadersImproved(b *budgetAccount) {
	e.Events.ClusterChanged = e.Events.ClusterChanged || e.BudgetHasKeptGang
	for slot := range b.readers {
		if n := e.slots[slot]; n != nil {
			e.Events.NoteImproved(n.Name)
		}
	}
}

// matchingBudgets returns the budgets that select these labels, by key. The result is cached.
func (e *Engine) matchingBudgets(ls *LabelSet) []*budgetAccount {
	if ls.budgetGeneration == e.budgetGeneration {
		return ls.budgets
	}

	ls.budgetGeneration, ls.budgets = e.budgetGeneration, nil
	for label := range ls.scopedLabels {
		label.namespace = ls.Namespace
		for _, b := range e.budgetsByLabel[label] {
			if b.selectsPod(ls) {
				ls.budgets = append(ls.budgets, b)
			}
		}
	}

	slices.SortFunc(ls.budgets, func(a, b *budgetAccount) int { return cmp.Compare(a.key, b.key) })
	return ls.budgets
}

// budgetsOf returns the budgets that select a pod and do not list it as disrupted.
func (e *Engine) budgetsOf(p *Pod) []*budgetAccount {
	all := e.matchingBudgets(p.Labels)
	lists := func(b *budgetAccount) bool { return slices.Contains(b.Disrupted, p.Name) }
	if !slices.ContainsFunc(all, lists) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), lists)
}

// budgetsToCharge returns the budgets that evicting p counts against. No pod is disrupted twice.
func (e *Engine) budgetsToCharge(p *Pod) []*budgetAccount {
	if p.Terminating || p.HasMoved {
		return nil
	}
	return e.budgetsOf(p)
}

// AccountDisruption charges a planned eviction to the pod's budgets.
func (e *Engine) AccountDisruption(p *Pod, delta int32) {
	for _, b := range e.budgetsToCharge(p) {
		before := b.left()
		b.planned += delta
		e.invalidateReaders(b, before)
	}
}

// ExceedsBudget reports whether the planned disruptions exceed one of the pod's budgets.
func (e *Engine) ExceedsBudget(p *Pod) bool { return e.ExceedsOverdrafts(p, nil) }

// Overdrafts holds, by key, how far budgets are exceeded.
type Overdrafts map[string]int32

// AddOverdrafts records how far the planned disruptions exceed the pod's budgets.
func (e *Engine) AddOverdrafts(to Overdrafts, p *Pod) {
	for _, b := range e.budgetsToCharge(p) {
		if b.left() < 0 {
			to[b.key] = -b.left()
		}
	}
}

// ExceedsOverdrafts reports whether the planned disruptions exceed one of the pod's budgets by more than accepted.
func (e *Engine) ExceedsOverdrafts(p *Pod, accepted Overdrafts) bool {
	return slices.ContainsFunc(e.budgetsToCharge(p), func(b *budgetAccount) bool { return -b.left() > accepted[b.key] })
}

// BudgetCharge is the state of one budget with regard to one pod.
type BudgetCharge struct {
	Key       string
	IsCharged bool  // for a pod of that name, since the budget was set
	Left      int32 // disruptions
}

// BudgetCharges returns the state of each budget that the pod's eviction counts against.
func (e *Engine) BudgetCharges(p *Pod) (all []BudgetCharge) {
	for _, b := range e.budgetsOf(p) {
		all = append(all, BudgetCharge{b.key, b.charged[p.Name], b.left()})
	}
	return all
}

// SetCharged deducts a pod's eviction from a budget until that is set again, or gives it back. It returns the old
// value.
func (e *Engine) SetCharged(key, pod string, isCharged bool) (was bool) {
	b := e.budgets[key]
	if b.charged == nil {
		b.charged = map[string]bool{}
	}

	was = b.charged[pod]
	e.changeAllowance(b, func() {
		b.charged[pod] = true
		if !isCharged {
			delete(b.charged, pod)
		}
	})
	return was
}
