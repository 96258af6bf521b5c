package table

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

type reconcileRun struct {
	f      *fake
	table  *Table[pod]
	cache  *Cache[pod]
	cancel context.CancelFunc
	done   chan error
}

func reconcile(
	t *testing.T, cfg ReconcileConfig, f func(ctx context.Context, c *Cache[pod], key string) (time.Duration, error),
) *reconcileRun {
	t.Helper()
	r := &reconcileRun{f: newFake(), done: make(chan error, 1)}
	r.table = NewOn(r.f, "/pods/", byNode)
	r.cache = must[*Cache[pod]](t)(OpenCache(t.Context(), r.table))

	ctx, cancel := context.WithCancel(t.Context())
	r.cancel = cancel
	go func() {
		r.done <- Reconcile(ctx, r.cache, func(ctx context.Context, key string) (time.Duration, error) {
			return f(ctx, r.cache, key)
		}, cfg)
	}()

	return r
}

func (r *reconcileRun) end(t *testing.T) {
	t.Helper()
	r.cancel()
	if err := <-r.done; err != nil {
		t.Error(err)
	}
	r.cache.Close()
}

func TestReconcileBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var calls []time.Duration

		broken := true
		var mu sync.Mutex
		r := reconcile(t, ReconcileConfig{MinBackoff: time.Second, MaxBackoff: 8 * time.Second},
			func(_ context.Context, _ *Cache[pod], _ string) (time.Duration, error) {
				mu.Lock()
				defer mu.Unlock()
				calls = append(calls, time.Since(start))
				if broken {
					return 0, errors.New("broken")
				}
				return time.Minute, nil
			})

		called := func() []time.Duration {
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(calls)
		}

		r.table.Put(t.Context(), "a", pod{})
		time.Sleep(100 * time.Second)

		got := called()
		for i, max := range []time.Duration{0, 1, 2, 4, 8, 8, 8, 8} {
			if i == 0 {
				continue
			}
			if gap := got[i] - got[i-1]; gap < max*time.Second/2 || gap > max*time.Second {
				t.Errorf("wait %d was %v, want %d to %d s", i, gap, max/2, max)
			}
		}

		// A change is retried within the minimum back-off, but not immediately: the function itself may have caused it.
		n := len(got)
		changed := time.Since(start)
		mu.Lock()
		broken = false
		mu.Unlock()

		r.table.Put(t.Context(), "a", pod{Image: "2"})
		time.Sleep(time.Second)

		got = called()
		if len(got) != n+1 || got[n]-changed > time.Second {
			t.Fatalf("changed at %v, called at %v", changed, got[n:])
		}

		// After a success that requests a requeue, the next call comes a minute later, unless the row changes.
		time.Sleep(61 * time.Second)
		got = called()
		if len(got) != n+2 || got[n+1]-got[n] != time.Minute {
			t.Fatalf("called at %v", got[n:])
		}

		r.table.Put(t.Context(), "a", pod{Image: "3"})
		got = called()
		if len(got) != n+3 || got[n+2] != time.Since(start) {
			t.Errorf("called at %v, now %v", got[n:], time.Since(start))
		}

		r.end(t)
	})
}

// TestReconcileConverges checks that many workers converge on a changing table although calls are slow and fail.
func TestReconcileConverges(t *testing.T) {
	for seed := range scale.Seeds(t, 50) { // a unit costs a few ms
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewSource(int64(seed)))
			var mu sync.Mutex
			world, busy := map[string]string{}, map[string]bool{}

			chance := func(n int) int {
				mu.Lock()
				defer mu.Unlock()
				return rng.Intn(n)
			}

			r := reconcile(t, ReconcileConfig{
				Workers:    4,
				MinBackoff: 10 * time.Millisecond,
			}, func(ctx context.Context, c *Cache[pod], key string) (time.Duration, error) {
				mu.Lock()
				if busy[key] {
					t.Errorf("%s is in two hands", key)
				}

				busy[key] = true
				mu.Unlock()
				defer func() {
					mu.Lock()
					defer mu.Unlock()
					busy[key] = false
				}()

				row, ok := c.Get(key)
				pause := time.NewTimer(time.Duration(chance(20)) * time.Millisecond)
				select {
				case <-pause.C:
				case <-ctx.Done():
					return 0, ctx.Err()
				}

				if chance(4) == 0 {
					return 0, errors.New("bad luck")
				}

				mu.Lock()
				defer mu.Unlock()

				if ok {
					world[key] = row.Value.Image
				} else {
					delete(world, key)
				}

				return 0, nil
			})

			want := map[string]string{}
			for i := range 100 {
				key := fmt.Sprint(chance(8))
				if chance(4) == 0 {
					r.table.Delete(t.Context(), key)
					delete(want, key)
				} else {
					r.table.Put(t.Context(), key, pod{Image: fmt.Sprint(i)})
					want[key] = fmt.Sprint(i)
				}
				time.Sleep(time.Duration(chance(10)) * time.Millisecond)
			}

			synctest.Sleep(10 * time.Minute)
			if fmt.Sprint(world) != fmt.Sprint(want) {
				t.Errorf("seed %d: the world is %v, want %v", seed, world, want)
			}

			r.end(t)
		})
	}
}

func TestReconcileEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := make(chan struct{})
		r := reconcile(t, ReconcileConfig{}, func(ctx context.Context, _ *Cache[pod], _ string) (time.Duration, error) {
			close(began)
			<-ctx.Done()
			return 0, ctx.Err()
		})
		r.table.Put(t.Context(), "a", pod{})
		<-began
		r.end(t) // waits for the call

		r = reconcile(t, ReconcileConfig{}, nil)
		r.f.fail(raftstore.ErrRemoved)
		if err := <-r.done; !errors.Is(err, raftstore.ErrRemoved) {
			t.Error(err)
		}
		r.cancel()
		r.cache.Close()

		fe := (*clusterparts.FieldError)(nil)
		err := Reconcile(t.Context(), r.cache, nil, ReconcileConfig{
			Workers:    -1,
			MinBackoff: time.Hour,
			MaxBackoff: time.Second,
		})
		if !errors.As(err, &fe) {
			t.Error(err)
		}
	})
}
