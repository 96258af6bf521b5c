package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func formatBatch(b raftstore.Batch) string {
	var out []string
	for _, c := range b.Changes {
		s := fmt.Sprint(c.KV.Key, "=", string(c.KV.Value))
		if c.Op == clusterparts.Delete {
			s = c.KV.Key + " gone"
		}
		if c.Prev != nil {
			s += " was " + string(c.Prev.Value)
		}
		out = append(out, s)
	}

	return fmt.Sprint(b.Revision, " ", strings.Join(out, ", "))
}

// collectHistory returns the non-empty batches up to revision to, and the error that ended them.
func collectHistory(
	ctx context.Context,
	s *raftstore.Store,
	r raftstore.Range,
	from, to raftstore.Revision,
	opts ...raftstore.WatchOption,
) (out []string, err error) {
	for b, err := range s.History(ctx, r, from, opts...) {
		if err != nil {
			return out, err
		}
		if len(b.Changes) > 0 {
			out = append(out, formatBatch(b))
		}
		if b.Revision >= to {
			break
		}
	}

	return out, nil
}

func TestHistory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		s := c.Any()
		mustPut(t, ctx, s, "a", "1")
		mustPut(t, ctx, s, "b", "1")
		mustPut(t, ctx, s, "a", "2")
		if _, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
			{Kind: raftstore.PutKey, Key: "c", Value: []byte("1")},
			{Kind: raftstore.DeleteKey, Key: "b"},
			{Kind: raftstore.PutKey, Key: "a", Value: []byte("3")},
		}}); err != nil {
			t.Fatal(err)
		}

		if _, err := s.Delete(ctx, "a"); err != nil {
			t.Fatal(err)
		}

		last := mustPut(t, ctx, s, "a", "4")
		all := raftstore.Range{}
		check := func(
			what string, r raftstore.Range, from raftstore.Revision, want string, opts ...raftstore.WatchOption,
		) {
			t.Helper()
			got, err := collectHistory(ctx, s, r, from, last, opts...)
			if w := strings.Split(want, "; "); err != nil || strings.Join(got, "; ") != strings.Join(w, "; ") {
				t.Errorf("%s: %v\n got %s\nwant %s", what, err, strings.Join(got, "; "), want)
			}
		}

		check("all", all, 1, "2 a=1; 3 b=1; 4 a=2; 5 a=3, b gone, c=1; 6 a gone; 7 a=4")
		check("later", all, 5, "5 a=3, b gone, c=1; 6 a gone; 7 a=4")
		check("previous values", all, 4, "4 a=2 was 1; 5 a=3 was 2, b gone was 1, c=1; 6 a gone was 3; 7 a=4",
			raftstore.Prev())
		check("a key", raftstore.Range{From: "b", To: "b\x00"}, 1, "3 b=1; 5 b gone")
		check("no puts", all, 1, "5 b gone; 6 a gone", raftstore.NoPuts())
		check("no deletes", all, 4, "4 a=2; 5 a=3, c=1; 7 a=4", raftstore.NoDeletes())
		check("neither", all, 1, "", raftstore.NoDeletes(), raftstore.NoPuts())
		check("keys only", raftstore.Range{KeysOnly: true}, 5, "5 a= was , b gone was , c=; 6 a gone was ; 7 a=",
			raftstore.Prev())

		// All changes of the oldest readable revision are reported, including deletions, but without previous values.
		if err := s.Compact(ctx, 5); err != nil {
			t.Fatal(err)
		}

		check("from the oldest", all, 5, "5 a=3, b gone, c=1; 6 a gone was 3; 7 a=4", raftstore.Prev())
		ce := (*raftstore.CompactedError)(nil)
		if got, err := collectHistory(ctx, s, all, 4, last); !errors.As(err, &ce) || ce.Oldest != 5 || len(got) > 0 {
			t.Errorf("compacted: %v, %v", got, err)
		}

		// The same holds if another watcher lets the hub know that the range has not changed.
		idle, leave := context.WithCancel(ctx)
		go func() {
			for range s.History(idle, raftstore.Range{Prefix: "idle"}, last) {
			}
		}()

		synctest.Wait()
		if err := s.Compact(ctx, mustPut(t, ctx, s, "b", "x")); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		if _, err := collectHistory(ctx, s, raftstore.Range{Prefix: "idle"}, last, last); !errors.As(err, &ce) {
			t.Errorf("compacted, with nothing lost: %v", err)
		}

		leave()

		for _, bad := range []iter.Seq2[raftstore.Batch, error]{
			s.History(ctx, all, 0), s.History(ctx, all, 1, raftstore.Local()),
			s.History(ctx, raftstore.Range{Limit: 1}, 1), s.History(ctx, raftstore.Range{Reverse: true}, 1),
			s.History(ctx, raftstore.Range{Prefix: "a", From: "b"}, 1),
		} {
			for b, err := range bad {
				if fe := (*clusterparts.FieldError)(nil); !errors.As(err, &fe) {
					t.Errorf("%v, %v", b, err)
				}
			}
		}

		for _, err := range s.Watch(ctx, all, raftstore.Prev()) {
			if fe := (*clusterparts.FieldError)(nil); !errors.As(err, &fe) {
				t.Error(err)
			}
		}
	})
}

