// Package admission decides which calls enter a pipeline, and when. It keeps as many bytes in flight as the pipeline
// delivers promptly. The other calls wait at their callers, and are shed if they can no longer finish in time.
package admission

import (
	"context"
	"errors"
	"math/bits"
	"sync"
	"time"
)

// ErrShed means that a call was not begun, because the pipeline is too busy to finish it before its deadline.
var ErrShed = errors.New("admission: shed")

// Work describes a call.
type Work struct {
	Bytes   int
	IsVital bool // it takes or gives up a lease or a lock
}

const (
	// callOverhead is what a call costs apart from its bytes.
	callOverhead = 128
	// minPause is the least time before a call is shed, so that a caller that repeats the call does not spin.
	minPause = 5 * time.Millisecond
)

// Gate stands before one pipeline. It is safe for concurrent use.
type Gate struct {
	epoch time.Time // all other times count from it

	mu       sync.Mutex
	window   window
	inFlight int // bytes

	lanes    [laneCount]lane
	occupied uint32 // a bit for each lane in which calls wait
	served   int64  // the position in the fair order of the last call that was admitted after a wait
	waiting  int
	shed     uint64
	shedAt   time.Duration // of the last call that was shed

	admitted    int64         // bytes
	silentSince time.Duration // of the last delivery, or when the pipeline was last idle
	resumedAt   time.Duration // when the last stall ended
	isResuming  bool          // no call that was admitted since then has been delivered
}

// Pass is an admitted call's claim on the window.
type Pass struct {
	cost, lane int
	budget     time.Duration // from its arrival to its deadline
	admittedAt time.Duration
	departed   int64 // the bytes that had been admitted and had left by then
}

