package clusterparts_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// Scenarios in which a simpler design of watches would lose state, leak or hang.

// Follow returns when its context ends, even if the watch is idle.
func TestFollowEndsWithItsCtx(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := watchtest.NewSource(nil, makeThing)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		start := time.Now()
		if err := cp.Follow(ctx, nil, cp.In(s.Watch, nil, nil)); err != nil {
			t.Error(err)
		}
		if d := time.Since(start); d != time.Second {
			t.Errorf("returned after %v", d)
		}
	})
}

// Breaking out of a Merge leaks no goroutine, even if the caller's context stays active.
func TestBreakFreesMerge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := watchtest.NewSource(nil, makeThing), watchtest.NewSource(nil, makeThing)
		a.Set(1, 1)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		left := watchtest.LeftBehind(t, func() {
			for range cp.Merge(a.Watch, b.Watch)(ctx) {
				break
			}
		})

		if left != "" {
			t.Error(left)
		}
	})
}

// A key that is deleted between two calls of Follow is removed by the second call.
func TestRestartRepairs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := watchtest.NewSource(nil, makeThing)
		h := &fakePart{have: []map[string]int{{}}}
		in := h.input(0, s.Watch)
		s.Set(1, 1)
		s.Set(2, 2)
		s.Sync()

		for round := range 2 {
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() {
				if err := cp.Follow(ctx, h.sync, in); err != nil {
					t.Error(err)
				}
			})

			synctest.Wait()
			if len(h.have[0]) != 2-round {
				t.Errorf("round %d: %v", round, h.have[0])
			}

			cancel()
			wg.Wait()
			s.Delete(2)
		}
	})
}

// A data plane follows a tracker whose store takes a second to respond. The tracker withholds Synced until then, so
// none of the 1,000 services in the kernel is ever removed.
func TestSlowStoreRemovesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const services = 1000
		kernel := map[string]bool{} // left by the previous process
		store := watchtest.NewSource(new(watchtest.Store), makeThing)
		for i := range services {
			kernel[makeThing(i, 0).Key()] = true
			store.Set(i, 1)
		}

		kernel["stale"] = true
		var tracker watch.Set[thing]

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { // the tracker follows the store
			_ = cp.Follow(ctx, func(rev uint64) error { tracker.Sync(rev); return nil },
				cp.In(store.Watch,
					func(v thing) error { tracker.Put(v.Key(), v, 0); return nil },
					func(key string) error { tracker.Delete(key, 0); return nil }))
		})

		least := services
		wg.Go(func() { // the data plane follows the tracker, and removes unknown services once synced
			known := map[string]bool{}
			_ = cp.Follow(ctx,
				func(uint64) error {
					for k := range kernel {
						if !known[k] {
							delete(kernel, k)
						}
					}
					least = min(least, len(kernel))
					return nil
				},
				cp.In(tracker.Watch,
					func(v thing) error { known[v.Key()], kernel[v.Key()] = true, true; return nil },
					func(key string) error { delete(kernel, key); least = min(least, len(kernel)); return nil }))
		})

		synctest.Sleep(time.Second)
		if len(kernel) != services+1 {
			t.Errorf("%d services in the kernel before the store has answered", len(kernel))
		}

		store.Sync()
		synctest.Wait()
		if len(kernel) != services || kernel["stale"] {
			t.Errorf("%d services in the kernel, stale among them: %v", len(kernel), kernel["stale"])
		}
		if least != services {
			t.Errorf("there were but %d for a time", least)
		}

		cancel()
		wg.Wait()
	})
}

// If one of three values is rejected, the other two are applied and Follow continues.
func TestRefusalStopsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 { // snapshot order is unspecified
			s := watchtest.NewSource(nil, makeThing)
			s.Set(1, 1)
			s.Set(2, bad)
			s.Set(3, 3)
			s.Sync()
			h := &fakePart{have: []map[string]int{{}}}

			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() {
				if err := cp.Follow(ctx, h.sync, h.input(0, s.Watch)); err != nil {
					t.Error(err)
				}
			})

			synctest.Wait()
			if len(h.have[0]) != 2 || !h.synced {
				t.Errorf("has %v, synced %v", h.have[0], h.synced)
			}

			cancel()
			wg.Wait()
		}
	})
}

// A Reset of one of Merge's sources keeps the other's keys.
func TestMergeKeepsResetInside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := watchtest.NewSource(nil, makeThing), watchtest.NewSource(nil, makeThing)
		a.Set(1, 1)
		a.Set(2, 2)
		b.Set(3, 3)
		b.Set(4, 4)
		a.Sync()
		b.Sync()
		ctx, cancel := context.WithCancel(t.Context())

		view := watchtest.NewView[thing]()
		var wg sync.WaitGroup
		wg.Go(func() {
			for ev, err := range cp.Merge(a.Watch, b.Watch)(ctx) {
				if err == nil {
					view.Take(ev)
				}
				if ev.Op == cp.Reset {
					t.Error("a Reset came out")
				}
			}
		})

		synctest.Wait()
		a.Lose(2)
		synctest.Wait()

		want := map[string]thing{"k1": makeThing(1, 1), "k3": makeThing(3, 3), "k4": makeThing(4, 4)}
		if !maps.Equal(view.Have, want) {
			t.Errorf("has %v, want %v", view.Have, want)
		}

		cancel()
		wg.Wait()
	})
}

