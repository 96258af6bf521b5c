package table

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// A resync reconciles unchanged rows, but not deleted ones.
func TestReconcileResync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		calls := map[string][]time.Time{}
		r := reconcile(t, ReconcileConfig{Resync: 10 * time.Minute},
			func(_ context.Context, _ *Cache[pod], key string) (time.Duration, error) {
				mu.Lock()
				defer mu.Unlock()
				calls[key] = append(calls[key], time.Now())
				return 0, nil
			})

		for i := range 20 {
			r.table.Put(t.Context(), fmt.Sprint(i), pod{})
		}

		r.table.Put(t.Context(), "gone", pod{})
		time.Sleep(time.Minute)
		r.table.Delete(t.Context(), "gone")
		time.Sleep(time.Hour)
		mu.Lock()
		defer mu.Unlock()

		if n := len(calls["gone"]); n != 2 {
			t.Errorf("a row that is gone was looked at %d times", n)
		}

		second := map[time.Time]bool{}
		for i := range 20 {
			got := calls[fmt.Sprint(i)]
			if len(got) < 6 || len(got) > 8 {
				t.Fatalf("%d calls in an hour", len(got))
			}

			second[got[1]] = true
			for j := range got[1:] {
				if gap := got[j+1].Sub(got[j]); gap < 9*time.Minute || gap > 10*time.Minute {
					t.Errorf("after %v", gap)
				}
			}
		}

		if len(second) < 10 {
			t.Error("they come back together")
		}
		mu.Unlock()

		r.end(t)
		mu.Lock()
	})
}

// Calls are rate-limited, with a burst of one second's worth, and none is lost.
func TestReconcileRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, rows = 10, 100
		var mu sync.Mutex
		var calls []time.Time
		r := reconcile(t, ReconcileConfig{Workers: 8, Rate: rate},
			func(context.Context, *Cache[pod], string) (time.Duration, error) {
				mu.Lock()
				defer mu.Unlock()
				calls = append(calls, time.Now())
				return 0, nil
			})

		time.Sleep(time.Minute) // the burst is capped at one second's worth
		for i := range rows {
			r.table.Put(t.Context(), fmt.Sprint(i), pod{})
		}

		time.Sleep(time.Minute)
		r.end(t)
		if len(calls) != rows {
			t.Fatalf("%d calls", len(calls))
		}

		for i, at := range calls {
			in := 0
			for _, o := range calls[i:] {
				if o.Sub(at) < time.Second {
					in++
				}
			}
			if in > 2*rate+1 {
				t.Fatalf("%d calls in the second after %d", in, i)
			}
		}

		if took := calls[rows-1].Sub(calls[0]); took < 8*time.Second || took > 10*time.Second {
			t.Errorf("%d calls took %v", rows, took)
		}
	})
}

// A panic fails only the key that caused it.
func TestReconcilePanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var bad, good atomic.Int32
		r := reconcile(t, ReconcileConfig{}, func(_ context.Context, _ *Cache[pod], key string) (time.Duration, error) {
			if key == "bad" {
				if bad.Add(1) < 3 {
					panic(key)
				}
				return 0, nil
			}
			good.Add(1)
			return 0, nil
		})

		r.table.Put(t.Context(), "bad", pod{})
		r.table.Put(t.Context(), "good", pod{})
		time.Sleep(time.Minute)
		if bad.Load() != 3 || good.Load() != 1 {
			t.Errorf("%d and %d calls", bad.Load(), good.Load())
		}

		r.end(t)
	})
}

// Back-off is per key, and a success resets it.
func TestBackoffOfEachKey(t *testing.T) {
	q := newWorkQueue(ReconcileConfig{MinBackoff: time.Second, MaxBackoff: time.Hour})
	now := time.Unix(0, 0)
	fail := errors.New("no")

	wait := func(key string) time.Duration {
		t.Helper()
		at, ok := q.due.At(key)
		if !ok {
			t.Fatalf("%s does not wait", key)
		}
		return at.Sub(now)
	}

	run := func(key string, err error) {
		t.Helper()
		for {
			got, ok, w := q.takeDueKey(now)
			if !ok {
				now = now.Add(w)
				continue
			}
			q.finishKey(got, 0, map[bool]error{true: err}[got == key], true, now)
			if got == key {
				return
			}
		}
	}

	for range 8 {
		q.markChanged("a", now)
		run("a", fail)
	}

	if w := wait("a"); w < 64*time.Second || w > 128*time.Second {
		t.Errorf("after 8 failures it waits %v", w)
	}

	q.markChanged("b", now)
	run("b", fail)
	if w := wait("b"); w > time.Second {
		t.Errorf("another key waits %v", w)
	}

	run("a", nil)
	q.markChanged("a", now)
	run("a", fail)
	if w := wait("a"); w > time.Second {
		t.Errorf("after a success it waits %v", w)
	}
}

