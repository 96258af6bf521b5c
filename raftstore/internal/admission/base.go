package admission

import "time"

// Base is how long a call would take in an empty pipeline.
type Base struct {
	RoundTrips, Sync time.Duration
	// LeastRoundTrips come from a Minimum. RoundTrips may have met other gates' bytes in a link.
	LeastRoundTrips time.Duration
}

// Minimum is the shortest of recent round trips. The zero value has none.
type Minimum struct {
	least time.Duration
	at    time.Time
}

// Update takes a measurement and returns the minimum. It forgets one that is older than memory, since the way may have
// become longer.
func (m *Minimum) Update(roundTrips, memory time.Duration) time.Duration {
	if roundTrips <= m.least || time.Since(m.at) > memory {
		m.least, m.at = roundTrips, time.Now()
	}
	return m.least
}

// NeedsBase reports whether the gate is too busy to measure the base itself. It would then miss that a distant voter
// now completes the quorum, or that syncs have become slow. A silent pipeline alone is no reason: it may have lost its
// leader, and a measurement that waits for that would hold up the reads after the election.
func (g *Gate) NeedsBase() bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	isDelivering := g.now()-g.silentSince < g.window.target()
	return g.waiting > 0 || g.inFlight > leastWindow && isDelivering
}

// ReportBase passes on a measurement that has bypassed the pipeline.
func (g *Gate) ReportBase(b Base) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.now()
	g.window.recordReport(b, g.inFlight)
	for i := range g.lanes {
		g.lanes[i].endNeedlessPause(b.RoundTrips-b.LeastRoundTrips, now)
	}
	g.admitWaiting(now)
}