// A history that starts at a future revision waits for it, and skips earlier changes.
func TestHistoryOfTheFuture(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Follower()
		now := s.Revision()
		ask := make(chan struct{}, 1)
		got := make(chan raftstore.Batch, 100)

		run, stop := context.WithCancel(ctx)
		done := make(chan error, 1)
		go func() {
			for b, err := range s.History(run, raftstore.Range{}, now+3, raftstore.ProgressOn(ask)) {
				if err != nil {
					done <- err
					return
				}
				got <- b
			}
		}()

		ask <- struct{}{}
		if b := <-got; b.Revision != now || b.Changes != nil {
			t.Errorf("asked at %d: %+v", now, b)
		}

		for i := range 5 {
			mustPut(t, ctx, c.Leader(), "k", strconv.Itoa(i))
			time.Sleep(time.Second)
		}

		for i := range 3 {
			b := <-got
			for b.Changes == nil {
				b = <-got
			}
			if want := fmt.Sprint(now+3+uint64(i), " k=", i+2); formatBatch(b) != want {
				t.Errorf("%q, want %q", formatBatch(b), want)
			}
		}

		stop()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}

		closed := make(chan error, 1)
		go func() {
			for _, err := range s.History(ctx, raftstore.Range{}, now+100) {
				closed <- err
			}
		}()

		synctest.Wait()
		_ = s.Close()
		if err := <-closed; !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("on a store that was closed: %v", err)
		}
	})
}

// A progress request is answered immediately, with the node's revision.
func TestProgressOn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1).Any()
		asks := []chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)}
		said := []chan raftstore.Revision{make(chan raftstore.Revision, 1000), make(chan raftstore.Revision, 1000)}
		run, stop := context.WithCancel(ctx)
		defer stop()

		var wg sync.WaitGroup
		wg.Go(func() {
			for ev, err := range s.Watch(run, raftstore.Range{Prefix: "mine"}, raftstore.ProgressOn(asks[0])) {
				if err == nil && ev.Op == clusterparts.Progress {
					said[0] <- ev.Revision
				}
			}
		})

		wg.Go(func() {
			for b, err := range s.History(run, raftstore.Range{Prefix: "mine"}, 1, raftstore.ProgressOn(asks[1])) {
				if err == nil {
					said[1] <- b.Revision
				}
			}
		})

		hear := func(k int, rev raftstore.Revision) {
			t.Helper()
			for {
				select {
				case r := <-said[k]:
					if r >= rev {
						return
					}
				case <-time.After(10 * time.Second):
					t.Fatalf("nothing is heard of %d", rev)
				}
			}
		}

		time.Sleep(time.Second)
		for i := range 50 {
			rev := mustPut(t, ctx, s, []string{"other", "mine"}[i%5/4], "v")
			before := time.Now()
			for k := range asks {
				asks[k] <- struct{}{}
				hear(k, rev)
			}
			if took := time.Since(before); took > 0 { // in virtual time: no timer was involved
				t.Errorf("the answer took %v", took)
			}
		}

		// Progress also arrives without a request.
		rev := mustPut(t, ctx, s, "other", "v")
		for k := range said {
			hear(k, rev)
		}

		close(asks[0]) // asks no more
		close(asks[1])
		mustPut(t, ctx, s, "mine", "v")
		time.Sleep(time.Second)
		stop()
		wg.Wait()
	})
}

