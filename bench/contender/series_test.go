package contender

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
)

func TestSeries(t *testing.T) { synctest.Test(t, testSeries) }

func testSeries(t *testing.T) {
	s := &store{kv: map[string][]byte{}}
	work := RunSeries(func(context.Context, string) (Cluster, error) { return s, nil })

	f, err := work(t.Context(), []string{"4ms", "DIR"})
	if err != nil || !s.closed || len(s.kv) != keys {
		t.Fatalf("%d keys, closed: %v, error: %v", len(s.kv), s.closed, err)
	}
	for _, callers := range []int{1, 64, 512} {
		if got, want := f.Series.Puts[callers], float64(callers)/callLatency.Seconds(); math.Abs(got-want) > 1 {
			t.Errorf("%d callers: %v puts a second, want %v", callers, got, want)
		}
	}

	s = &store{kv: map[string][]byte{}, failEvery: keys + 100}
	if _, err := work(t.Context(), []string{"4ms", "DIR"}); !errors.Is(err, errStore) || !s.closed {
		t.Errorf("a failed put gives %v", err)
	}
}
