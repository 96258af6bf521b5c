package loop

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// retryDelay is the wait after a failed call of Evict or AwaitPods.
const retryDelay = time.Second

// evictionAttempt is a call of Config.Evict. The loop's mu guards the fields that change.
type evictionAttempt struct {
	reason     Reason
	repeats    int           // counts the calls for this reason, from the first one that has succeeded
	dueAt      uint64        // the loop's disturbances at the decision
	planned    scheduler.Pod // the value that the decision was made for
	retryAt    time.Time     // when Evict may be called again; zero during the call
	gang       *gangEviction // of a victim, or nil
	disruption *disruption   // nil if the eviction ignores budgets
}

// reviewNode has the next cycle look for evictions on a node. The caller holds mu.
func (l *loop) reviewNode(node string) { l.scheduleVisit(node, time.Now()) }

// scheduleVisit plans a visit of a node, unless an earlier one is planned. Each visit must schedule the next one that
// it needs. The caller holds mu.
func (l *loop) scheduleVisit(node string, at time.Time) {
	if planned, isPlanned := l.nextVisit[node]; node == "" || !l.cfg.canEvict() || isPlanned && !at.Before(planned) {
		return
	}

	l.nextVisit[node] = at
	l.visits.add(at, func() {
		if l.nextVisit[node].Equal(at) {
			delete(l.nextVisit, node)
			l.visitNode(node, time.Now())
		}
	})
}

// visitNode starts the evictions that are due: for a missing node, a preemptor or a taint. The caller holds mu.
func (l *loop) visitNode(node string, now time.Time) {
	var waiting scheduler.PodRef
	for _, due := range l.listEvictions(node, now) {
		switch {
		case !l.isReadyToEvict(due, now):
		case due.Reason == Drained && !l.chargeVictims(due.Pod):
			waiting = cmp.Or(waiting, due.Pod)
		default:
			l.beginEviction(due)
		}
	}
	l.noteWaitingDrain(node, waiting)
}

// noteWaitingDrain records the first pod of a node that waits for a budget, or that none does.
func (l *loop) noteWaitingDrain(node string, pod scheduler.PodRef) {
	if pod == (scheduler.PodRef{}) {
		delete(l.waitingDrains, node)
	} else if l.waitingDrains[node] != pod {
		l.waitingDrains[node] = pod
		l.cfg.Logger.Info("drain waits for a budget", "node", node, "pod", pod.String(),
			"budgets", l.state.BudgetsOf(pod))
	}
}

// listEvictions returns all reasons to evict the pods of a node.
func (l *loop) listEvictions(node string, now time.Time) (all []Eviction) {
	isLost := !l.presentNodes[node] && l.cfg.evictsLostPods()

	var pods []scheduler.PodRef
	if isLost || len(l.victims) > 0 {
		pods = l.state.PodsOn(node)
	}

	since, wasLost := l.missingSince[node]
	switch {
	case !isLost || len(pods) == 0:
		delete(l.missingSince, node)
	case !wasLost:
		since, l.missingSince[node] = now, now
	}

	for _, ref := range pods {
		if isLost {
			at := since.Add(l.cfg.LostAfter)
			all = append(all, Eviction{Pod: ref, Node: node, Reason: NodeLost, at: at})
		}
		if v, isVictim := l.victims[ref]; isVictim {
			all = append(all, Eviction{Pod: ref, Node: node, For: v.preemptor, Reason: v.reason(), at: now})
		}
	}
	return append(all, l.listTaintEvictions(node, now)...)
}

// listTaintEvictions lists what a node's other taints evict before what its drain does, since those come first.
func (l *loop) listTaintEvictions(name string, now time.Time) (all []Eviction) {
	add := func(list []scheduler.Due, reason Reason) []Eviction {
		for _, due := range list {
			all = append(all, Eviction{Pod: due.Pod, Node: name, Reason: reason, at: due.At})
		}
		return all
	}

	due := l.state.EvictionsOn(name, now)
	if len(due) == 0 { // most visits are for a victim, and need no copy of the node
		return nil
	}
	node, _ := l.state.Node(name)
	if !slices.ContainsFunc(node.Taints, isDrain) {
		return add(due, Tainted)
	}

	node.Taints = slices.DeleteFunc(node.Taints, isDrain)
	if slices.ContainsFunc(node.Taints, func(t scheduler.Taint) bool { return t.Effect == scheduler.NoExecute }) {
		undrained := l.state.Fork()
		_ = undrained.SetNode(node) // this value comes from the State, and is accepted
		add(undrained.EvictionsOn(name, now), Tainted)
	}
	return add(due, Drained)
}

