package loop

import (
	"context"
	"errors"
	"iter"
	"maps"
	"reflect"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// budgetAccount holds the evictions that the observed value of a budget may not reflect yet. The State forgets its
// charges whenever a budget is set, but the new value may be older than those evictions. The loop's mu guards it.
type budgetAccount struct {
	observed budgetValue
	charges  []*charge // oldest first
	falls    int       // how far Allowed has fallen for calls that are still under way
}

// disruption is the eviction of a victim or of a drained pod, from the first call of Evict on.
type disruption struct {
	pod       scheduler.PodRef
	charges   map[string]*charge // by the key of the budget
	isDrain   bool
	isCalling bool
	doubtedBy *evictionAttempt // the last call that may have evicted the pod, or nil if none has
	isStored  bool             // a call has evicted it, or the watch has shown the pod leave
	hasLeft   bool             // the watch has shown that
}

// charge is a disruption in the account of one budget.
type charge struct {
	*disruption
	isUpdated  bool // the budget has had a value since the last call was checked, or may need none
	isListed   bool // a value has listed the pod, which has ended the charge
	isExpiring bool
}

// budgetValue is a budget with what tells a write from a snapshot that only repeats the last one.
type budgetValue struct {
	scheduler.Budget
	revision   uint64
	inSnapshot bool
}

func (l *loop) watchBudgets(ctx context.Context) iter.Seq2[clusterparts.Event[budgetValue], error] {
	return func(yield func(clusterparts.Event[budgetValue], error) bool) {
		inSnapshot := true
		for ev, err := range l.cfg.Budgets(ctx) {
			inSnapshot = ev.Op == clusterparts.Reset || inSnapshot && ev.Op != clusterparts.Synced
			v := budgetValue{ev.Value, ev.Revision, inSnapshot}
			if !yield(clusterparts.Event[budgetValue]{Op: ev.Op, Key: ev.Key, Value: v, Revision: ev.Revision}, err) {
				return
			}
		}
	}
}

func (l *loop) onBudgetSet(v budgetValue) error {
	b := v.Budget
	if b.Validate() != nil {
		return l.state.SetBudget(b) // counts the rejection
	}

	account := l.budgets[b.Key()]
	if account == nil {
		account = &budgetAccount{}
		l.budgets[b.Key()] = account
	}

	// A repeated value shows no eviction. Otherwise a budget that nobody writes any more would empty a node.
	if v.inSnapshot && v.revision == account.observed.revision && reflect.DeepEqual(b, account.observed.Budget) {
		return nil
	}

	if account.observed.Selector.String() != b.Selector.String() { // it may select pods whose calls have begun
		_ = l.state.SetBudget(b) // it has been validated
		for _, d := range l.disruptions {
			l.addCharges(d)
		}
	}

	// A value reflects the pods that it lists. The rest of its fall stands for as many other evictions.
	before := len(account.charges)
	account.charges = slices.DeleteFunc(account.charges, func(c *charge) bool {
		c.isListed = slices.Contains(b.Disrupted, c.pod.Name)
		return c.isListed
	})
	listed := before - len(account.charges)
	account.falls += max(int(account.observed.Allowed-b.Allowed)-listed, 0)

	b.Disrupted = slices.Clip(slices.Clone(b.Disrupted))
	account.observed = budgetValue{Budget: b, revision: v.revision}
	for _, c := range account.charges {
		c.isUpdated = true
	}
	l.settleBudget(b.Key())
	return nil
}

// onBudgetDeleted has a budget select no pod. It may return, so its charges stay until they expire.
func (l *loop) onBudgetDeleted(key string) error {
	if account := l.budgets[key]; account != nil {
		account.observed.Selector = nil
		return l.onBudgetSet(account.observed)
	}
	return nil
}

// noteSuccessor lets a pod that has got a node make up for a drained one. Their budget may be the same as before, and
// then nobody writes it. The caller holds mu.
func (l *loop) noteSuccessor(ref scheduler.PodRef) {
	for _, key := range l.state.BudgetsOf(ref) {
		charges := l.budgets[key].charges
		if i := slices.IndexFunc(charges, func(c *charge) bool { return c.isDrain && !c.isUpdated }); i >= 0 {
			charges[i].isUpdated = true
			l.settleBudget(key)
		}
	}
}

// settleBudget gives the State a budget less the evictions that it may not reflect. The caller holds mu.
func (l *loop) settleBudget(key string) {
	account := l.budgets[key]
	if account == nil {
		return
	}

	account.charges = slices.DeleteFunc(account.charges, func(c *charge) bool { return l.endCharge(account, c) })
	var calling, failed []scheduler.PodRef
	left := account.observed.Budget
	calls := 0
	for _, c := range account.charges {
		if c.isCalling && c.isUpdated && !c.isStored {
			calls++
		}
		switch {
		case c.hasLeft:
			left.Allowed = max(left.Allowed-1, 0)
		case c.doubtedBy != nil && left.Allowed > 0: // evicting this pod again costs nothing more
			left.Allowed, left.Disrupted = left.Allowed-1, append(left.Disrupted, c.pod.Name)
		case c.isCalling:
			calling = append(calling, c.pod)
		default:
			failed = append(failed, c.pod)
		}
	}
	account.falls = min(account.falls, calls) // the rest had other causes

	l.reviewDrains()
	if left.Selector == nil && len(account.charges) == 0 {
		delete(l.budgets, key)
		_ = l.state.DeleteBudget(key) // never fails
		return
	}

	// Calls under way come first, since they may be past their check. A victim that finds nothing left fails its next.
	_ = l.state.SetBudget(left) // it has been validated
	for _, ref := range slices.Concat(calling, failed) {
		l.state.ChargeVictim(ref)
	}
}

// endCharge reports whether a charge is over. Otherwise it has the charge expire, once it can.
func (l *loop) endCharge(account *budgetAccount, c *charge) bool {
	switch {
	case !c.isStored:
		return l.disruptions[c.pod] != c.disruption // it was given up
	case !c.isUpdated: // the value is older than the call
		return false
	case account.falls > 0:
		account.falls--
		return true
	case !c.hasLeft || c.isExpiring:
		return false
	}

	// No fall comes if the victim was not healthy, or if the watch has merged the fall with a recovery.
	c.isExpiring = true
	l.resolveLater(l.budgetsBarrier, func() bool { return slices.Contains(account.charges, c) }, func() {
		account.charges = slices.DeleteFunc(account.charges, func(o *charge) bool { return o == c })
		l.settleBudget(account.observed.Key())
	})
	return false
}

// reviewDrains has the drains that wait for a budget tried again. The caller holds mu.
func (l *loop) reviewDrains() {
	for _, node := range slices.Sorted(maps.Keys(l.waitingDrains)) {
		l.reviewNode(node)
	}
}

// beginDisruption records a call of Evict in the budgets of a victim or a drained pod. It returns nil for other pods.
// The caller holds mu.
func (l *loop) beginDisruption(due Eviction) *disruption {
	if _, isVictim := l.victims[due.Pod]; !isVictim && due.Reason != Drained {
		return nil
	}

	d := l.disruptions[due.Pod]
	if d == nil {
		d = &disruption{pod: due.Pod, charges: map[string]*charge{}}
		l.disruptions[due.Pod] = d
	}
	l.addCharges(d)
	d.isCalling, d.isDrain = true, due.Reason == Drained
	return d
}

func (l *loop) addCharges(d *disruption) {
	for _, key := range l.state.BudgetsOf(d.pod) {
		if d.charges[key] == nil {
			d.charges[key] = &charge{disruption: d}
			l.budgets[key].charges = append(l.budgets[key].charges, d.charges[key])
		}
	}
}

// endCall records the result of a call of Evict. The caller holds mu.
func (l *loop) endCall(attempt *evictionAttempt, err error) {
	d := attempt.disruption
	if d == nil || d.hasLeft {
		return
	}

	d.isCalling, d.isStored = false, d.isStored || err == nil
	if !errors.Is(err, clusterparts.ErrNotWritten) {
		d.doubtedBy = attempt
	}
	l.settleDisruption(d)

	// AwaitPods refutes the calls so far, unless the watch confirms one or another follows.
	isOpen := func() bool { return d.doubtedBy == attempt && !d.hasLeft }
	if isOpen() && l.cfg.AwaitPods != nil && l.cfg.Budgets != nil {
		l.resolveLater(l.podsBarrier, isOpen, func() {
			d.doubtedBy, d.isStored = nil, false
			l.settleDisruption(d)
		})
	}
}

// settleDisruption brings a disruption's budgets up to date. d may be nil. The caller holds mu.
func (l *loop) settleDisruption(d *disruption) {
	if d == nil {
		return
	}

	// The State keeps a victim's charge until the budget is set again. A repeated call charges it anew, also after the
	// budget has listed the pod.
	_, isVictim := l.victims[d.pod]
	if !isVictim && !d.isCalling && d.doubtedBy == nil {
		delete(l.disruptions, d.pod)
	}
	for key, c := range d.charges {
		if !isVictim || c.isUpdated || c.isListed {
			l.settleBudget(key)
		}
	}
}

// awaitsOtherCalls reports whether a victim's budget may count twice an eviction whose call has not returned.
func (l *loop) awaitsOtherCalls(ref scheduler.PodRef) bool {
	hasFallen := func(key string) bool { return l.budgets[key].falls > 0 }
	return slices.ContainsFunc(l.state.BudgetsOf(ref), hasFallen)
}
