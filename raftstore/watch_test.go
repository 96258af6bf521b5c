package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func intValue(kv raftstore.KV) int { n, _ := strconv.Atoi(string(kv.Value)); return n }

func TestWatchConforms(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		if nodes > 1 && !fullScale() {
			continue // it is thousands of writes
		}

		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			watchtest.ProducerVirtual(t, func(t *testing.T) watchtest.Producing[raftstore.KV] {
				c := raftstoretest.New(t, nodes)
				s := c.Stores()[nodes-1]
				if nodes > 1 {
					s = c.Follower()
				}

				ctx := context.Background()
				check := func(err error) {
					if err != nil {
						t.Error(err)
					}
				}

				return watchtest.Producing[raftstore.KV]{
					Watch: func(ctx context.Context) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
						return s.Watch(ctx, raftstore.Range{Prefix: "k"})
					},
					N: intValue,
					Set: func(i, n int) {
						_, err := s.Put(ctx, watchtest.Key(i), []byte(strconv.Itoa(n)))
						check(err)
						if n%10 == 0 {
							_, err = s.Put(ctx, "other", nil)
							check(err)
						}
					},
					Delete: func(i int) { _, err := s.Delete(ctx, watchtest.Key(i)); check(err) },
					Close:  func() { check(s.Close()) },
				}
			})
		})
	}
}

// watchMirror rebuilds the state from a watch's events.
type watchMirror struct {
	have          map[string]string
	snap          map[string]string // a snapshot that is coming in
	rev           raftstore.Revision
	resets, syncs int
	err           error
}

func (c *watchMirror) applyEvent(ev clusterparts.Event[raftstore.KV]) {
	m := &c.have
	if c.snap != nil {
		m = &c.snap
	}

	switch ev.Op {
	case clusterparts.Put:
		(*m)[ev.Key] = string(ev.Value.Value)
	case clusterparts.Delete:
		delete(*m, ev.Key)
	case clusterparts.Reset:
		c.resets++
		c.snap = map[string]string{}
	case clusterparts.Synced:
		c.have, c.snap, c.rev = c.snap, nil, ev.Revision
		c.syncs++
	case clusterparts.Progress:
		c.rev = ev.Revision
	}
}

// A watcher that misses a deletion gets Reset and a complete snapshot, and does not block writers.
func TestWatchOvertaken(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.HistoryBytes = 64 << 10
		}))
		s := c.Any()
		mustPut(t, ctx, s, "k", "0")
		mustPut(t, ctx, s, "gone", "0")
		got := &watchMirror{snap: map[string]string{}}
		run, stop := context.WithCancel(ctx)

		held, resume := make(chan struct{}), make(chan struct{})
		done := make(chan struct{})
		go func() {
			defer close(done)
			for ev, err := range s.Watch(run, raftstore.Range{}) {
				if err != nil {
					got.err = err
					return
				}
				got.applyEvent(ev)
				if ev.Op == clusterparts.Put && string(ev.Value.Value) == "1" {
					close(held)
					<-resume
				}
			}
		}()

		time.Sleep(time.Second)
		mustPut(t, ctx, s, "k", "1")
		<-held
		_, _ = s.Delete(ctx, "gone")
		mustPut(t, ctx, s, "k", string(make([]byte, 64<<10))) // more than the node keeps for slow watchers

		rev := mustPut(t, ctx, s, "k", "2")
		if err := s.Compact(ctx, rev); err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, s, "k2", "3")
		time.Sleep(time.Second) // the node drops what it has kept, after the writes have returned
		close(resume)
		time.Sleep(time.Second)
		stop()
		<-done
		if got.resets != 1 || got.syncs != 2 || len(got.have) != 2 || got.have["k"] != "2" || got.have["k2"] != "3" {
			t.Errorf("%+v", got)
		}

		if !errors.Is(got.err, context.Canceled) {
			t.Error(got.err)
		}
	})
}

