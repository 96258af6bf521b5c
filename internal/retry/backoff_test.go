package retry

import (
	"context"
	"errors"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelayEqualsRepeatedDoubling(t *testing.T) {
	for _, first := range []time.Duration{0, 1, 3, 20 * time.Millisecond, time.Hour} {
		for _, limit := range []time.Duration{0, 1, 6, 7, time.Second, math.MaxInt64 / 2} {
			want := min(first, limit)
			for n := range 200 {
				if got := Delay(first, limit, n); got != want {
					t.Fatalf("Delay(%d, %d, %d) = %d, want %d", first, limit, n, got, want)
				}
				want = min(2*want, limit)
			}
		}
	}
}

func TestBackoffBeginsAgainAfterReset(t *testing.T) {
	b := Backoff{First: 2, Max: 7}
	got := []time.Duration{b.Next(), b.Next(), b.Next(), b.Next()}
	b.Reset()
	got = append(got, b.Next(), b.Next())
	if want := []time.Duration{2, 4, 7, 7, 2, 4}; !slices.Equal(got, want) {
		t.Errorf("waits %d, want %d", got, want)
	}
}

func TestWaitsAreSpreadOverTheirUpperHalf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, seen := Backoff{First: time.Second, Max: 8 * time.Second}, map[time.Duration]bool{}
		for n := range 20 {
			began := time.Now()
			b.Wait(t.Context())

			waited, limit := time.Since(began), Delay(b.First, b.Max, n)
			if waited < limit/2 || waited > limit {
				t.Errorf("wait %d took %v; want %v to %v", n, waited, limit/2, limit)
			}
			seen[waited] = true
		}

		if len(seen) < 15 {
			t.Errorf("only %d of 20 waits differ", len(seen))
		}
	})
}

func TestHiddenDeadlineStillEndsTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limited, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		child, stop := context.WithCancel(HideDeadline(limited))
		defer stop()

		<-child.Done()
		if _, hasDeadline := child.Deadline(); hasDeadline || !errors.Is(child.Err(), context.DeadlineExceeded) {
			t.Errorf("it has a deadline: %t, and ends with %v", hasDeadline, child.Err())
		}
	})
}