// TestReconcileAlso checks that each key is reconciled after the last change of its row or of a mapped object.
func TestReconcileAlso(t *testing.T) {
	for seed := range scale.Seeds(t, 20) { // a unit costs some ms
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewSource(int64(seed)))
			f := newFake()
			pods, nodes := NewOn[pod](f, "/pods/", byNode), NewOn[string](f, "/nodes/")
			c := must[*Cache[pod]](t)(OpenCache(t.Context(), pods))
			defer c.Close()

			ctx, cancel := context.WithCancel(t.Context())
			var mu sync.Mutex
			seen := map[string]string{} // by pod: the state of its node when last reconciled

			state := map[string]string{}
			done := make(chan error, 1)
			go func() {
				done <- Reconcile(ctx, c, func(_ context.Context, key string) (time.Duration, error) {
					mu.Lock()
					defer mu.Unlock()
					row, ok := c.Get(key)
					if ok {
						seen[key] = state[row.Value.Node]
					} else {
						delete(seen, key)
					}
					return 0, nil
				}, ReconcileConfig{Workers: 2, Also: []func(context.Context, func(string)) error{
					Mapped(nodes.Watch, func(node string, value string) (keys []string) {
						mu.Lock()
						state[node] = value
						mu.Unlock()
						for _, row := range c.By("node", node) {
							keys = append(keys, row.Key)
						}
						return keys
					}),
				}})
			}()

			want, at := map[string]string{}, map[string]string{}
			for i := range 60 {
				key, node := fmt.Sprint("p", rng.Intn(6)), fmt.Sprint("n", rng.Intn(3))
				switch rng.Intn(6) {
				case 0:
					f.reset(func() {})
				case 1:
					pods.Delete(t.Context(), key)
					delete(at, key)
				case 2, 3:
					pods.Put(t.Context(), key, pod{Node: node})
					at[key] = node
				default:
					nodes.Put(t.Context(), node, fmt.Sprint(i))
					want[node] = fmt.Sprint(i)
				}

				time.Sleep(time.Duration(rng.Intn(3)) * time.Millisecond)
			}

			time.Sleep(time.Minute)
			mu.Lock()
			for key, node := range at {
				if seen[key] != want[node] {
					t.Errorf("seed %d: %s was looked at when %s was %q, it is %q",
						seed, key, node, seen[key], want[node])
				}
			}
			mu.Unlock()

			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}

			// If one source stops, Reconcile stops.
			mine := errors.New("mine")
			err := Reconcile(t.Context(), c, func(context.Context, string) (time.Duration, error) {
				return 0, nil
			}, ReconcileConfig{
				Also: []func(context.Context, func(string)) error{func(_ context.Context, due func(string)) error {
					due("x")
					return mine
				}},
			})

			if !errors.Is(err, mine) {
				t.Error(err)
			}
		})
	}
}

// Mapped remembers the keys that each object mapped to, across deletions and resets.
func TestMapped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		tab := NewOn[string](f, "/t/")
		var mu sync.Mutex
		var due []string

		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			ended <- Mapped(tab.Watch, func(_, v string) []string { return []string{v} })(ctx, func(key string) {
				mu.Lock()
				due = append(due, key)
				mu.Unlock()
			})
		}()

		expect := func(want ...string) {
			t.Helper()
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			slices.Sort(due)
			if !slices.Equal(due, want) {
				t.Errorf("due %q, want %q", due, want)
			}
			due = nil
		}

		tab.Put(ctx, "a", "x")
		expect("x")
		tab.Put(ctx, "a", "y")
		expect("x", "y")
		tab.Put(ctx, "b", "y")
		expect("y")
		f.reset(func() { delete(f.kvs, "/t/a") })
		expect("y", "y") // b, and the deleted a
		tab.Delete(ctx, "b")
		expect("y")
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