// A history that falls behind compaction fails instead of skipping revisions.
func TestHistoryOvertaken(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.HistoryBytes = 64 << 10 // the node keeps no more for slow watchers either
		})).Any()
		mustPut(t, ctx, s, "k", "0")
		held, resume := make(chan struct{}), make(chan struct{})
		type end struct {
			last raftstore.Revision
			err  error
		}

		ends := make(chan end, 2)
		follow := func(r raftstore.Range, from raftstore.Revision) {
			var e end
			for b, err := range s.History(ctx, r, from) {
				e.err = err
				if err != nil {
					break
				}

				e.last = b.Revision
				if len(b.Changes) > 0 && string(b.Changes[0].KV.Value) == "0" {
					held <- struct{}{}
					<-resume
				}

				if len(b.Changes) > 0 && string(b.Changes[0].KV.Value) == "last" {
					break
				}
			}

			ends <- e
		}

		go follow(raftstore.Range{}, 1)
		<-held

		var rev raftstore.Revision
		for i := range 1000 {
			rev = mustPut(t, ctx, s, "k", strconv.Itoa(i+1))
		}

		if err := s.Compact(ctx, rev-1); err != nil {
			t.Fatal(err)
		}

		synctest.Wait() // the watches learn of a compaction after its caller
		close(resume)
		e := <-ends
		if ce := (*raftstore.CompactedError)(nil); !errors.As(e.err, &ce) || ce.Oldest != rev-1 || e.last != 2 {
			t.Errorf("ends at %d with %v", e.last, e.err)
		}
		if n := s.Stats().Relists; n != 1 {
			t.Errorf("Relists is %d", n)
		}

		// A history of unchanged keys has missed nothing.
		mustPut(t, ctx, s, "quiet", "0")
		resume = make(chan struct{})
		go follow(raftstore.Range{Prefix: "quiet"}, s.Revision())
		<-held

		for range 1000 {
			rev = mustPut(t, ctx, s, "k", "v")
		}

		if err := s.Compact(ctx, rev); err != nil {
			t.Fatal(err)
		}

		rev = mustPut(t, ctx, s, "quiet", "last")
		close(resume)
		if e := <-ends; e.err != nil || e.last != rev {
			t.Errorf("ends at %d with %v, want %d", e.last, e.err, rev)
		}
	})
}