// A policy is written before its pod. Two watches are not ordered, so the pod may arrive first. A consumer that waits
// until the rules have reached the pod's revision never sees the pod without its policy.
func TestWaitRevision(t *testing.T) {
	n := scale.N(2000)
	store := new(watchtest.Store)
	policies, pods := watchtest.NewSource(store, makeThing), watchtest.NewSource(store, makeThing)
	policies.Sync()
	pods.Sync()
	var mu sync.Mutex
	rules := map[string]bool{}
	var reached watch.Revision

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = cp.Follow(ctx, func(rev uint64) error { reached.Set(rev); return nil },
			cp.In(policies.Watch, func(v thing) error {
				if v.n%16 == 0 {
					runtime.Gosched() // a slow consumer
				}
				mu.Lock()
				defer mu.Unlock()
				rules[v.name] = true
				return nil
			}, nil))
	})

	early := 0
	wg.Go(func() {
		seen := 0
		for ev, err := range pods.Watch(ctx) {
			if err != nil {
				return
			}
			if ev.Op != cp.Put {
				continue
			}

			if err := reached.Wait(ctx, ev.Revision); err != nil {
				t.Errorf("waiting for revision %d: %v", ev.Revision, err)
				return
			}

			mu.Lock()
			if !rules[ev.Value.name] {
				early++
			}
			mu.Unlock()

			seen++
			if seen == n {
				cancel()
			}
		}
	})

	for i := range n {
		policies.Set(i, i)
		pods.Set(i, i)
		policies.Sync() // Progress: the write changed no policy
		pods.Sync()
	}

	wg.Wait()
	if early > 0 {
		t.Errorf("%d of %d pods came before their policy", early, n)
	}
}

// Merge and Join against a model, with Resets.
func TestMergeAndJoinAgainstModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for seed := range scale.Seeds(t, 200) {
			rnd := rand.New(rand.NewPCG(seed, 8))
			store := new(watchtest.Store)
			as, bs := watchtest.NewSource(store, makeThing), watchtest.NewSource(store, makeThing)
			name := func(a thing) string { return watchtest.Key(a.n % 5) }

			join := func(a thing, b *thing) (string, bool) {
				if b == nil {
					return fmt.Sprint(a.n), a.n%3 > 0 // some are filtered out while they have no B
				}
				return fmt.Sprint(a.n, " ", b.n), b.n%4 > 0 // others are filtered out by their B
			}

			other := watchtest.NewSource(store, func(i, n int) thing { return makeThing(i, n) })
			far := cp.Watch[thing](withFarPrefix(other.Watch))
			var joined, merged = watchtest.NewView[string](), watchtest.NewView[thing]()
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() { followView(t, ctx, cp.Join(as.Watch, bs.Watch, name, join), joined) })
			wg.Go(func() { followView(t, ctx, cp.Merge(as.Watch, far), merged) })
			am, bm, om := map[int]int{}, map[int]int{}, map[int]int{}

			sources, models := []*watchtest.Source[thing]{as, bs, other}, []map[int]int{am, bm, om}
			for n := 1; n <= 100; n++ {
				i, k := rnd.IntN(3), rnd.IntN(8)
				switch rnd.IntN(8) {
				case 0, 1:
					delete(models[i], k)
					sources[i].Delete(k)
				case 2:
					sources[i].Reset()
				case 3:
					delete(models[i], k)
					sources[i].Lose(k)
				case 4:
					sources[i].Sync()
				default:
					models[i][k] = n
					sources[i].Set(k, n)
				}

				if rnd.IntN(4) == 0 {
					synctest.Wait()
				}
			}

			for _, s := range sources {
				s.Sync()
			}

			synctest.Wait()
			wantJoined, wantMerged := map[string]string{}, map[string]thing{}
			for k, n := range am {
				wantMerged[watchtest.Key(k)] = makeThing(k, n)
				var b *thing
				if bn, ok := bm[n%5]; ok {
					b = &thing{n: bn}
				}
				if u, ok := join(makeThing(k, n), b); ok {
					wantJoined[watchtest.Key(k)] = u
				}
			}

			for k, n := range om {
				wantMerged["far/"+watchtest.Key(k)] = makeThing(k, n)
			}

			if !joined.Synced || !maps.Equal(joined.Have, wantJoined) {
				t.Errorf("seed %d: joined %v\nwant %v", seed, joined.Have, wantJoined)
			}
			if !merged.Synced || !maps.Equal(merged.Have, wantMerged) {
				t.Errorf("seed %d: merged %v\nwant %v", seed, merged.Have, wantMerged)
			}
			if joined.Revision != merged.Revision {
				t.Errorf("seed %d: joined reached %d, merged %d", seed, joined.Revision, merged.Revision)
			}

			cancel()
			wg.Wait()
		}
	})
}

func followView[T any](t *testing.T, ctx context.Context, w cp.Watch[T], view *watchtest.View[T]) {
	for ev, err := range w(ctx) {
		if err != nil {
			return
		}
		if ev.Op == cp.Reset {
			t.Error("a Reset came out")
		}
		view.Take(ev)
	}
}
