// Package admission decides which calls enter a pipeline, and when. It keeps as many bytes in flight as the pipeline
// delivers promptly. The other calls wait at their callers, and are shed if they can no longer finish in time.
package admission

import (
	"context"
	"errors"
	"math/bits"
	"sync"
	"sync/atomic"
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

	pausedUntil atomic.Int64 // the latest of all lanes; 0 if none has ever paused

	mu           sync.Mutex
	window       window
	inFlight     int // bytes
	bulkInFlight int // those of them that are not in small lanes

	lanes    [laneCount]lane
	occupied uint32 // a bit for each lane in which calls wait
	served   int64  // the position in the fair order of the last call that was admitted after a wait
	waiting  int
	shed     uint64
	shedAt   time.Duration // of the last call that was shed

	hurry hurry

	admitted    int64         // bytes
	silentSince time.Duration // of the pipeline's last result, or when it was last idle
	resumedAt   time.Duration // when the last stall ended
	isResuming  bool          // the pipeline has yet to show that it is back to its pace
}

// Pass is an admitted call's claim on the window.
type Pass struct {
	cost, lane int
	budget     time.Duration // from its arrival to its deadline
	arrivedAt  time.Duration
	admittedAt time.Duration
	departed   int64 // the bytes that had been admitted and had left by then
	met        int   // the bytes of its lane in flight, with its own, if it did not have to wait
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

// Enter waits until the call may begin. Unless there is an error, the caller must call Leave. Errors: ErrShed, only if
// ctx has a deadline; and ctx's.
func (g *Gate) Enter(ctx context.Context, work Work) (Pass, error) {
	deadline, hasDeadline := ctx.Deadline()
	g.mu.Lock()

	now := g.now()
	p := Pass{cost: work.Bytes + callOverhead, budget: unlimited, arrivedAt: now}
	if hasDeadline {
		p.budget = min(max(deadline.Sub(g.epoch), now)-now, unlimited-1)
	}
	p.lane = laneOf(p.cost, work.IsVital, p.budget)
	g.hurry.noteArrival(&p, &g.window)

	if g.occupied == 0 && g.mayEnter(&p, now) {
		g.admit(&p, now)
		p.met = g.lanes[p.lane].inFlight // it may overtake the calls of other lanes
		g.mu.Unlock()
		return p, nil
	}

	if g.isSwamped(&p, now) {
		g.countShed(&p, now)
		g.mu.Unlock()

		g.sleep(ctx, nil, now+max(p.budget/16, 4*minPause)) // long enough that a retry does not spin
		return Pass{}, ErrShed
	}

	w := &waiter{Pass: p, decided: make(chan struct{})}
	g.enqueue(w)
	g.admitWaiting(now)
	g.mu.Unlock()

	return g.await(ctx, w)
}

// targetOf returns the latency at which the window ends for a call. A deadline shortens it only once calls have come
// near theirs, so that a store that keeps up takes any burst.
func (g *Gate) targetOf(p *Pass, now time.Duration) time.Duration {
	if now < g.lanes[p.lane].hurriedUntil {
		return g.window.targetWithin(p.budget)
	}
	return g.window.target()
}

// bulkTarget returns the part of the latency that calls outside the small lanes may cause.
func (g *Gate) bulkTarget(now time.Duration) time.Duration {
	if g.hurry.limitsBulk(now, &g.window) {
		return g.window.targetBeside(g.hurry.budget)
	}
	return g.window.target()
}

// mayEnter reports whether the window has room. The last call may overfill it, so a call that is larger than the window
// needs no rule of its own.
func (g *Gate) mayEnter(p *Pass, now time.Duration) bool {
	switch l := &g.lanes[p.lane]; {
	case isSmall(p.lane) && l.inFlight < leastWindow: // a single large call can fill the window for long
		return true
	case isSmall(p.lane):
	case l.pause > 0 && (l.inFlight > 0 || now < l.pausedUntil), g.bulkInFlight >= g.window.bytes(g.bulkTarget(now)):
		return false
	case l.inFlight == 0: // small calls could always keep the window full, and patient calls that of a hurried one
		return true
	case now-g.silentSince > g.window.target(): // the rate was too high, and no result has come to correct it
		return false
	}
	return g.inFlight < g.window.bytes(g.targetOf(p, now))
}

func (g *Gate) admit(p *Pass, now time.Duration) {
	l := &g.lanes[p.lane]
	if g.inFlight == 0 && (g.occupied == 0 || l.pause > 0) {
		g.silentSince = now
	}
	p.admittedAt, p.departed = now, g.admitted-int64(g.inFlight)

	g.admitted += int64(p.cost)
	g.addInFlight(p.lane, p.cost)
}

func (g *Gate) addInFlight(lane, bytes int) {
	g.inFlight += bytes
	g.lanes[lane].inFlight += bytes
	if !isSmall(lane) {
		g.bulkInFlight += bytes
	}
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

// admitWaiting fills the window with waiting calls, in the fair order. During a stall no call is judged, and the newest
// goes first: it is the most likely to see the end of the stall.
func (g *Gate) admitWaiting(now time.Duration) {
	for l := g.nextLane(now); l != nil; l = g.nextLane(now) {
		w := l.first
		switch {
		case w.budget == unlimited:
			if l.isOverloaded(now) && now-w.arrivedAt < 2*l.patience { // see lane.noteCancellation
				w = l.last
			}
		case g.isStalled(now) && l.pause == 0:
			w = l.last
		case g.isTooLate(w, now):
			g.turnAway(w, now)
			continue
		case l.isOverloaded(now) && !g.isTooLate(l.last, now):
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

// nextLane returns the lane whose turn it is, or nil.
func (g *Gate) nextLane(now time.Duration) (next *lane) {
	for rest := g.occupied; rest != 0; rest &= rest - 1 {
		l := &g.lanes[bits.TrailingZeros32(rest)]
		if g.mayEnter(&l.first.Pass, now) && (next == nil || l.turn() < next.turn()) {
			next = l
		}
	}
	return next
}