// Watchers on all nodes converge on the store's state despite leader loss, partitions, restarts of other nodes and
// snapshots. At every Progress, each has exactly the state of that revision.
func TestWatchComplete(t *testing.T) {
	for seed := range seeds(t, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				rng := rand.New(rand.NewSource(int64(seed)))
				c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
				run, stop := context.WithCancel(ctx)
				type watched struct {
					*watchMirror
					s    *raftstore.Store
					at   map[raftstore.Revision]string
					done chan struct{}
				}

				var ws []*watched
				for _, s := range c.Stores() {
					w := &watched{
						&watchMirror{snap: map[string]string{}},
						s,
						map[raftstore.Revision]string{},
						make(chan struct{}),
					}

					ws = append(ws, w)
					go func() {
						defer close(w.done)
						for ev, err := range s.Watch(run, raftstore.Range{Prefix: "k"}) {
							if err != nil {
								w.err = err
								return
							}
							w.applyEvent(ev)
							if ev.Op == clusterparts.Progress || ev.Op == clusterparts.Synced {
								w.at[ev.Revision] = fmt.Sprint(w.have)
							}
						}
					}()
				}

				deadline := time.Now().Add(fullOrQuick(20*time.Second, scale.ForRace(6*time.Second, 2*time.Second)))
				writers := make(chan struct{})
				go func() {
					defer close(writers)
					for i := 0; time.Now().Before(deadline); i++ {
						op, cancel := context.WithTimeout(ctx, 2*time.Second)
						s := c.Any()
						key := fmt.Sprint("k", rng.Intn(8))
						switch rng.Intn(4) {
						case 0:
							_, _ = s.Delete(op, key)
						case 1:
							_, _ = s.Put(op, "x", nil)
						default:
							_, _ = s.Put(op, key, []byte(strconv.Itoa(i)))
						}

						cancel()
						time.Sleep(5 * time.Millisecond)
					}
				}()

				frng := rand.New(rand.NewSource(int64(seed) + 1000))
				for time.Now().Before(deadline) {
					names := c.Names()
					a := names[frng.Intn(3)]
					var rest []string
					for _, n := range names {
						if n != a {
							rest = append(rest, n)
						}
					}

					switch frng.Intn(3) {
					case 0:
						c.Partition([]string{a}, rest)
					case 1:
						c.Pause(a)
					case 2:
						c.Cut(a, rest[0])
					}

					time.Sleep(time.Duration(frng.Intn(2500)) * time.Millisecond)
					c.Resume(a)
					c.Heal()
					time.Sleep(time.Duration(frng.Intn(1000)) * time.Millisecond)
				}

				<-writers
				rev := mustPut(t, ctx, c.Any(), "k-last", "x")
				time.Sleep(3 * time.Second)

				end := map[string]string{}
				for kv, err := range c.Any().Range(ctx, raftstore.Range{Prefix: "k"}) {
					if err != nil {
						t.Fatal(err)
					}
					end[kv.Key] = string(kv.Value)
				}

				stop()
				all := map[raftstore.Revision]string{}
				for i, w := range ws {
					<-w.done
					if fmt.Sprint(w.have) != fmt.Sprint(end) {
						t.Errorf("watcher %d ends with %v, the store with %v", i, w.have, end)
					}
					if w.rev < rev {
						t.Errorf("watcher %d ends at %d, the store at %d", i, w.rev, rev)
					}

					for r, have := range w.at {
						if other, ok := all[r]; ok && other != have {
							t.Errorf("at revision %d watcher %d has %s, another one %s", r, i, have, other)
						}
						all[r] = have
					}
				}

				t.Logf("%d revisions, %d seen", rev, len(all))
				// Each observed state matches the store at its revision.
				s := c.Any()
				n := 0
				for r, have := range all {
					m := map[string]string{}
					for kv, err := range s.Range(ctx, raftstore.Range{Prefix: "k"}, raftstore.AtRevision(r)) {
						if err != nil {
							t.Fatal(err)
						}
						m[kv.Key] = string(kv.Value)
					}

					if fmt.Sprint(m) != have {
						t.Errorf("at revision %d a watcher had %s, the store %v", r, have, m)
					}

					n++
					if n == 300 {
						break
					}
				}
			})
		})
	}
}

