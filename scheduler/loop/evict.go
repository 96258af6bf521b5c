package loop

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// evictRetryDelay is the wait after a failed call of Evict.
const evictRetryDelay = time.Second

// evictionAttempt is a call of Config.Evict. The loop's mu guards the fields that change.
type evictionAttempt struct {
	reason     evictionReason
	dueAt      uint64        // the loop's disturbances at the decision
	hasChanged bool          // the watch has reported another value of the pod
	retryAt    time.Time     // when Evict may be called again; zero during the call
	gang       *gangEviction // of a victim, or nil
	disruption *disruption   // likewise
}

type evictionReason uint8

const (
	forLostNode evictionReason = iota
	forPlan                    // a preemptor or an incomplete gang
	forTaint
)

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
	reason evictionReason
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
			all = append(all, dueEviction{scheduler.Due{Pod: ref, Node: node, At: at}, forLostNode})
		}
		if _, isVictim := l.victims[ref]; isVictim {
			all = append(all, dueEviction{scheduler.Due{Pod: ref, Node: node, At: now}, forPlan})
		}
	}

	for _, due := range l.state.EvictionsOn(node, now) {
		all = append(all, dueEviction{due, forTaint})
	}
	return all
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
	attempt.disruption = l.beginDisruption(due.Pod)
	l.evicting[due.Pod] = attempt
	l.calls++
	if attempt.gang != nil {
		attempt.gang.calls++
	}

	e = Eviction{Pod: due.Pod, Node: due.Node, For: l.victims[due.Pod].preemptor, loop: l, attempt: attempt}
	switch due.reason {
	case forLostNode:
		e.Why = "node " + due.Node + " is gone"
	case forPlan:
		e.Why = explainVictim(e.For)
	case forTaint:
		e.Why = "node " + due.Node + " has a taint that it does not tolerate"
	}
	return e, true
}

func explainVictim(preemptor scheduler.PodRef) string {
	if preemptor == (scheduler.PodRef{}) {
		return "its gang has become too small"
	}
	return preemptor.String() + " needs its place"
}

func (l *loop) evictPod(ctx context.Context, e Eviction) {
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
