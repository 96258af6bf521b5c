package admission

import (
	"context"
	"time"
)

// minPause is the least time before a call is shed. Unless its lane is swamped, a call also spends half of its budget
// first, so a caller that repeats it does not spin.
const minPause = 5 * time.Millisecond

// waiter is a call that has not been admitted yet. Gate.mu guards it.
type waiter struct {
	Pass
	state          waiterState
	decided        chan struct{} // closed when the state becomes admitted or shed
	previous, next *waiter
}

type waiterState uint8

const (
	queued   waiterState = iota
	admitted             // it has a place in the window
	shed                 // it gets ErrShed
	stalled              // an outage has used up its time, so it gets the error of its context
)

// await waits for the decision on a call. A call with a deadline also asks for one, since its lane may not move.
func (g *Gate) await(ctx context.Context, w *waiter) (Pass, error) {
	for _, patience := range [...]time.Duration{w.budget / 2, lastMoment(w.budget)} {
		if w.budget == unlimited || !g.sleep(ctx, w.decided, w.arrivedAt+patience) {
			break
		}
		g.review(w)
	}

	select {
	case <-w.decided:
	case <-ctx.Done():
	}

	switch g.withdraw(w) {
	case admitted:
		return w.Pass, nil
	case shed:
		g.sleep(ctx, nil, w.arrivedAt+max(w.budget/2, minPause))
		return Pass{}, ErrShed
	}
	return Pass{}, ctx.Err()
}

// sleep reports whether the time has come before wake was closed or ctx ended.
func (g *Gate) sleep(ctx context.Context, wake <-chan struct{}, until time.Duration) bool {
	left := until - g.now()
	if left <= 0 {
		return true
	}

	timer := time.NewTimer(left)
	defer timer.Stop()

	select {
	case <-timer.C:
		return true
	case <-wake:
	case <-ctx.Done():
	}
	return false
}

// review turns a call away if it is too late. During a stall the call stays, since the pipeline may resume in time.
func (g *Gate) review(w *waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.now()
	if w.state == queued && g.isBusyWithOthers(w, now) && g.isTooLate(w, now) {
		g.turnAway(w, now)
		g.admitWaiting(now)
	}
}

// withdraw takes a call out of its lane if it is still there, and returns its final state.
func (g *Gate) withdraw(w *waiter) waiterState {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.now()
	switch {
	case w.state != queued:
		return w.state
	case now-w.arrivedAt >= w.budget: // a busy machine has delayed its review
		g.turnAway(w, now)
	case w.budget == unlimited:
		g.lanes[w.lane].noteCancellation(now, now-w.arrivedAt)
		g.dequeue(w)
	default:
		g.dequeue(w)
	}

	g.admitWaiting(now)
	return w.state
}
