package admission

import (
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// Result is how a call has ended.
type Result uint8

// The results.
const (
	Failed    Result = iota // the pipeline has given no sign of life
	Delivered               // it has done the call's work, whether or not the caller still waited
	Rejected                // a gate further on has shed the call
	Stuck                   // the link has carried the call long after its caller had gone
)

// Leave ends a call.
func (g *Gate) Leave(p Pass, result Result) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.now()
	g.addInFlight(p.lane, -p.cost)
	g.hurry.noteDeparture(&p, now)

	// A second stall in a row is the pipeline's pace, and so is a link's silence.
	if result != Failed && result != Stuck && g.isStalled(now) && !g.isResuming {
		g.endStall(now)
	}

	s := sample{
		bytes: p.cost, latency: now - p.admittedAt, target: g.targetOf(&p, now), silence: now - g.silentSince,
		isLoaded: g.admitted-p.departed > leastWindow || g.occupied != 0,
	}
	if !isSmall(p.lane) {
		s.target = min(s.target, g.bulkTarget(now))
	}

	if result == Delivered {
		g.window.recordBase(s.latency, !s.isLoaded)
	}
	if p.admittedAt >= g.resumedAt {
		g.learn(&p, s, result, now)
	}
	if result != Failed {
		g.silentSince = now
	}

	g.admitWaiting(now)
}

// isStalled reports whether the pipeline has been silent for much longer than its load explains.
func (g *Gate) isStalled(now time.Duration) bool {
	return now-g.silentSince > max(3*g.window.latency, 2*g.window.target())
}

// endStall makes the gate learn nothing from the calls that have sat out a stall, and forget those that have failed in
// it. Otherwise the backlog of an election would be shed.
func (g *Gate) endStall(now time.Duration) {
	g.resumedAt, g.isResuming = now, true
	for i := range g.lanes {
		if l := &g.lanes[i]; l.overloadedAt > g.silentSince {
			l.overloadedUntil, l.hurriedUntil = 0, 0
		}
	}
}

func (g *Gate) learn(p *Pass, s sample, result Result, now time.Duration) {
	l := &g.lanes[p.lane]
	// A call may meet a few commits on its way, however light the load is, and fewer calls would not be any faster.
	isCrowded := g.occupied != 0 || s.isLoaded && s.latency > basesPerTarget*g.window.base()
	hasMissed := now-p.arrivedAt >= p.budget && isCrowded
	if hasMissed || result == Rejected {
		l.markOverloaded(now, p.budget)
	}

	if result == Failed && p.budget == unlimited && p.admittedAt > p.arrivedAt {
		l.noteCancellation(now, now-p.arrivedAt)
	}

	if result == Failed || result == Rejected {
		g.window.recordFailure(s)
		return
	}

	g.isResuming = false
	g.window.recordDelivery(s)

	wasSingle := g.admitted-p.departed < int64(p.cost+min(p.cost, leastWindow))
	if (wasSingle || l.pause > 0) && !isSmall(p.lane) && p.budget != unlimited {
		g.pace(l, s.latency, p.budget, now)
	}
}

// pace lets a lane have less than one call in flight, by a pause after each. If many gates share a narrow link, one
// large call of each can be more than it carries before their deadline. The pause grows for as long as the lane is
// overloaded and its single call takes most of its budget.
func (g *Gate) pace(l *lane, latency, budget, now time.Duration) {
	const longestPause = 4 // budgets

	switch {
	case latency > budget/3*2 && now < l.hurriedUntil:
		l.pause = min(l.pause+latency/2, longestPause*min(budget, time.Minute))
	case latency < budget/4 && l.pause > latency/2:
		l.pause /= 2
	case l.pause > latency/2:
		l.pause -= l.pause / 8
	default:
		l.pause = 0
		return
	}

	wait := retry.Jitter(l.pause)
	l.pausedUntil = now + wait
	time.AfterFunc(wait, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.admitWaiting(g.now())
	})
}
