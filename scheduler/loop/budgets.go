package loop

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// budgetAccount holds the evictions that the observed value of a budget may not reflect yet. The State forgets its
// charges whenever a budget is set, but the new value may be older than those evictions. The loop's mu guards it.
type budgetAccount struct {
	observed  scheduler.Budget
	isDeleted bool      // it may return, so its charges stay until they expire
	charges   []*charge // oldest first
	falls     int       // how far Allowed has fallen for calls that are still under way
}

// disruption is the eviction of a victim, from the first call of Evict on.
type disruption struct {
	pod       scheduler.PodRef
	charges   map[string]*charge // by the key of the budget
	isCalling bool
	doneAt    time.Time // when a call succeeded or the watch showed the pod leave; zero before that
}

// charge is a disruption in the account of one budget.
type charge struct {
	*disruption
	updatedAt time.Time // of the budget's first value since the last call began, or zero
}

func (d *disruption) isDone() bool { return !d.doneAt.IsZero() }

func (l *loop) onBudgetSet(b scheduler.Budget) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if b.Validate() != nil {
		return l.state.SetBudget(b) // counts the rejection
	}

	account := l.budgets[b.Key()]
	if account == nil {
		account = &budgetAccount{}
		l.budgets[b.Key()] = account
	}

	// A value reflects the pods that it lists. The rest of its fall stands for as many other evictions.
	before := len(account.charges)
	account.charges = slices.DeleteFunc(account.charges, func(c *charge) bool {
		return slices.Contains(b.Disrupted, c.pod.Name)
	})
	listed := before - len(account.charges)
	account.falls += max(int(account.observed.Allowed-b.Allowed)-listed, 0)

	b.Disrupted = slices.Clone(b.Disrupted)
	account.observed, account.isDeleted = b, false
	account.noteUpdate()
	l.settleBudget(b.Key())
	return nil
}

func (l *loop) onBudgetDeleted(key string) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if account := l.budgets[key]; account != nil {
		account.isDeleted = true
		account.noteUpdate()
		l.settleBudget(key)
	}
	return l.state.DeleteBudget(key)
}

func (a *budgetAccount) noteUpdate() {
	for _, c := range a.charges {
		if c.updatedAt.IsZero() {
			c.updatedAt = time.Now()
		}
	}
}

// settleBudget gives the State a budget less the evictions that it may not reflect. The caller holds mu.
func (l *loop) settleBudget(key string) {
	account := l.budgets[key]
	if account == nil {
		return
	}

	account.charges = slices.DeleteFunc(account.charges, func(c *charge) bool { return l.endCharge(key, c) })
	var calling, failed []scheduler.PodRef
	left := account.observed
	for _, c := range account.charges {
		switch {
		case c.isDone():
			left.Allowed = max(left.Allowed-1, 0)
		case c.isCalling:
			calling = append(calling, c.pod)
		default:
			failed = append(failed, c.pod)
		}
	}
	account.falls = min(account.falls, len(calling)) // the rest had other causes

	if account.isDeleted {
		if len(account.charges) == 0 {
			delete(l.budgets, key)
		}
		return
	}

	// Calls under way come first, since they may be past their check. A victim that finds nothing left fails its next.
	_ = l.state.SetBudget(left) // it has been validated
	for _, ref := range slices.Concat(calling, failed) {
		l.state.ChargeVictim(ref)
	}
}

// endCharge reports whether a charge is over. Otherwise it has the budget settled again when the charge expires.
func (l *loop) endCharge(key string, c *charge) bool {
	account := l.budgets[key]
	switch {
	case !c.isDone():
		return l.victims[c.pod].disruption != c.disruption // it was spared
	case c.updatedAt.IsZero(): // the value is older than the call
		return false
	case account.falls > 0:
		account.falls--
		return true
	}

	// No fall comes if the victim was not healthy, or if the watch has merged the fall with a recovery.
	expiry := slices.MaxFunc([]time.Time{c.doneAt, c.updatedAt}, time.Time.Compare).Add(l.cfg.ConfirmWithin)
	if time.Now().Before(expiry) {
		l.budgetExpiries.schedule(key, expiry)
		return false
	}
	return true
}

// expireCharges settles the budgets that have a charge which is due. The caller holds mu.
func (l *loop) expireCharges(now time.Time) {
	for {
		key, isDue := l.budgetExpiries.takeDue(now)
		if !isDue {
			return
		}
		l.settleBudget(key)
	}
}

// beginDisruption records a call of Evict in the budgets of a victim. It returns nil for other pods. The caller holds
// mu.
func (l *loop) beginDisruption(ref scheduler.PodRef) *disruption {
	v, isVictim := l.victims[ref]
	if !isVictim || l.cfg.Budgets == nil {
		return nil
	}

	if v.disruption == nil || v.disruption.isDone() { // the latter if the watch has not confirmed a call
		v.disruption = &disruption{pod: ref, charges: map[string]*charge{}}
		l.victims[ref] = v
	}

	d := v.disruption
	d.isCalling = true
	for _, key := range l.state.BudgetsOf(ref) {
		if d.charges[key] == nil {
			d.charges[key] = &charge{disruption: d}
			l.budgets[key].charges = append(l.budgets[key].charges, d.charges[key])
		}
		d.charges[key].updatedAt = time.Time{}
	}
	return d
}

// endDisruption records that a call has returned, or that the victim has left. d may be nil. The caller holds mu.
func (l *loop) endDisruption(d *disruption, isEvicted bool) {
	if d == nil || d.isDone() {
		return
	}

	d.isCalling = false
	if isEvicted {
		d.doneAt = time.Now()
	}
	for key, c := range d.charges {
		if !c.updatedAt.IsZero() { // otherwise the State still has the charge
			l.settleBudget(key)
		}
	}
}

// awaitsOtherCalls reports whether a victim's budget may count twice an eviction whose call has not returned.
func (l *loop) awaitsOtherCalls(ref scheduler.PodRef) bool {
	hasFallen := func(key string) bool { return l.budgets[key].falls > 0 }
	return l.cfg.Budgets != nil && slices.ContainsFunc(l.state.BudgetsOf(ref), hasFallen)
}
