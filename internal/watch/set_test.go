package watch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// eventRecorder records the events of a watch as text.
type eventRecorder struct {
	mu  sync.Mutex
	log []string
	end error
}

func (r *eventRecorder) run(ctx context.Context, s *Set[int]) {
	for ev, err := range s.Watch(ctx) {
		r.mu.Lock()
		if err != nil {
			r.end = err
		} else {
			r.log = append(r.log, formatEvent(ev))
		}
		r.mu.Unlock()
	}
}

func formatEvent(ev cp.Event[int]) string {
	switch ev.Op {
	case cp.Put:
		return fmt.Sprintf("%s=%d@%d", ev.Key, ev.Value, ev.Revision)
	case cp.Delete:
		return fmt.Sprintf("-%s@%d", ev.Key, ev.Revision)
	case cp.Synced:
		return fmt.Sprintf("synced@%d", ev.Revision)
	case cp.Progress:
		return fmt.Sprintf("progress@%d", ev.Revision)
	}

	return fmt.Sprint("op ", ev.Op)
}

func (r *eventRecorder) drain() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := strings.Join(r.log, " ")
	r.log = nil
	return l
}

func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var s Set[int]

		var r eventRecorder
		expect := func(want string) {
			t.Helper()
			synctest.Wait()
			if got := r.drain(); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}

		s.Put("a", 1, 1)
		s.Put("b", 1, 2)
		s.Put("a", 2, 3)
		go r.run(ctx, &s)
		expect("b=1@2 a=2@3") // in order of last change, Synced held back
		s.Put("c", 1, 4)
		expect("c=1@4")
		s.Sync(4)
		expect("synced@4")
		s.Sync(4)
		s.Sync(3)
		expect("")
		s.Sync(5)
		expect("progress@5")
		s.Delete("x", 6)
		expect("")
		s.Delete("b", 6)
		s.Delete("b", 7)
		expect("-b@6")
		s.Put("a", 2, 7)
		expect("a=2@7") // an equal value is a change
		if rev, ok := s.Synced(); rev != 5 || !ok {
			t.Errorf("Synced() = %d, %v", rev, ok)
		}

		if s.Len() != 2 {
			t.Errorf("Len() = %d", s.Len())
		}

		if v, ok := s.Get("a"); v != 2 || !ok {
			t.Errorf("Get(a) = %d, %v", v, ok)
		}
		if _, ok := s.Get("b"); ok {
			t.Error("b is still there")
		}

		cancel()
		expect("")
		if !errors.Is(r.end, context.Canceled) {
			t.Errorf("ended with %v", r.end)
		}
	})
}

// A slow watcher sees the latest value of each key once, and no keys that were both created and deleted in between.
func TestSlowWatcher(t *testing.T) {
	var s Set[int]
	s.Put("old", 1, 0)
	s.Put("gone", 1, 0)
	s.Sync(0)

	var got []string
	for ev, err := range s.Watch(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}

		got = append(got, formatEvent(ev))
		switch len(got) {
		case 3: // Synced; the changes below precede the next read
			for i := range 1000 {
				s.Put("busy", i, uint64(i))
				s.Put("fleeting", i, 0)
			}
			s.Delete("fleeting", 0)
			s.Delete("gone", 0)
			s.Put("last", 1, 0)
		case 6:
			goto done
		}
	}

done:
	if got, want := strings.Join(got, " "), "old=1@0 gone=1@0 synced@0 busy=999@999 -gone@0 last=1@0"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}

	if s.watchers != 0 || s.tombstones != 0 || len(s.keys) != 3 {
		t.Errorf("%d watchers, %d deleted keys, %d keys kept after break", s.watchers, s.tombstones, len(s.keys))
	}
}

// Keys that change while the snapshot is being read are still part of it: Synced comes after them.
func TestSnapshotIsWholeUnderChange(t *testing.T) {
	var s Set[int]
	const n = 5 * batchSize
	for i := range n {
		s.Put(fmt.Sprint(i), 0, 0)
	}

	s.Sync(1)
	seen := map[string]bool{}
	i := 0
	for ev, err := range s.Watch(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		if ev.Op == cp.Synced {
			break
		}

		seen[ev.Key] = true
		s.Put(fmt.Sprint(n-1-i%n), i, 0) // the writer always keeps pace with the reader
		i++
		if i > 10*n {
			t.Fatal("no Synced")
		}
	}

	if len(seen) != n {
		t.Errorf("%d of %d keys before Synced", len(seen), n)
	}
}

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set[int]
		boom := errors.New("boom")

		rs := make([]eventRecorder, 3)
		var wg sync.WaitGroup
		for i := range 2 {
			wg.Go(func() { rs[i].run(t.Context(), &s) })
		}

		synctest.Wait()
		s.Close(boom)
		s.Close(nil)
		rs[2].run(t.Context(), &s)
		wg.Wait()

		for i := range rs {
			if !errors.Is(rs[i].end, boom) {
				t.Errorf("watch %d ended with %v", i, rs[i].end)
			}
		}

		var other Set[int]
		other.Close(nil)
		for _, err := range other.Watch(t.Context()) {
			if !errors.Is(err, cp.ErrClosed) {
				t.Errorf("ended with %v", err)
			}
		}
	})
}

