package loop

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// evictRetryDelay is the wait after a failed call of Evict.
const evictRetryDelay = time.Second

// evictionAttempt is a call of Config.Evict. The loop's mu guards the fields that change.
type evictionAttempt struct {
	reason     Reason
	repeats    int           // counts the calls for this reason, from the first one that has succeeded
	dueAt      uint64        // the loop's disturbances at the decision
	hasChanged bool          // the watch has reported another value of the pod
	retryAt    time.Time     // when Evict may be called again; zero during the call
	gang       *gangEviction // of a victim, or nil
	disruption *disruption   // likewise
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

		for _, due := range l.listEvictions(node, now) {
			if e, ok := l.beginEviction(due, now); ok {
				out = append(out, e)
			}
		}
	}

	return out
}

// dueEviction is a reason to evict a pod, now or later.
type dueEviction struct {
	scheduler.Due
	reason Reason
}

// listEvictions returns all reasons to evict the pods of a node.
func (l *loop) listEvictions(node string, now time.Time) (all []dueEviction) {
	isLost := !l.presentNodes[node] && l.cfg.LostAfter != Never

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
	add := func(state *scheduler.State, reason Reason) {
		for _, due := range state.EvictionsOn(name, now) {
			all = append(all, dueEviction{due, reason})
		}
	}

	node, _ := l.state.Node(name)
	if !slices.ContainsFunc(node.Taints, isDrain) {
		add(l.state, Tainted)
		return all
	}

	node.Taints = slices.DeleteFunc(node.Taints, isDrain)
	if slices.ContainsFunc(node.Taints, func(t scheduler.Taint) bool { return t.Effect == scheduler.NoExecute }) {
		undrained := l.state.Fork()
		_ = undrained.SetNode(node) // this value comes from the State, and is accepted
		add(undrained, Tainted)
	}
	add(l.state, Drained)
	return all
}

func isDrain(t scheduler.Taint) bool {
	return t.Key == "node.kubernetes.io/unschedulable" && t.Effect == scheduler.NoExecute
}

// beginEviction counts a call of Evict, unless that has to wait. The pod's node is then visited again.
func (l *loop) beginEviction(due dueEviction, now time.Time) (e Eviction, ok bool) {
	last := l.evicting[due.Pod]
	switch {
	case l.assumed[due.Pod] != nil, last != nil && last.retryAt.IsZero():
		return e, false // the watch's confirmation, or the end of the call, brings the next visit
	case last != nil && now.Before(last.retryAt):
		l.agenda.schedule(due.Node, last.retryAt)
		return e, false
	case now.Before(due.At) || l.calls >= l.cfg.Batch:
		l.agenda.schedule(due.Node, due.At)
		return e, false
	}

	attempt := &evictionAttempt{reason: due.reason, dueAt: l.disturbances, gang: l.victims[due.Pod].gang}
	if last != nil && last.reason == due.reason {
		attempt.repeats = last.repeats
	}
	attempt.disruption = l.beginDisruption(due.Pod)
	l.evicting[due.Pod] = attempt
	l.calls++
	if attempt.gang != nil {
		attempt.gang.calls++
	}

	e = Eviction{Pod: due.Pod, Node: due.Node, For: l.victims[due.Pod].preemptor, Reason: due.reason}
	e.Why, e.loop, e.attempt = e.explain(), l, attempt
	return e, true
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
		delay = evictRetryDelay
	}
	if err != nil && !errors.Is(err, ErrOutdated) {
		l.cfg.Logger.Warn("pod not evicted", "pod", e.Pod.String(), "node", e.Node, "error", err)
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if err == nil || e.attempt.repeats > 0 {
		e.attempt.repeats++
	}
	e.attempt.retryAt = time.Now().Add(delay)
	l.reviewNode(e.Node)
	l.endDisruption(e.attempt.disruption, err == nil)
	if gang := e.attempt.gang; gang != nil {
		gang.calls--
		gang.hasBegun = gang.hasBegun || err == nil
		if err != nil && !errors.Is(err, ErrOutdated) { // a refusal cannot be told from a lost response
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
