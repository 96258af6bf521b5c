package loop

import (
	"cmp"
	"context"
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
	reason      Reason
	repeats     int           // counts the calls for this reason, from the first one that has succeeded
	dueAt       uint64        // the loop's disturbances at the decision
	hasChanged  bool          // the watch has reported another value of the pod
	retryAt     time.Time     // when Evict may be called again; zero during the call
	gang        *gangEviction // of a victim, or nil
	disruption  *disruption   // nil if the eviction ignores budgets
	unconfirmed *assumption   // of a pod whose Bind keeps failing, or nil
}

// reviewNode has the next cycle look for evictions on a node. The caller holds mu.
func (l *loop) reviewNode(node string) {
	if node != "" && l.cfg.canEvict() {
		l.agenda.schedule(node, time.Now())
	}
}

// collectEvictions returns the pods to evict now: for a missing node, a preemptor or a taint. The caller holds mu.
func (l *loop) collectEvictions(now time.Time) (out []Eviction) {
	for l.calls < l.cfg.Batch {
		node, isDue := l.agenda.takeDue(now)
		if !isDue {
			break
		}

		var waiting scheduler.PodRef
		for _, due := range l.listEvictions(node, now) {
			switch {
			case !l.isReadyToEvict(due, now):
			case due.reason == Drained && !l.chargeVictims(due.Pod):
				waiting = cmp.Or(waiting, due.Pod)
			default:
				out = append(out, l.beginEviction(due))
			}
		}
		l.noteWaitingDrain(node, waiting)
	}

	return out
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

// dueEviction is a reason to evict a pod, now or later.
type dueEviction struct {
	scheduler.Due
	reason Reason
}

// listEvictions returns all reasons to evict the pods of a node.
func (l *loop) listEvictions(node string, now time.Time) (all []dueEviction) {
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
			all = append(all, dueEviction{scheduler.Due{Pod: ref, Node: node, At: at}, NodeLost})
		}
		if v, isVictim := l.victims[ref]; isVictim {
			all = append(all, dueEviction{scheduler.Due{Pod: ref, Node: node, At: now}, v.reason()})
		}
	}
	return append(all, l.listTaintEvictions(node, now)...)
}

// listTaintEvictions lists what a node's other taints evict before what its drain does, since those come first.
func (l *loop) listTaintEvictions(name string, now time.Time) (all []dueEviction) {
	add := func(list []scheduler.Due, reason Reason) []dueEviction {
		for _, due := range list {
			all = append(all, dueEviction{due, reason})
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
func (l *loop) isReadyToEvict(due dueEviction, now time.Time) bool {
	last, a := l.evicting[due.Pod], l.assumed[due.Pod]

	// If neither Bind nor AwaitPods tells whether a pod is on its node, only Evict can free its room. After a
	// success the watch will tell, unless it has skipped the binding, which cannot be repeated on a lost node.
	isStuck := a != nil && l.cfg.AwaitPods == nil && a.isFailing && a.evictedAt.IsZero() &&
		(!a.isStored || due.reason == NodeLost)
	switch {
	case a != nil && !isStuck, last != nil && last.retryAt.IsZero():
		return false // the watch's confirmation, or the end of the call, brings the next visit
	case last != nil && now.Before(last.retryAt):
		l.agenda.schedule(due.Node, last.retryAt)
		return false
	case now.Before(due.At) || l.calls >= l.cfg.Batch:
		l.agenda.schedule(due.Node, due.At)
		return false
	}
	return true
}

// beginEviction counts a call of Evict.
func (l *loop) beginEviction(due dueEviction) Eviction {
	attempt := &evictionAttempt{reason: due.reason, dueAt: l.disturbances, gang: l.victims[due.Pod].gang}
	if last := l.evicting[due.Pod]; last != nil && last.reason == due.reason {
		attempt.repeats = last.repeats
	}
	attempt.disruption, attempt.unconfirmed = l.beginDisruption(due), l.assumed[due.Pod]
	l.evicting[due.Pod] = attempt
	l.calls++
	if attempt.gang != nil {
		attempt.gang.calls++
	}

	e := Eviction{Pod: due.Pod, Node: due.Node, For: l.victims[due.Pod].preemptor, Reason: due.reason}
	e.Why, e.loop, e.attempt = e.explain(), l, attempt
	return e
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

func (l *loop) evictPod(ctx context.Context, e Eviction) {
	if e.attempt.repeats == 1 { // later repetitions would flood the log
		l.cfg.Logger.Warn("eviction not confirmed", "pod", e.Pod.String(), "node", e.Node, "reason", e.Reason)
	}

	err := l.storeEviction(ctx, e)
	if ctx.Err() != nil {
		return
	}

	delay := l.cfg.ConfirmWithin // retry if the watch does not report the eviction
	if err != nil {
		delay = retryDelay
	}
	if err != nil && !errors.Is(err, ErrOutdated) {
		l.cfg.Logger.Warn("pod not evicted", "pod", e.Pod.String(), "node", e.Node, "error", err)
	}

	// If the loop's view holds and the store calls it outdated, then the store does not have the pod on that node.
	isOffNode := err == nil || e.attempt.unconfirmed != nil && errors.Is(err, ErrOutdated) && e.Check() == nil

	l.mu.Lock()
	defer l.mu.Unlock()

	if a := e.attempt.unconfirmed; a != nil && isOffNode {
		a.evictedAt = time.Now()
	}
	if err == nil || e.attempt.repeats > 0 {
		e.attempt.repeats++
	}
	e.attempt.retryAt = time.Now().Add(delay)
	l.reviewNode(e.Node)
	l.endCall(ctx, e.attempt.disruption, err)
	if gang := e.attempt.gang; gang != nil {
		gang.calls--
		gang.hasBegun = gang.hasBegun || err == nil
		if err != nil && !errors.Is(err, clusterparts.ErrNotWritten) {
			gang.unsureUntil = time.Now().Add(l.cfg.ConfirmWithin)
		}
	}

	if err != nil {
		l.reconsiderVictim(e.Pod)
	}
}

func (l *loop) storeEviction(ctx context.Context, e Eviction) error {
	if err := e.Check(); err != nil { // the call may have waited long for a worker
		return err
	}

	if l.cfg.CommitEviction != nil {
		return l.cfg.CommitEviction(ctx, e)
	}
	return l.cfg.Evict(ctx, e.Pod, e.Why)
}
