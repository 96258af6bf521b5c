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
	dueAt      uint64    // the loop's disturbances at the decision
	hasChanged bool      // the watch has reported another value of the pod
	retryAt    time.Time // when Evict may be called again; zero during the call
}

type evictionReason uint8

const (
	forLostNode evictionReason = iota
	forPlan                    // a preemptor or an incomplete gang
	forTaint
)

// collectEvictions returns the pods to evict now: for a missing node, a preemptor or a taint. The caller holds mu.
func (l *loop) collectEvictions(now time.Time) (out []Eviction) {
	if !l.cfg.canEvict() {
		return nil
	}

	add := func(ref scheduler.PodRef, reason evictionReason, why func(node string) string) {
		last := l.evicting[ref]
		isTooSoon := last != nil && (last.retryAt.IsZero() || now.Before(last.retryAt))
		p, ok := l.state.Pod(ref)
		if !ok || l.assumed[ref] != nil || l.calls >= l.cfg.Batch || isTooSoon {
			return
		}

		attempt := &evictionAttempt{reason: reason, dueAt: l.disturbances}
		l.evicting[ref] = attempt
		l.calls++
		out = append(out, Eviction{
			Pod: ref, Node: p.Node, For: l.victims[ref], Why: why(p.Node), loop: l, attempt: attempt,
		})
	}

	l.nextEviction = time.Time{}
	later := func(at time.Time) bool {
		if at.After(now) && (l.nextEviction.IsZero() || at.Before(l.nextEviction)) {
			l.nextEviction = at
		}
		return at.After(now)
	}

	gone := map[string]time.Time{}
	for _, ref := range l.listLostPods() {
		p, _ := l.state.Pod(ref)
		if l.presentNodes[p.Node] {
			continue
		}

		since, known := l.missingSince[p.Node]
		if !known {
			since = now
		}

		gone[p.Node] = since
		if !later(since.Add(l.cfg.LostAfter)) {
			add(ref, forLostNode, func(node string) string { return "node " + node + " is gone" })
		}
	}

	l.missingSince = gone
	for ref, preemptor := range l.victims {
		add(ref, forPlan, func(string) string { return explainVictim(preemptor) })
	}

	for _, d := range l.state.Evictions(now) {
		if later(d.At) {
			break
		}
		add(d.Pod, forTaint, func(node string) string {
			return "node " + node + " has a taint that it does not tolerate"
		})
	}

	return out
}

func explainVictim(preemptor scheduler.PodRef) string {
	if preemptor == (scheduler.PodRef{}) {
		return "its gang has become too small"
	}
	return preemptor.String() + " needs its place"
}

func (l *loop) listLostPods() []scheduler.PodRef {
	if l.cfg.LostAfter == Never {
		return nil
	}
	return l.state.Lost()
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
	if err != nil && l.isNeedlessVictim(e.Pod) {
		l.spareVictim(e.Pod)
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

// isNeedlessVictim reports whether a victim's preemptor no longer waits, or no longer has the higher priority. Evict
// may refuse for hours, as for a disruption budget. A gang's member is never needless, since the other members may have
// gone. The caller holds mu.
func (l *loop) isNeedlessVictim(ref scheduler.PodRef) bool {
	victim, found := l.state.Pod(ref)
	preemptorRef, isVictim := l.victims[ref]
	if !found || !isVictim || victim.Gang != "" {
		return false
	}

	preemptor, found := l.state.Pod(preemptorRef)
	return !found || !waitsForNode(&preemptor) || preemptor.Priority <= victim.Priority
}

func waitsForNode(p *scheduler.Pod) bool { return p.Node == "" && !p.Finished && !p.Terminating }

// spareVictim gives up the eviction of a victim. The caller holds mu.
func (l *loop) spareVictim(ref scheduler.PodRef) {
	victim, _ := l.state.Pod(ref)
	victim.Terminating = false
	if l.state.SetPod(victim) != nil { // not expected: the pod comes from this State
		return
	}

	preemptorRef := l.victims[ref]
	delete(l.victims, ref)
	l.queue.Event(l.state.Changed())
	if preemptor, found := l.state.Pod(preemptorRef); found && waitsForNode(&preemptor) { // it needs another victim
		l.queue.Add(preemptorRef, preemptor.Priority, true)
	}
}
