package loop

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// evictRetryDelay is the wait after a failed call of Evict.
const evictRetryDelay = time.Second

// eviction is a pending call of Config.Evict.
type eviction struct {
	pod       scheduler.PodRef
	node, why string
}

// collectEvictions returns the pods to evict now: for a missing node, a preemptor or a taint. The caller holds mu.
func (l *loop) collectEvictions(now time.Time) (out []eviction) {
	if l.cfg.Evict == nil {
		return nil
	}

	add := func(ref scheduler.PodRef, why func(node string) string) {
		at, evicted := l.evictRetryAt[ref]
		_, assumed := l.assumed[ref]
		p, ok := l.state.Pod(ref)
		if !ok || assumed || l.calls >= l.cfg.Batch || evicted && (at.IsZero() || now.Before(at)) {
			return
		}
		l.evictRetryAt[ref] = time.Time{}
		l.calls++
		out = append(out, eviction{ref, p.Node, why(p.Node)})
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
			add(ref, func(node string) string { return "node " + node + " is gone" })
		}
	}

	l.missingSince = gone
	for ref, preemptor := range l.victims {
		add(ref, func(string) string { return explainVictim(preemptor) })
	}

	for _, d := range l.state.Evictions(now) {
		if later(d.At) {
			break
		}
		add(d.Pod, func(node string) string { return "node " + node + " has a taint that it does not tolerate" })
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

func (l *loop) evictPod(ctx context.Context, e eviction) {
	ref := e.pod
	err := l.cfg.Evict(ctx, ref, e.why)
	if ctx.Err() != nil {
		return
	}

	again := time.Now().Add(l.cfg.ConfirmWithin) // retry if the watch does not report the eviction
	if err != nil {
		l.cfg.Logger.Warn("pod not evicted", "pod", ref.String(), "node", e.node, "error", err)
		again = time.Now().Add(evictRetryDelay)
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if _, still := l.evictRetryAt[ref]; still {
		l.evictRetryAt[ref] = again
	}

	if err != nil {
		l.spareNeedlessVictim(ref)
	}
}

// spareNeedlessVictim gives up the eviction of a victim whose preemptor no longer waits, or no longer has the higher
// priority. Evict may refuse for hours, as for a disruption budget. A gang's member is not spared, since the other
// members may have gone. The caller holds mu.
func (l *loop) spareNeedlessVictim(ref scheduler.PodRef) {
	victim, found := l.state.Pod(ref)
	preemptorRef, isVictim := l.victims[ref]
	if !found || !isVictim || victim.Gang != "" {
		return
	}

	preemptor, found := l.state.Pod(preemptorRef)
	waits := found && preemptor.Node == "" && !preemptor.Finished && !preemptor.Terminating
	if waits && preemptor.Priority > victim.Priority {
		return
	}

	victim.Terminating = false
	if l.state.SetPod(victim) != nil { // not expected: the pod comes from this State
		return
	}

	delete(l.victims, ref)
	l.queue.Event(l.state.Changed())
	if waits { // it needs another victim
		l.queue.Add(preemptorRef, preemptor.Priority, true)
	}
}