// No event is delivered after Close, even if the watcher had already fetched it.
func TestCloseInTheMiddle(t *testing.T) {
	var s Set[int]
	for i := range 10 {
		s.Put(fmt.Sprint(i), i, 0)
	}

	s.Sync(0)
	events, end := 0, error(nil)
	for _, err := range s.Watch(t.Context()) {
		end = err
		if err == nil {
			events++
			s.Close(nil)
		}
	}

	if events != 1 || !errors.Is(end, cp.ErrClosed) {
		t.Errorf("%d events, then %v", events, end)
	}
}

// Several writers make random changes while slow watchers start and stop. Each remaining watcher converges to the set's
// contents, and tombstones are dropped once all watchers have seen them.
func TestAgainstMap(t *testing.T) {
	for seed := range scale.Seeds(t, 30) {
		var s Set[int]
		ctx, cancel := context.WithCancel(t.Context())

		var writers, readers sync.WaitGroup
		for w := range uint64(3) {
			writers.Go(func() {
				rnd := rand.New(rand.NewPCG(seed, w))
				for i := range 2000 {
					key := fmt.Sprint(rnd.IntN(600))
					if rnd.IntN(3) == 0 {
						s.Delete(key, 0)
					} else {
						s.Put(key, i, 0)
					}
				}
			})
		}

		const last = 1 << 40
		have := make([]map[string]int, 4)
		for r := range have {
			readers.Go(func() {
				rnd := rand.New(rand.NewPCG(seed, 100+uint64(r)))
				m := map[string]int{}
				n := 0
				for ev, err := range s.Watch(ctx) {
					if err != nil {
						t.Error(err)
						return
					}

					switch ev.Op {
					case cp.Put:
						m[ev.Key] = ev.Value
					case cp.Delete:
						delete(m, ev.Key)
					case cp.Synced, cp.Progress:
						if ev.Revision == last {
							have[r] = m
							return
						}
					}

					n++
					if r == 0 && rnd.IntN(500) == 0 {
						return // stops watching early
					}
				}
			})
		}

		for i := range uint64(10) {
			s.Sync(i)
		}

		writers.Wait()
		s.Sync(last)
		readers.Wait()
		cancel()

		want := map[string]int{}
		for ev := range s.Watch(t.Context()) {
			if ev.Op == cp.Synced {
				break
			}
			want[ev.Key] = ev.Value
		}

		for r, m := range have {
			if m != nil && !maps.Equal(m, want) {
				t.Fatalf("seed %d: reader %d has %d keys, want %d", seed, r, len(m), len(want))
			}
		}

		if s.tombstones != 0 || s.watchers != 0 || s.Len() != len(s.keys) || len(s.keys) != len(want) {
			t.Fatalf("seed %d: %d deleted keys kept, %d watchers, %d keys of %d",
				seed, s.tombstones, s.watchers, len(s.keys), len(want))
		}
	}
}

// The order of keys is the order of their last change.
func TestListInOrder(t *testing.T) {
	var s Set[int]
	rnd := rand.New(rand.NewPCG(1, 2))
	var order []string
	for range 1000 {
		k := fmt.Sprint(rnd.IntN(50))
		if i := slices.Index(order, k); i >= 0 {
			order = slices.Delete(order, i, i+1)
		}

		if rnd.IntN(4) == 0 {
			s.Delete(k, 0)
		} else {
			order = append(order, k)
			s.Put(k, 0, 0)
		}
	}

	s.Sync(0)
	var got []string
	for ev := range s.Watch(t.Context()) {
		if ev.Op == cp.Synced {
			break
		}
		got = append(got, ev.Key)
	}

	if !slices.Equal(got, order) {
		t.Errorf("got  %v\nwant %v", got, order)
	}
}

func BenchmarkPut(b *testing.B) {
	for _, watchers := range []int{0, 1, 10} {
		b.Run(fmt.Sprint(watchers), func(b *testing.B) {
			var s Set[int]
			keys := make([]string, 1000)
			for i := range keys {
				keys[i] = fmt.Sprint(i)
			}

			ctx, cancel := context.WithCancel(b.Context())
			var wg sync.WaitGroup
			for range watchers {
				wg.Go(func() {
					for range s.Watch(ctx) {
					}
				})
			}

			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				s.Put(keys[i%len(keys)], i, uint64(i))
			}

			cancel()
			wg.Wait()
		})
	}
}