func isDrain(t scheduler.Taint) bool {
	return t.Key == "node.kubernetes.io/unschedulable" && t.Effect == scheduler.NoExecute
}

// isReadyToEvict reports whether Evict may be called now. Otherwise the pod's node is visited again.
func (l *loop) isReadyToEvict(due Eviction, now time.Time) bool {
	last, a := l.evicting[due.Pod], l.assumed[due.Pod]

	// If neither Bind nor AwaitPods tells whether a pod is on its node, only Evict can free its room. After a
	// success the watch will tell, unless it has skipped the binding, which cannot be repeated on a lost node.
	isStuck := a != nil && l.cfg.AwaitPods == nil && a.isFailing && (!a.isStored || due.Reason == NodeLost)
	switch {
	case a != nil && !isStuck, last != nil && last.retryAt.IsZero():
		return false // the watch's confirmation, or the end of the call, brings the next visit
	case last != nil && now.Before(last.retryAt):
		l.scheduleVisit(due.Node, last.retryAt)
		return false
	case now.Before(due.at) || l.calls >= l.cfg.Batch:
		l.scheduleVisit(due.Node, due.at)
		return false
	}
	return true
}

// beginEviction starts a call of Evict.
func (l *loop) beginEviction(e Eviction) {
	attempt := &evictionAttempt{reason: e.Reason, dueAt: l.disturbances, gang: l.victims[e.Pod].gang}
	if last := l.evicting[e.Pod]; last != nil && last.reason == e.Reason {
		attempt.repeats = last.repeats
	}
	attempt.planned, _ = l.state.Pod(e.Pod)
	attempt.disruption = l.beginDisruption(e)
	l.evicting[e.Pod] = attempt
	if attempt.gang != nil {
		attempt.gang.calls++
	}

	e.Why, e.loop, e.attempt = e.explain(), l, attempt
	if attempt.repeats == 1 { // later repetitions would flood the log
		l.cfg.Logger.Warn("eviction not confirmed", "pod", e.Pod.String(), "node", e.Node, "reason", e.Reason)
	}
	l.startCall(func() error { return l.storeEviction(e) }, func(err error) { l.finishEviction(e, err) })
}

func (e Eviction) explain() string {
	switch e.Reason {
	case NodeLost:
		return "node " + e.Node + " is gone"
	case Preempted:
		return e.For.String() + " needs its place"
	case GangIncomplete:
		return "its gang has become too small"
	default:
		return "node " + e.Node + " has a taint that it does not tolerate"
	}
}

// finishEviction records the outcome of a call. The caller holds mu.
func (l *loop) finishEviction(e Eviction, err error) {
	if err != nil && !errors.Is(err, ErrOutdated) {
		l.cfg.Logger.Warn("pod not evicted", "pod", e.Pod.String(), "node", e.Node, "error", err)
	}

	// If the loop's view holds and the store calls it outdated, then the store does not have the pod on that node.
	if a := l.assumed[e.Pod]; a != nil && a.isFailing && l.evicting[e.Pod] == e.attempt &&
		(err == nil || errors.Is(err, ErrOutdated) && e.checkLocked() == nil) {
		l.closeAssumption(a)
	}
	if err == nil || e.attempt.repeats > 0 {
		e.attempt.repeats++
	}
	e.attempt.retryAt = time.Now().Add(l.cfg.ConfirmWithin) // retry if the watch does not report the eviction
	l.reviewNode(e.Node)
	l.endCall(e.attempt, err)
	if gang := e.attempt.gang; gang != nil {
		gang.calls--
		gang.hasBegun = gang.hasBegun || err == nil
		if err != nil && !errors.Is(err, clusterparts.ErrNotWritten) {
			gang.unsureUntil = time.Now().Add(l.cfg.ConfirmWithin)
		}
	}

	if err != nil {
		e.attempt.retryAt = time.Now().Add(retryDelay)
		l.reconsiderVictim(e.Pod)
	}
}

func (l *loop) storeEviction(e Eviction) error {
	if err := e.Check(); err != nil { // the call may have waited long for a worker
		return err
	}

	if l.cfg.CommitEviction != nil {
		return l.cfg.CommitEviction(l.ctx, e)
	}
	return l.cfg.Evict(l.ctx, e.Pod, e.Why)
}