// waiter is a call that has not been admitted yet. Gate.mu guards it.
type waiter struct {
	Pass
	arrivedAt      time.Duration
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

// New returns a gate that never has more than most bytes, and one further call, in flight.
func New(most int) *Gate { return &Gate{epoch: time.Now(), window: newWindow(most)} }

func (g *Gate) now() time.Duration { return time.Since(g.epoch) }

// Stats returns the numbers of calls that wait, and that were shed.
func (g *Gate) Stats() (waiting int, shed uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.waiting, g.shed
}

// ReportBase tells the gate how long a call would take in an empty pipeline. A gate measures that itself only while it
// is nearly idle, so it would miss that a distant voter now completes the quorum, or that syncs have become slow.
func (g *Gate) ReportBase(latency time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.window.reportedBase = latency
	g.admitWaiting(g.now())
}

// Enter waits until the call may begin. Unless there is an error, the caller must call Leave. Errors: ErrShed, only if
// ctx has a deadline; and ctx's.
func (g *Gate) Enter(ctx context.Context, work Work) (Pass, error) {
	deadline, hasDeadline := ctx.Deadline()
	g.mu.Lock()

	now := g.now()
	p := Pass{cost: work.Bytes + callOverhead, budget: unlimited}
	if hasDeadline {
		p.budget = min(max(deadline.Sub(g.epoch), now)-now, unlimited-1)
	}
	p.lane = laneOf(p.cost, work.IsVital, p.budget)

	if (g.occupied == 0 && g.hasRoomFor(&p) || g.mayOvertake(&p)) && !g.isHopeless(&p, now) {
		g.admit(&p, now)
		g.mu.Unlock()
		return p, nil
	}

	w := &waiter{Pass: p, arrivedAt: now, decided: make(chan struct{})}
	g.enqueue(w)
	g.admitWaiting(now)
	g.mu.Unlock()

	return g.await(ctx, w)
}

// Leave ends a call. isDelivered says whether the pipeline has done the call's work.
func (g *Gate) Leave(p Pass, isDelivered bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.now()
	g.inFlight -= p.cost
	g.lanes[p.lane].inFlight--
	if isDelivered {
		g.recordDelivery(p, now)
	} else if p.admittedAt >= g.resumedAt {
		g.window.recordFailure(g.sampleOf(p, now))
	}

	g.admitWaiting(now)
}

// recordDelivery learns nothing from calls that have sat out a stall, or the backlog of an election would be shed. A
// second stall in a row is the pipeline's pace.
func (g *Gate) recordDelivery(p Pass, now time.Duration) {
	if g.isStalled(now) && !g.isResuming {
		g.resumedAt, g.isResuming = now, true
	}
	g.window.recordBase(now-p.admittedAt, g.admitted-p.departed <= leastWindow)

	if p.admittedAt >= g.resumedAt {
		g.isResuming = false
		g.window.recordDelivery(g.sampleOf(p, now))
	}
	g.silentSince = now
}

func (g *Gate) sampleOf(p Pass, now time.Duration) sample {
	return sample{bytes: p.cost, latency: now - p.admittedAt, budget: p.budget, silence: now - g.silentSince}
}

func (g *Gate) isStalled(now time.Duration) bool {
	return now-g.silentSince > max(3*g.window.latency, 2*g.window.target(unlimited))
}

// isBusyWithOthers reports whether the pipeline has been at work for as long as a call has waited. Otherwise an outage,
// such as an election, has taken the call's time.
func (g *Gate) isBusyWithOthers(w *waiter, now time.Duration) bool {
	hasDelivered := g.silentSince > w.arrivedAt || now-g.silentSince <= 3*g.window.latency
	return hasDelivered && g.resumedAt <= w.arrivedAt && !g.isStalled(now)
}

// hasRoomFor lets the last call overfill the window, so that a call larger than the window needs no rule of its own. A
// hurried call gets a smaller window, but its lane may always have one call in the common window.
func (g *Gate) hasRoomFor(p *Pass) bool {
	if g.lanes[p.lane].inFlight == 0 {
		return g.inFlight < g.window.bytes(unlimited)
	}
	return g.inFlight < g.window.bytes(p.budget)
}

// mayOvertake admits one small call of each lane beyond the window, which a single large call can fill for long.
func (g *Gate) mayOvertake(p *Pass) bool {
	l := &g.lanes[p.lane]
	return p.cost < smallBytes && l.inFlight == 0 && l.first == nil
}

func (g *Gate) admit(p *Pass, now time.Duration) {
	if g.inFlight == 0 && g.occupied == 0 {
		g.silentSince = now
	}
	p.admittedAt, p.departed = now, g.admitted-int64(g.inFlight)

	g.admitted += int64(p.cost)
	g.inFlight += p.cost
	g.lanes[p.lane].inFlight++
}

func (g *Gate) enqueue(w *waiter) {
	l := &g.lanes[w.lane]
	if l.first == nil {
		l.served = max(l.served, g.served) // an idle lane saves up no turns
	}

	l.push(w)
	g.occupied |= 1 << w.lane
	g.waiting++
}

func (g *Gate) dequeue(w *waiter) {
	l := &g.lanes[w.lane]
	l.remove(w)
	if l.first == nil {
		g.occupied &^= 1 << w.lane
	}
	g.waiting--
}

// admitWaiting fills the window with waiting calls, in the fair order.
func (g *Gate) admitWaiting(now time.Duration) {
	for l := g.nextLane(); l != nil; l = g.nextLane() {
		w := l.first
		if g.isTooLate(w, now) {
			g.turnAway(w, now)
			continue
		}

		if g.isFlooded(l) && !g.isTooLate(l.last, now) {
			w = l.last
		}

		l.served += int64(w.cost)
		g.served = max(g.served, l.served)
		g.admit(&w.Pass, now)
		g.dequeue(w)
		w.state = admitted
		close(w.decided)
	}
}

// nextLane returns the lane whose first call is the next to enter, or nil.
func (g *Gate) nextLane() (next *lane) {
	for rest := g.occupied; rest != 0; rest &= rest - 1 {
		l := &g.lanes[bits.TrailingZeros32(rest)]
		mayEnter := g.hasRoomFor(&l.first.Pass) || l.first.cost < smallBytes && l.inFlight == 0
		if mayEnter && (next == nil || l.turn() < next.turn()) {
			next = l
		}
	}
	return next
}

// isFlooded reports whether a lane sheds, and has more calls than it can serve soon. Some of them will then fail in any
// order, so the newest goes first: it has the most time left.
func (g *Gate) isFlooded(l *lane) bool {
	return l.shedAt > l.first.arrivedAt && float64(l.waiting) > g.window.rate*l.first.budget.Seconds()/4
}

// isTooLate reports whether a waiting call should not be begun any more.
//
// A burst is served for as long as its calls can finish. But once a lane has shed a call, the lane is overloaded, and
// serving its oldest calls would begin each at the last moment. So the calls that saw this wait for only half their
// time. The other half covers a slow commit, and the further steps of a lock or an update.
func (g *Gate) isTooLate(w *waiter, now time.Duration) bool {
	waited := now - w.arrivedAt
	switch {
	case w.budget == unlimited:
		return false
	case waited == 0:
		return g.isHopeless(&w.Pass, now)
	case g.lanes[w.lane].shedAt > w.arrivedAt:
		return waited >= w.budget/2 || w.budget-waited <= g.need(&w.Pass)
	}
	return w.budget-waited <= g.window.predict(g.inFlight+w.cost) || waited >= lastMoment(w.budget)
}

// isHopeless reports whether a call is too late as it arrives. That is judged only under overload: otherwise a wasted
// call harms nobody, and the estimate may be outdated.
func (g *Gate) isHopeless(p *Pass, now time.Duration) bool {
	isOverloaded := g.inFlight > 0 && g.shed > 0 && now-g.shedAt < 4*g.window.latency
	return isOverloaded && p.budget <= g.need(p)
}

// need returns how much time a call must have left to be begun under overload, when others can use its place.
func (g *Gate) need(p *Pass) time.Duration { return g.window.predict(g.inFlight+p.cost) * 3 / 2 }

// lastMoment returns how long a call waits at most. The rest of its time lets the error reach a remote caller.
func lastMoment(budget time.Duration) time.Duration { return budget - budget/10 }

// turnAway takes a call out of its lane. It is shed only if the pipeline has been at work for others all the while.
func (g *Gate) turnAway(w *waiter, now time.Duration) {
	g.dequeue(w)
	if !g.isBusyWithOthers(w, now) {
		w.state = stalled
		return
	}

	g.shedAt, g.lanes[w.lane].shedAt = now, now
	g.shed++
	w.state = shed
	close(w.decided)
}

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
	timer := time.NewTimer(until - g.now())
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
	default:
		g.dequeue(w)
	}

	g.admitWaiting(now)
	return w.state
}
