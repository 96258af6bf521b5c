package retry

import (
	"math"
	"slices"
	"testing"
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