// Under elections, partitions, crashes, snapshots and compaction, the histories of all nodes agree, and have no gaps
// except where they report a CompactedError.
func TestHistoryComplete(t *testing.T) {
	var resumed, compacted int
	for seed := range seeds(t, 5) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				rng := rand.New(rand.NewSource(int64(seed)))
				c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
				for _, s := range c.Stores() {
					raftstore.SnapshotEvery(s, 32<<10)
				}

				run, stop := context.WithCancel(ctx)
				var mu sync.Mutex
				all := map[raftstore.Revision]string{}

				var wg sync.WaitGroup
				last := make([]raftstore.Revision, 3)
				for i, name := range c.Names() {
					wg.Go(func() {
						at, have := raftstore.Revision(1), map[string]string{}
						for run.Err() == nil {
							s := c.Node(name)
							if s == nil {
								time.Sleep(10 * time.Millisecond)
								continue
							}

							for b, err := range s.History(run, raftstore.Range{}, at+1, raftstore.Prev()) {
								ce := (*raftstore.CompactedError)(nil)
								if errors.As(err, &ce) {
									at, have = ce.Oldest-1, nil // nothing to compare with
									mu.Lock()
									compacted++
									mu.Unlock()
									break
								}

								if err != nil {
									mu.Lock()
									resumed++
									mu.Unlock()
									break
								}

								if b.Changes == nil {
									if b.Revision > at {
										t.Errorf("%s: progress says %d after %d: every revision changes something here",
											name, b.Revision, at)
									}
									continue
								}

								if b.Revision != at+1 {
									t.Errorf("%s: %d after %d", name, b.Revision, at)
								}

								at = b.Revision
								words := ""
								for _, ch := range b.Changes {
									was, known := have[ch.KV.Key]
									if known && ch.Prev == nil && b.Revision <= s.Stats().Oldest {
										known = false // the state before the oldest revision is compacted
									}
									if have != nil && (known != (ch.Prev != nil) ||
										known && was != string(ch.Prev.Value)) {
										t.Errorf("%s: %s was %q: %s", name, ch.KV.Key, was, formatBatch(b))
									}

									if have != nil && ch.Op == clusterparts.Put {
										have[ch.KV.Key] = string(ch.KV.Value)
									} else {
										delete(have, ch.KV.Key)
									}

									words += fmt.Sprint(ch.Op, ch.KV.Key, string(ch.KV.Value), ch.KV.Create, ch.KV.Mod,
										ch.KV.Version, ";")
								}

								mu.Lock()
								if other, ok := all[at]; ok && other != words {
									t.Errorf("%s tells of %d %q, another one %q", name, at, words, other)
								}

								all[at] = words
								last[i] = at
								mu.Unlock()
							}
						}
					})
				}

				deadline := time.Now().Add(fullOrQuick(20*time.Second, scale.ForRace(6*time.Second, 2*time.Second)))
				writers := make(chan struct{})
				go func() {
					defer close(writers)
					for i := 0; time.Now().Before(deadline); i++ {
						op, cancel := context.WithTimeout(ctx, 2*time.Second)
						s := c.Any()

						key := fmt.Sprint("k", rng.Intn(8))
						value := []byte(strconv.Itoa(i) + strings.Repeat("x", rng.Intn(100)))
						switch rng.Intn(40) {
						case 0, 1, 2, 3:
							_, _ = s.Delete(op, key)
						case 4:
							_, _, _ = s.DeleteRange(op, raftstore.Range{Prefix: "k"})
						case 5:
							_ = s.Compact(op, s.Revision()-uint64(rng.Intn(3)))
						case 6, 7, 8:
							_, _ = s.Txn(op, raftstore.Txn{Then: []raftstore.Op{
								{Kind: raftstore.PutKey, Key: "x", Value: value},
								{Kind: raftstore.PutKey, Key: "a" + key, Value: value},
							}})
						default:
							_, _ = s.Put(op, key, value)
						}

						cancel()
						time.Sleep(5 * time.Millisecond)
					}
				}()

				frng := rand.New(rand.NewSource(int64(seed) + 1000))
				for time.Now().Before(deadline) {
					names := c.Names()
					a := names[frng.Intn(3)]
					rest := make([]string, 0, 2)
					for _, n := range names {
						if n != a {
							rest = append(rest, n)
						}
					}

					down := false
					switch frng.Intn(4) {
					case 0:
						c.Partition([]string{a}, rest)
					case 1:
						c.Pause(a)
					case 2:
						c.Cut(a, rest[0])
					case 3:
						c.Kill(a)
						down = true
					}

					time.Sleep(time.Duration(frng.Intn(2500)) * time.Millisecond)
					if down {
						c.Restart(a)
						raftstore.SnapshotEvery(c.Node(a), 32<<10)
					}

					c.Resume(a)
					c.Heal()
					time.Sleep(time.Duration(frng.Intn(1000)) * time.Millisecond)
				}

				<-writers
				end := mustPut(t, ctx, c.Any(), "k-last", "x")
				c.Until("all histories have come to the end", func() bool {
					mu.Lock()
					defer mu.Unlock()
					return last[0] >= end && last[1] >= end && last[2] >= end
				})

				stop()
				wg.Wait()
				t.Logf("%d revisions, %d told", end, len(all))
				if len(all) < int(end)/2 {
					t.Error("most revisions were told by nobody: the test tests little")
				}
			})
		})
	}

	if (resumed == 0 || compacted == 0) && fullScale() {
		t.Errorf("%d resumed, %d compacted: the test tests little", resumed, compacted)
	}
}