// After a restart a node has an old state until it hears from the leader; a watch must not say Synced before.
func TestWatchWaitsForLeader(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v")
		name := c.Follower().Stats().Name
		c.Stop(name)
		mustPut(t, ctx, c.Any(), "k2", "v")
		c.Partition([]string{name})
		c.Restart(name)
		s := c.Node(name)
		synced := make(chan int, 1)

		run, stop := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			keys := 0
			for ev, err := range s.Watch(run, raftstore.Range{}) {
				if err != nil {
					return
				}
				if ev.Op == clusterparts.Put {
					keys++
				}
				if ev.Op == clusterparts.Synced {
					synced <- keys
				}
			}
		}()

		synctest.Sleep(10 * time.Second)
		if len(synced) > 0 {
			t.Errorf("synced without a leader, with %d keys", <-synced)
		}

		c.Heal()
		if n := <-synced; n != 2 {
			t.Errorf("synced with %d keys", n)
		}

		stop()
		<-done
	})
}

// A node that was away for so long that it is sent a snapshot: its watchers get a Reset or the changes, its callers
// never a wrong outcome.
func TestSnapshotInstall(t *testing.T) {
	for seed := range seeds(t, 4) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			for _, s := range c.Stores() {
				raftstore.SnapshotEvery(s, 64<<10)
			}

			f := c.Follower()
			name := f.Stats().Name
			got := &watchMirror{snap: map[string]string{}}

			run, stop := context.WithCancel(ctx)
			done, synced := make(chan struct{}), make(chan struct{})
			go func() {
				defer close(done)
				for ev, err := range f.Watch(run, raftstore.Range{KeysOnly: true}) {
					if err != nil {
						return
					}
					got.applyEvent(ev)
					if ev.Op == clusterparts.Synced && got.syncs == 1 {
						close(synced)
					}
				}
			}()

			<-synced
			mustPut(t, ctx, f, "before", "v")

			var rest []string
			for _, n := range c.Names() {
				if n != name {
					rest = append(rest, n)
				}
			}

			c.Partition([]string{name}, rest)
			pending := make(chan error, 1)
			go func() { _, err := f.Put(ctx, "pending", nil, raftstore.IfAbsent()); pending <- err }()

			lead := c.Leader()
			for i := range scale.ForRace(600, 201) {
				mustPut(t, ctx, lead, fmt.Sprint("k", i%50), string(make([]byte, 2000)))
				if i%100 == 0 {
					time.Sleep(2 * time.Second)
				}
			}

			if _, err := lead.Delete(ctx, "before"); err != nil {
				t.Fatal(err)
			}

			time.Sleep(3 * time.Second)
			if lead.Stats().Snapshots == 0 {
				t.Fatal("no snapshot was taken")
			}

			if seed%2 == 1 { // its history, too, is gone
				if err := lead.Compact(ctx, lead.Revision()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(2 * time.Second)
				for i := range 100 {
					mustPut(t, ctx, lead, fmt.Sprint("k", i%50), string(make([]byte, 2000)))
				}
				time.Sleep(3 * time.Second)
			}

			c.Heal()
			c.Ready()

			err := <-pending
			if err != nil && !errors.Is(err, raftstore.ErrUnknownOutcome) {
				t.Errorf("the write that waited: %v", err)
			}

			_, gerr := f.Get(ctx, "pending")
			if err == nil && gerr != nil {
				t.Errorf("acknowledged, but %v", gerr)
			}

			if n := f.Stats().Restored; n == 0 {
				t.Error("no snapshot was installed")
			}

			time.Sleep(time.Second)
			stop()
			<-done

			n, err := f.Count(ctx, raftstore.Range{})
			if err != nil || len(got.have) != n {
				t.Errorf("the watcher has %d keys, the store %d, %v", len(got.have), n, err)
			}

			if _, ok := got.have["before"]; ok {
				t.Error("the watcher missed a delete")
			}

			if (got.resets > 0) != (seed%2 == 1) {
				t.Errorf("seed %d: %d resets", seed, got.resets)
			}
		})
	}
}
