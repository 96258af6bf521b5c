package membership

import (
	"context"
	"runtime/pprof"
	"testing"
	"testing/synctest"
	"time"
)

// The wait for memberlist's goroutines ends soon after they do, or at its limit, and polls rarely, because a poll is
// expensive.
func TestGoroutineWaitIsBoundedAndCheap(t *testing.T) {
	const limit = 2 * time.Second
	for name, c := range map[string]struct {
		look     time.Duration // duration of one poll
		runs     time.Duration // how long the goroutines keep running
		ended    bool
		mostTime time.Duration
		mostLook int
	}{
		"gone at once":        {0, 0, true, time.Millisecond, 1},
		"gone soon":           {0, 20 * time.Millisecond, true, 40 * time.Millisecond, 5},
		"never":               {0, time.Hour, false, limit, 12},
		"never, dear looks":   {50 * time.Millisecond, time.Hour, false, limit + 50*time.Millisecond, 5},
		"never, dearer looks": {time.Second, time.Hour, false, limit + time.Second, 2},
		"gone, dear looks":    {time.Second, 0, true, time.Second + time.Millisecond, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun, looks := time.Now(), 0
				waited, ended := pollUntilStopped(limit, func() bool {
					looks++
					runs := time.Since(begun) < c.runs
					time.Sleep(c.look)
					return runs
				})

				took := time.Since(begun)
				if ended != c.ended || took > c.mostTime || looks > c.mostLook || waited != took {
					t.Errorf("ended %v after %v (it says %v) and %d looks; want %v, at most %v and %d",
						ended, took, waited, looks, c.ended, c.mostTime, c.mostLook)
				}
				if !ended && took < limit {
					t.Errorf("gave up after %v of %v", took, limit)
				}
			})
		})
	}
}

// Only labelled goroutines, and those that they started, are found.
func TestHasLabelledGoroutine(t *testing.T) {
	const wire = "n1~0123456789abcdef"
	stop, started, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	if hasLabelledGoroutine(wire) {
		t.Fatal("found before there is one")
	}

	go pprof.Do(context.Background(), pprof.Labels("clusterparts/membership", wire), func(context.Context) {
		go func() {
			defer close(ended)
			close(started)
			<-stop
		}()
	})

	<-started
	if !hasLabelledGoroutine(wire) {
		t.Error("not found")
	}
	if hasLabelledGoroutine("n2~0123456789abcdef") {
		t.Error("another is found")
	}

	close(stop)
	<-ended
	if _, ok := pollUntilStopped(time.Minute, func() bool { return hasLabelledGoroutine(wire) }); !ok {
		t.Error("found after it has ended")
	}
}

// BenchmarkHasLabelledGoroutine measures one scan of a profile with 100,000 goroutines.
func BenchmarkHasLabelledGoroutine(b *testing.B) {
	stop := make(chan struct{})
	ended := make(chan struct{}, 100_000)
	for range cap(ended) {
		go func() { <-stop; ended <- struct{}{} }()
	}

	for b.Loop() {
		if hasLabelledGoroutine("nobody") {
			b.Fatal("found")
		}
	}

	close(stop)
	for range cap(ended) {
		<-ended
	}
}
