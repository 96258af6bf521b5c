package main

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestStreamsTimeTheLastFailure(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		fails func(since time.Duration) bool
		want  time.Duration // negative: it never recovers
	}{
		"no failure":       {func(time.Duration) bool { return false }, 0},
		"a short outage":   {func(d time.Duration) bool { return d <= 2*s }, 2 * s},
		"a relapse":        {func(d time.Duration) bool { return d <= 2*s || d == 20*s }, 20 * s},
		"a long outage":    {func(d time.Duration) bool { return d <= 50*s }, 50 * s},
		"a lasting outage": {func(time.Duration) bool { return true }, -1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				outageAt := time.Now()
				clients := newStreams()
				clients.add(s, func() error { return nil }) // a node that is quicker must not hide the slow one
				clients.add(s, func() error {
					if !c.fails(time.Since(outageAt)) {
						return nil
					}
					time.Sleep(3 * s)
					return errors.New("timeout")
				})

				err := clients.awaitRecovery(t.Context(), outageAt)
				got := clients.stop()
				if (err != nil) != (c.want < 0) {
					t.Fatalf("the watch ends with %v", err)
				}
				if err == nil && got.failingFor(outageAt) != c.want {
					t.Errorf("failing for %v, want %v", got.failingFor(outageAt), c.want)
				}
				if c.want != 0 && got.longest != 3*s {
					t.Errorf("the longest request took %v, want 3s", got.longest)
				}
			})
		})
	}
}
