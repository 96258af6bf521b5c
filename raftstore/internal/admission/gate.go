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

// callOverhead is what a call costs apart from its bytes.
const callOverhead = 128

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

// New returns a gate whose window has at most so many bytes.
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

	if g.occupied == 0 && g.mayEnter(&p) && !g.isHopeless(&p, now) {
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

// isStalled reports whether the pipeline has been silent for much longer than its load explains.
func (g *Gate) isStalled(now time.Duration) bool {
	return now-g.silentSince > max(3*g.window.latency, 2*g.window.target(unlimited))
}

// mayEnter reports whether the window has room. The last call may overfill it, so a call that is larger than the window
// needs no rule of its own.
func (g *Gate) mayEnter(p *Pass) bool {
	switch {
	case g.lanes[p.lane].inFlight > 0:
		return g.inFlight < g.window.bytes(p.budget)
	case p.cost < smallBytes: // a single large call can fill the window for long
		return true
	}

	// A hurried call has a smaller window, which patient calls would always keep full.
	return g.inFlight < g.window.bytes(unlimited)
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

		if l.isOverloaded(now) && !g.isTooLate(l.last, now) {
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
		if g.mayEnter(&l.first.Pass) && (next == nil || l.turn() < next.turn()) {
			next = l
		}
	}
	return next
}