// Thousands of watchers follow one prefix each; one is stuck and some leave. Each gets its own events and progress, and
// those that left are freed.
func TestManyWatchers(t *testing.T) {
	n := min(scale.N(10_000), 10_000)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()

		s := raftstoretest.New(t, 1).Any()
		prefix := func(i int) string { return fmt.Sprintf("p%05d/", i) }
		var wg sync.WaitGroup
		var mu sync.Mutex
		got := make([]map[string]string, n)
		reached := make([]raftstore.Revision, n)

		started := make(chan struct{}, n)
		stuck := make(chan struct{})
		for i := range n {
			wg.Go(func() {
				have := map[string]string{}
				for ev, err := range s.Watch(ctx, raftstore.Range{Prefix: prefix(i)}) {
					if err != nil {
						if !errors.Is(err, context.Canceled) {
							t.Error(err)
						}
						break
					}

					switch ev.Op {
					case clusterparts.Put:
						have[ev.Key] = string(ev.Value.Value)
						if i == 0 {
							<-stuck
						}
						if i%10 == 9 {
							return // leaves
						}
					case clusterparts.Synced:
						started <- struct{}{}
					case clusterparts.Progress:
						mu.Lock()
						reached[i], got[i] = ev.Revision, have // read once nothing changes any more
						mu.Unlock()
					case clusterparts.Delete, clusterparts.Reset:
						t.Error(ev)
					}
				}
			})
		}

		for range n {
			<-started
		}

		if w := s.Stats().Watchers; w != n {
			t.Errorf("%d watchers", w)
		}

		rng := rand.New(rand.NewSource(1))
		want := make([]map[string]string, n)
		var ops []raftstore.Op // batched for speed
		mustPut(t, ctx, s, prefix(0)+"stuck", "x")

		for i := range 2 * n {
			k := i
			if i >= n {
				k = 1 + rng.Intn(n-1)
			}

			key, value := prefix(k)+strconv.Itoa(i%50), strconv.Itoa(i) // no key twice in 50
			if want[k] == nil {
				want[k] = map[string]string{}
			}

			want[k][key] = value
			ops = append(ops, raftstore.Op{Kind: raftstore.PutKey, Key: key, Value: []byte(value)})
			if i%50 == 49 || i == 2*n-1 {
				if _, err := s.Txn(ctx, raftstore.Txn{Then: ops}); err != nil {
					t.Fatal(err)
				}
				ops = nil
			}
		}

		rev := mustPut(t, ctx, s, "elsewhere", "x")
		time.Sleep(2 * time.Second) // rounds of 0.5 s
		mu.Lock()

		for i := range n {
			if i == 0 || i%10 == 9 {
				continue
			}
			if reached[i] != rev || !maps.Equal(got[i], want[i]) {
				t.Errorf("watcher %d has %v at %d, want %v at %d", i, got[i], reached[i], want[i], rev)
				break
			}
		}
		mu.Unlock()

		if w := s.Stats().Watchers; w != n-n/10 {
			t.Errorf("%d watchers are left, want %d", w, n-n/10)
		}

		close(stuck)
		cancel()
		wg.Wait()
		if w := s.Stats().Watchers; w != 0 {
			t.Errorf("%d watchers are left", w)
		}
	})
}
