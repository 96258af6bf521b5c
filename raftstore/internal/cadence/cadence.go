// Package cadence aligns a node's periodic work, so that an idle process wakes once for all of it.
package cadence

import "time"

// Grid has a tick at each multiple of a period, counted from Start. It is immutable.
type Grid struct{ origin time.Time }

// Start returns a grid that counts from now.
func Start() Grid { return Grid{origin: time.Now()} }

// TickAfter returns the first tick after t, which must not be before Start.
func (g Grid) TickAfter(t time.Time, period time.Duration) time.Time {
	return t.Add(period - t.Sub(g.origin)%period)
}

// UntilTick returns the time until the next tick: more than 0, and at most period.
func (g Grid) UntilTick(period time.Duration) time.Duration {
	return period - time.Since(g.origin)%period
}
