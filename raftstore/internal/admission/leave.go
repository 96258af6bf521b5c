package admission

import "time"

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

	// A second stall in a row is the pipeline's pace, and so is the silence of a link or of a gate further on.
	if result == Delivered && g.isStalled(now) && !g.isResuming {
		g.endStall(now)
	}

	s := sample{
		bytes: p.cost, met: p.met, latency: now - p.admittedAt, target: g.targetOf(&p, now),
		silence:     now - g.silentSince,
		isLoaded:    g.admitted-p.departed > leastWindow || g.occupied != 0,
		sawPunctual: g.lanes[p.lane].punctualAt > p.admittedAt,
	}
	if !isSmall(p.lane) {
		s.target = min(s.target, g.bulkTarget(now))
	}

	if result == Delivered {
		g.window.recordBase(s.latency, !s.isLoaded)
	}
	if p.admittedAt >= g.resumedAt {
		g.learn(&p, s, result, now)
	} else if now > g.resumedAt && result == Delivered { // the newer calls of its batch would seem to take no time
		g.window.recent.seconds += s.silence.Seconds()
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
	if isCrowded && s.latency > p.budget/2 { // gates that share a link would otherwise each wait for a failure
		l.markHurried(now, p.budget)
	}

	if result == Failed && p.budget == unlimited && p.admittedAt > p.arrivedAt {
		l.noteCancellation(now, now-p.arrivedAt)
	}

	if result == Failed || result == Rejected {
		g.window.recordFailure(s)
		return
	}

	if now-g.resumedAt > g.window.target() { // a call that has slipped ahead of a full window ends no row of stalls
		g.isResuming = false
	}
	g.window.recordDelivery(s)
	if s.latency <= s.target {
		l.punctualAt = now
	}

	wasSingle := g.admitted-p.departed < int64(p.cost+min(p.cost, leastWindow))
	if (wasSingle || l.pause > 0) && !isSmall(p.lane) && p.budget != unlimited {
		g.pace(l, s.latency, p.budget, now)
	}
}
