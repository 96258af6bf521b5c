// Package cadence aligns a node's periodic work, so that an idle process wakes once for all of it.
package cadence

import "time"

// Clock has a tick at each multiple of a period, counted from Start. It is immutable.
type Clock struct{ origin time.Time }

// Start returns a clock that counts from now.
func Start() Clock { return Clock{origin: time.Now()} }

// TickAfter returns the first tick after t, which must not be before Start.
func (c Clock) TickAfter(t time.Time, period time.Duration) time.Time {
	return t.Add(period - t.Sub(c.origin)%period)
}

// UntilTick returns the time until the next tick: more than 0, and at most period.
func (c Clock) UntilTick(period time.Duration) time.Duration {
	return period - time.Since(c.origin)%period
}
