package loop

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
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

// disruption is the eviction of a victim or of a drained pod, from the first call of Evict on.
type disruption struct {
	pod       scheduler.PodRef
	charges   map[string]*charge // by the key of the budget
	isCalling bool
	possible  int       // counts the calls that may have evicted the pod
	refuted   int       // how many of those are known to have had no effect
	isStored  bool      // one of them has, or the watch has shown the pod leave
	leftAt    time.Time // when the watch has shown that, or zero
}

// charge is a disruption in the account of one budget.
type charge struct {
	*disruption
	updatedAt time.Time // of the budget's first value since the last call began, or zero
}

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
	left.Disrupted = slices.Clip(left.Disrupted)
	calls := 0
	for _, c := range account.charges {
		if c.isCalling && !c.isStored {
			calls++
		}
		switch {
		case !c.leftAt.IsZero():
			left.Allowed = max(left.Allowed-1, 0)
		case c.possible > c.refuted && left.Allowed > 0: // evicting this pod again costs nothing more
			left.Allowed, left.Disrupted = left.Allowed-1, append(left.Disrupted, c.pod.Name)
		case c.isCalling:
			calling = append(calling, c.pod)
		default:
			failed = append(failed, c.pod)
		}
	}
	account.falls = min(account.falls, calls) // the rest had other causes

	l.reviewDrains()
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
	case !c.isStored:
		return l.disruptions[c.pod] != c.disruption // it was given up
	case c.updatedAt.IsZero(): // the value is older than the call
		return false
	case account.falls > 0:
		account.falls--
		return true
	case c.leftAt.IsZero():
		return false
	}

	// No fall comes if the victim was not healthy, or if the watch has merged the fall with a recovery.
	expiry := slices.MaxFunc([]time.Time{c.leftAt, c.updatedAt}, time.Time.Compare).Add(l.cfg.ConfirmWithin)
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

// reviewDrains has the drains that wait for a budget tried again. The caller holds mu.
func (l *loop) reviewDrains() {
	for _, node := range slices.Sorted(maps.Keys(l.waitingDrains)) {
		l.reviewNode(node)
	}
}

// beginDisruption records a call of Evict in the budgets of a victim or a drained pod. It returns nil for other pods.
// The caller holds mu.
func (l *loop) beginDisruption(due dueEviction) *disruption {
	if _, isVictim := l.victims[due.Pod]; !isVictim && due.reason != Drained || l.cfg.Budgets == nil {
		return nil
	}

	d := l.disruptions[due.Pod]
	if d == nil {
		d = &disruption{pod: due.Pod, charges: map[string]*charge{}}
		l.disruptions[due.Pod] = d
	}
	for _, key := range l.state.BudgetsOf(due.Pod) {
		if d.charges[key] == nil {
			d.charges[key] = &charge{disruption: d}
			l.budgets[key].charges = append(l.budgets[key].charges, d.charges[key])
		}
	}

	d.isCalling = true
	for _, c := range d.charges {
		if !d.isStored {
			c.updatedAt = time.Time{}
		}
	}
	return d
}

// endCall records the result of a call of Evict. d may be nil. The caller holds mu.
func (l *loop) endCall(ctx context.Context, d *disruption, err error) {
	if d == nil || !d.leftAt.IsZero() {
		return
	}

	d.isCalling, d.isStored = false, d.isStored || err == nil
	if !errors.Is(err, clusterparts.ErrNotWritten) {
		d.possible++
		if possible, ended := d.possible, time.Now(); l.cfg.AwaitPods != nil && len(d.charges) > 0 {
			l.wg.Go(func() { l.refuteIfUnconfirmed(ctx, d, possible, ended) })
		}
	}
	l.settleDisruption(d)
}

// refuteIfUnconfirmed asks AwaitPods about the calls so far, unless the watch confirms one or another follows.
func (l *loop) refuteIfUnconfirmed(ctx context.Context, d *disruption, possible int, ended time.Time) {
	isOpen := func() bool { return d.possible == possible && d.leftAt.IsZero() }
	retry.Sleep(ctx, l.cfg.ConfirmWithin)

	l.mu.Lock()
	wasOpen := isOpen()
	l.mu.Unlock()
	if wasOpen {
		l.afterWatch(ctx, ended, func() {
			if isOpen() {
				l.refuteDisruption(d)
			}
		})
	}
}

// refuteDisruption records that no call has evicted the pod. d may be nil. The caller holds mu.
func (l *loop) refuteDisruption(d *disruption) {
	if d != nil {
		d.refuted, d.isStored = d.possible, false
		l.settleDisruption(d)
	}
}

// confirmDisruption records that the watch has shown a pod leave. The caller holds mu.
func (l *loop) confirmDisruption(ref scheduler.PodRef) {
	if d := l.disruptions[ref]; d != nil {
		delete(l.disruptions, ref)
		d.isCalling, d.isStored, d.leftAt = false, true, time.Now()
		l.settleDisruption(d)
	}
}

// settleDisruption brings a disruption's budgets up to date. d may be nil. The caller holds mu.
func (l *loop) settleDisruption(d *disruption) {
	if d == nil {
		return
	}

	// The State keeps a victim's charge until the budget is set again.
	_, isVictim := l.victims[d.pod]
	isOff := !isVictim && d.leftAt.IsZero()
	if isOff && !d.isCalling && d.possible == d.refuted {
		delete(l.disruptions, d.pod)
	}
	for key, c := range d.charges {
		if isOff || !c.updatedAt.IsZero() {
			l.settleBudget(key)
		}
	}
}

// awaitsOtherCalls reports whether a victim's budget may count twice an eviction whose call has not returned.
func (l *loop) awaitsOtherCalls(ref scheduler.PodRef) bool {
	hasFallen := func(key string) bool { return l.budgets[key].falls > 0 }
	return l.cfg.Budgets != nil && slices.ContainsFunc(l.state.BudgetsOf(ref), hasFallen)
}
