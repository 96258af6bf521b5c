package contender

import (
	"context"
	"errors"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// serialStore is a Cluster that takes serialPut for each put, one after the other. It ignores deadlines, unless it
// has a longestWait, beyond which it rejects a put.
type serialStore struct {
	Cluster
	longestWait time.Duration

	mu     sync.Mutex
	freeAt time.Time
}

const serialPut = 5 * time.Millisecond

func (s *serialStore) Put(context.Context, string, []byte) error {
	s.mu.Lock()
	wait := max(time.Until(s.freeAt), 0)
	if s.longestWait > 0 && wait > s.longestWait {
		s.mu.Unlock()
		return errStore
	}
	s.freeAt = time.Now().Add(wait + serialPut)
	s.mu.Unlock()

	time.Sleep(wait + serialPut)
	return nil
}

func (s *serialStore) Close() error { return nil }

func runLoadsOn(t *testing.T, c Cluster) (Throughput, error) {
	work := RunLoads(func(context.Context, string) (Cluster, error) { return c, nil })
	f, err := work(t.Context(), []string{"200ms", "DIR"})
	time.Sleep(time.Minute) // The late calls must return before the bubble ends.
	return f.Throughput, err
}

func TestLoadsCountOnlyTimelySuccesses(t *testing.T) {
	for longestWait, goodput := range map[time.Duration]float64{0: 0, 500 * time.Millisecond: 1} {
		synctest.Test(t, func(t *testing.T) {
			got, err := runLoadsOn(t, &serialStore{longestWait: longestWait})
			if err != nil {
				t.Fatal(err)
			}

			for _, l := range Loads {
				if rate, want := got.Puts[l.String()], 1/serialPut.Seconds(); math.Abs(rate-want) > 1 {
					t.Errorf("waits up to %v, %s: %v puts a second, want %v", longestWait, l, rate, want)
				}
			}
			if math.Abs(got.Goodput-goodput) > 0.02 {
				t.Errorf("waits up to %v: the goodput is %v, want %v", longestWait, got.Goodput, goodput)
			}
		})
	}
}

func TestOverloadCorrectsALowCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &serialStore{}
		put := func(ctx context.Context) error { return s.Put(ctx, "", nil) }
		if share := measureOverload(t.Context(), 0.2/serialPut.Seconds(), put); share > 0.1 {
			t.Errorf("a store that ignores deadlines has a goodput of %v", share)
		}
		time.Sleep(time.Minute)
	})
}

func TestLoadFailsIfNoPutSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := measureSuccesses(t.Context(), time.Second, 2, func(context.Context) error { return errStore })
		if !errors.Is(err, errStore) {
			t.Errorf("got %v", err)
		}
	})
}
