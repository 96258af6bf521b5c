package main

import (
	"context"
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts/bench/contender"
)

// Rows that share rounds see each of them once, whichever comes first.
func TestRounds(t *testing.T) {
	n := 0
	r := sharedRounds[int]{measure: func(context.Context) (int, error) { n++; return n, nil }}
	alone := r.side(func(i int) float64 { return float64(i) })
	both := r.both(func(i int) (float64, float64) { return float64(10 * i), float64(100 * i) })

	for want := 1.0; want <= 3; want++ {
		if got, err := alone(t.Context()); err != nil || got != want {
			t.Errorf("round %v: %v, %v", want, got, err)
		}
	}

	for want := 1.0; want <= 4; want++ {
		if o, p, err := both(t.Context()); err != nil || o != 10*want || p != 100*want {
			t.Errorf("round %v: %v, %v, %v", want, o, p, err)
		}
	}

	if n != 4 {
		t.Errorf("measured %d times", n)
	}

	broken := errors.New("broken")
	r = sharedRounds[int]{measure: func(context.Context) (int, error) { return 0, broken }}
	if _, err := r.side(func(int) float64 { return 1 })(t.Context()); !errors.Is(err, broken) {
		t.Error(err)
	}
}

// One pod's change writes one slice and sends the whole of it.
func TestTracking(t *testing.T) {
	f, err := trackOurs(2, 150)(t.Context())
	if err != nil || f.ChangeUS <= 0 || f.Writes != 1 || f.Bytes < 5_000 {
		t.Errorf("%+v, %v", f, err)
	}
	f, err = ourSliceWrites()(t.Context())
	if err != nil || f == (contender.Tracking{}) {
		t.Errorf("%+v, %v", f, err)
	}
}
