//go:build linux

package main

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLatenessVoidsOnlyAResultThatItExplains(t *testing.T) {
	const failover = 30 * time.Second // a lease of 15 s can spare 11.25 s
	for _, c := range []struct {
		name               string
		down               float64
		lateness, failover time.Duration
		hasFailed, isVoid  bool
	}{
		{name: "punctual workers are down", down: 3, lateness: 3700 * time.Millisecond, failover: failover},
		{name: "punctual workers do not settle", hasFailed: true, lateness: time.Second, failover: failover},
		{name: "late workers come to no harm", lateness: time.Minute, failover: failover},
		{name: "late workers are down", down: 3, lateness: 3750 * time.Millisecond, failover: failover, isVoid: true},
		{name: "late workers do not settle", hasFailed: true, lateness: time.Minute, failover: failover, isVoid: true},
		{name: "a longer lease spares more", down: 3, lateness: 30 * time.Second, failover: 10 * failover},
	} {
		why := explainByLateness(figures{"down": c.down}, c.hasFailed, c.lateness, c.failover)
		if (why != "") != c.isVoid {
			t.Errorf("%s: the reason is %q", c.name, why)
		}
	}
}

func TestLatenessCountsOnceAlsoWhileTheTimerIsOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m latenessMeter
		check := func(when string, want time.Duration) {
			t.Helper()
			if got := m.takeWorst(); got != want {
				t.Errorf("%s: %v late, want %v", when, got, want)
			}
		}

		check("before the first timer", 0)
		m.expect(time.Now().Add(time.Second))
		time.Sleep(3 * time.Second)
		m.expect(time.Now().Add(time.Second))
		check("after a late timer", 2*time.Second)

		time.Sleep(6 * time.Second)
		check("with an overdue timer", 5*time.Second)

		go m.run(t.Context())
		time.Sleep(time.Minute)
		check("with punctual timers", 0)
	})
}