// TestReconcileHeld rotates leadership under partitions. Each call must see the writes of earlier leaders, and no
// fenced step may be repeated or skipped.
func TestReconcileHeld(t *testing.T) {
	terms := 0
	for seed := range scale.Seeds(t, 6) { // a unit costs about 0.3 s
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			rng := rand.New(rand.NewSource(int64(seed)))
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			run, cancel := context.WithCancel(ctx)
			var wg sync.WaitGroup
			var mu sync.Mutex
			type stamp struct{ Wanted, Done int }

			wrote := map[string]raftstore.Revision{} // by the most recent leader
			work := func(
				ctx context.Context, held *raftstore.Held, name string, tab *Table[stamp], cache *Cache[stamp],
			) error {
				mu.Lock()
				terms++

				known := map[string]raftstore.Revision{}
				for k, r := range wrote {
					known[k] = r
				}
				mu.Unlock()

				return Reconcile(ctx, cache, func(ctx context.Context, key string) (time.Duration, error) {
					row, ok := cache.Get(key)
					if ok && row.Revision < known[key] {
						t.Errorf("seed %d: %s begins with revision %d of %s, %d was written before",
							seed, name, row.Revision, key, known[key])
					}
					if !ok || row.Value.Done == row.Value.Wanted {
						return 0, nil
					}

					op, stop := context.WithTimeout(ctx, 3*time.Second)
					defer stop()

					row.Value.Done++
					rev, err := tab.Put(op, key, row.Value, raftstore.If(held.Fence()),
						raftstore.IfRevision(row.Revision))
					if err == nil {
						mu.Lock()
						wrote[key] = max(wrote[key], rev)
						mu.Unlock()
					}

					return 0, err
				}, ReconcileConfig{Workers: 2, Held: held, Resync: 5 * time.Second})
			}

			for _, name := range c.Names() {
				s := c.Node(name)
				tab := New[stamp](s, "/rows/")
				tab.Codec.Encode = func(v stamp) ([]byte, error) { return json.Marshal(v) }
				tab.Codec.Decode = func(b []byte, v *stamp) error {
					time.Sleep(50 * time.Millisecond) // a cache that lags
					return json.Unmarshal(b, v)
				}

				cache := must[*Cache[stamp]](t)(OpenCache(ctx, tab))
				defer cache.Close()

				wg.Go(func() {
					for run.Err() == nil { // lead for a while, then step down
						err := s.Lead(run, "worker", []byte(name),
							func(ctx context.Context, held *raftstore.Held) error {
								short, stop := context.WithTimeout(ctx, time.Second)
								defer stop()
								return work(short, held, s.Stats().Name, tab, cache)
							})
						if err != nil {
							t.Error(err)
						}
					}
				})
			}

			writer := New[stamp](c.Any(), "/rows/")
			for i := range 4 {
				rev := must[raftstore.Revision](t)
				rev(writer.Put(ctx, fmt.Sprint(i), stamp{Wanted: 100 + i}))
			}

			for range 4 {
				time.Sleep(time.Duration(rng.Intn(5000)) * time.Millisecond)
				c.Partition([]string{c.Names()[rng.Intn(3)]})
				time.Sleep(time.Duration(rng.Intn(15000)) * time.Millisecond)
				c.Heal()

				for i := range 4 {
					op, stop := context.WithTimeout(ctx, 20*time.Second)
					_, err := writer.Update(op, fmt.Sprint(i), func(s *stamp) error { s.Wanted += 3; return nil })
					if err != nil {
						t.Error(err)
					}
					stop()
				}
			}

			isReconciled := func() bool {
				for row, err := range writer.All(ctx) {
					if err != nil || row.Value.Done != row.Value.Wanted {
						return false
					}
				}
				return true
			}

			for range 24 { // two minutes; an idle cluster is not free, so below scale 1 only as long as there is work
				time.Sleep(5 * time.Second)
				if scale.Factor() < 1 && isReconciled() {
					break
				}
			}

			for row, err := range writer.All(ctx) {
				if err != nil || row.Value.Done != row.Value.Wanted {
					t.Errorf("seed %d: %+v, %v", seed, row, err)
				}
			}

			cancel()
			wg.Wait()
		})
	}

	if terms < 3 {
		t.Errorf("%d terms", terms)
	}
}

// Reconciling ends with ErrLost if the lock is lost, and without an error if it is released.
func TestReconcileHeldEnds(t *testing.T) {
	s, ctx := oneNode(t)
	c := must[*Cache[pod]](t)(OpenCache(ctx, New[pod](s, "/pods/")))
	defer c.Close()

	f := func(context.Context, string) (time.Duration, error) { return 0, nil }
	for _, want := range []error{nil, raftstore.ErrLost} {
		h, err := s.Lock(ctx, "l")
		if err != nil {
			t.Fatal(err)
		}

		ended := make(chan error, 1)
		go func() { ended <- Reconcile(ctx, c, f, ReconcileConfig{Held: h}) }()
		if want == nil {
			err = h.Release(ctx)
		} else {
			_, err = s.Delete(ctx, h.Fence().Key)
		}

		if err != nil {
			t.Fatal(err)
		}

		if err := <-ended; !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}
