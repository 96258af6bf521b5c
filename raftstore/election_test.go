package raftstore_test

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
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// observeInBackground collects what an observer on a node sees, until its watch ends.
func observeInBackground(ctx context.Context, s *raftstore.Store, name string) (<-chan raftstore.Leader, <-chan error) {
	seen, ended := make(chan raftstore.Leader, 100), make(chan error, 1)
	go func() {
		var last error
		for l, err := range s.Observe(ctx, name) {
			last = err
			if err == nil {
				seen <- l
			}
		}
		ended <- last
	}()

	return seen, ended
}

func TestObserve(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Follower()
		mustPut(t, ctx, s, "boss/not-a-place", "v")
		run, stop := context.WithCancel(ctx)

		seen, ended := observeInBackground(run, c.Leader(), "boss")
		next := func(token uint64, value string) {
			t.Helper()
			if l := <-seen; l.Token != token || string(l.Value) != value {
				t.Errorf("observed %d %q, want %d %q", l.Token, l.Value, token, value)
			}
		}

		next(0, "") // nobody
		a, err := s.Campaign(ctx, "boss", []byte("a"))
		if err != nil {
			t.Fatal(err)
		}

		next(a.Token(), "a")
		if err := a.Proclaim(ctx, []byte("still a")); err != nil {
			t.Fatal(err)
		}

		next(a.Token(), "still a")
		if a.Err() != nil || a.Since() < a.Token() {
			t.Error(a.Err(), a.Since(), a.Token())
		}

		second := make(chan *raftstore.Held)
		go func() {
			b, err := c.Leader().Campaign(ctx, "boss", []byte("b"))
			if err != nil {
				t.Error(err)
			}
			second <- b
		}()

		time.Sleep(time.Second)
		mustPut(t, ctx, s, "boss/not-a-place", "w") // neither matters
		before := mustPut(t, ctx, s, "mine", "v", raftstore.If(a.Fence()))
		if err := a.Release(ctx); err != nil {
			t.Fatal(err)
		}

		b := <-second
		next(b.Token(), "b")
		if b.Since() <= before || b.Token() >= before {
			t.Errorf("held since %d, though the one before wrote at %d", b.Since(), before)
		}

		if err := a.Proclaim(ctx, nil); !errors.Is(err, raftstore.ErrLost) {
			t.Errorf("one that has released: %v", err)
		}

		// A new observer sees only the current leader.
		for l, err := range s.Observe(ctx, "boss") {
			if err != nil || l.Token != b.Token() || string(l.Value) != "b" {
				t.Error(l, err)
			}
			break
		}

		if err := b.Release(ctx); err != nil {
			t.Fatal(err)
		}

		next(0, "")
		stop()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}

		for _, err := range s.Observe(ctx, "") {
			if !errors.As(err, new(*clusterparts.FieldError)) {
				t.Error(err)
			}
		}
	})
}

// An observer sees increasing tokens, and finally the current leader, despite crashes, partitions and snapshots.
func TestObserveOverFaults(t *testing.T) {
	for seed := range seeds(t, 4) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(seed)))
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			for _, s := range c.Stores() {
				raftstore.SnapshotEvery(s, 1<<10)
			}

			run, stop := context.WithCancel(ctx)
			var wg sync.WaitGroup

			var mu sync.Mutex
			latest := map[string]raftstore.Leader{}
			for _, name := range c.Names() {
				wg.Go(func() {
					for run.Err() == nil {
						s := c.Node(name)
						if s == nil {
							time.Sleep(100 * time.Millisecond)
							continue
						}

						last := raftstore.Leader{}
						for l, err := range s.Observe(run, "boss") {
							if err != nil {
								break
							}
							if l.Token != 0 && l.Token < last.Token {
								t.Errorf("seed %d: token %d after %d", seed, l.Token, last.Token)
							}
							if l.Token != 0 {
								last = l
							}

							mu.Lock()
							latest[name] = l
							mu.Unlock()
						}
					}
				})

				wg.Go(func() {
					r := rand.New(rand.NewSource(int64(seed)))
					for n := 0; run.Err() == nil; n++ {
						s := c.Node(name)
						if s == nil {
							time.Sleep(100 * time.Millisecond)
							continue
						}

						h, err := s.Campaign(run, "boss", []byte(name))
						if err != nil {
							time.Sleep(100 * time.Millisecond)
							continue
						}

						for range r.Intn(20) {
							op, cancel := context.WithTimeout(run, time.Second)
							_ = h.Proclaim(op, fmt.Append(nil, name, n))
							cancel()
							_, _ = s.Put(op, "filler", make([]byte, 200))
							time.Sleep(time.Duration(r.Intn(500)) * time.Millisecond)
						}

						op, cancel := context.WithTimeout(run, time.Second)
						_ = h.Release(op)
						cancel()
					}
				})
			}

			for range fullOrQuick(5, 2) {
				victim := c.Names()[rng.Intn(3)]
				if rng.Intn(2) == 0 {
					c.Partition([]string{victim})
					time.Sleep(time.Duration(rng.Intn(15)) * time.Second)
					c.Heal()
				} else {
					c.Crash(victim)
					time.Sleep(time.Duration(rng.Intn(10)) * time.Second)
					c.Restart(victim)
					raftstore.SnapshotEvery(c.Node(victim), 1<<10)
				}

				time.Sleep(time.Duration(rng.Intn(4)) * time.Second)
			}

			// A final leader stays, and all observers see it.
			h, err := c.Any().Campaign(ctx, "boss", []byte("last"))
			if err != nil {
				t.Fatal(err)
			}

			time.Sleep(10 * time.Second)
			mu.Lock()
			for _, name := range c.Names() {
				if l := latest[name]; l.Token != h.Token() || string(l.Value) != "last" {
					t.Errorf("seed %d: %s has observed %d %q, %d leads", seed, name, l.Token, l.Value, h.Token())
				}
			}
			mu.Unlock()

			stop()
			wg.Wait()
		})
	}
}

// Lead releases leadership if f panics.
func TestLeadPanics(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		func() {
			defer func() { _ = recover() }()
			_ = s.Lead(ctx, "boss", nil, func(context.Context, *raftstore.Held) error { panic("no") })
			t.Error("the panic is gone")
		}()

		if _, err := s.TryLock(ctx, "boss"); err != nil {
			t.Error(err)
		}

		// If f releases the lock itself, Lead returns.
		err := s.Lead(ctx, "other", nil, func(ctx context.Context, h *raftstore.Held) error { return h.Release(ctx) })
		if err != nil {
			t.Error(err)
		}
	})
}

// A node can see that the lock is gone before it has the answer to its release, which ends the context of f.
func TestReleaseDoesNotCancelItself(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		release := func(ctx context.Context, h *raftstore.Held) error { return h.Release(ctx) }

		for _, name := range c.Names() {
			for range 100 {
				if err := c.Node(name).Lead(ctx, "boss", nil, release); err != nil {
					t.Fatalf("on %s: %v", name, err)
				}
			}
		}
	})
}

// Lead returns permanent errors.
func TestLeadRefused(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		soon, stop := context.WithTimeout(ctx, 20*time.Second)
		defer stop()
		err := s.Lead(soon, "boss", make([]byte, 1<<20), func(context.Context, *raftstore.Held) error { return nil })
		if !errors.Is(err, raftstore.ErrTooLarge) {
			t.Error(err)
		}
	})
}

func TestLead(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		run, stop := context.WithCancel(ctx)

		leading := make(chan string, 10)
		ended := make(chan error, 3)
		for _, name := range c.Names() {
			s := c.Node(name)
			go func() {
				ended <- s.Lead(run, "boss", []byte(name), func(ctx context.Context, h *raftstore.Held) error {
					leading <- name
					<-ctx.Done()
					return context.Cause(ctx)
				})
			}()
		}

		first := <-leading
		time.Sleep(time.Second)

		kvs := 0
		for kv, err := range c.Any().Range(ctx, raftstore.Range{Prefix: "boss/"}) {
			if err != nil {
				t.Fatal(err)
			}
			kvs++
			if kvs == 1 && string(kv.Value) == "" {
				t.Error("no value")
			}
		}

		if kvs != 3 {
			t.Errorf("%d campaign", kvs)
		}

		c.Kill(first)
		if err := <-ended; !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("Lead on a closed store: %v", err)
		}

		second := <-leading
		if second == first {
			t.Error("the dead one leads")
		}

		// Deleting the leader's key ends its leadership, and it campaigns again.
		if _, _, err := c.Leader().DeleteRange(ctx, raftstore.Range{Prefix: "boss/"}); err != nil {
			t.Fatal(err)
		}

		<-leading
		stop()
		for range 2 {
			if err := <-ended; err != nil {
				t.Errorf("when ctx ended: %v", err)
			}
		}

		if n, err := c.Leader().Count(ctx, raftstore.Range{Prefix: "boss/"}); err != nil || n != 0 {
			t.Errorf("%d keys are left, %v", n, err)
		}

		want := errors.New("enough")
		err := c.Leader().Lead(ctx, "boss", nil, func(context.Context, *raftstore.Held) error { return want })
		if !errors.Is(err, want) {
			t.Errorf("Lead returned %v", err)
		}

		if _, err := c.Leader().Lock(ctx, ""); err == nil {
			t.Error("a lock without a name")
		}
	})
}

func TestCampaignGivesUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		s := c.Any()

		h, err := s.Lock(ctx, "l")
		if err != nil {
			t.Fatal(err)
		}

		op, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		if _, err := s.Campaign(op, "l", nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		if n, err := s.Count(ctx, raftstore.Range{Prefix: "l/"}); err != nil || n != 1 {
			t.Errorf("%d keys, %v", n, err)
		}
		if err := h.Release(ctx); err != nil || h.Err() != nil {
			t.Error(err, h.Err())
		}

		<-h.Done()
		h, err = s.Lock(ctx, "l")
		if err != nil {
			t.Fatal(err)
		}

		c.Stop("n0")
		<-h.Done()
		if !errors.Is(h.Err(), clusterparts.ErrClosed) {
			t.Error(h.Err())
		}
	})
}

func TestLeadPausesAfterItLosesItsLock(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1).Any()
		limited, cancel := context.WithTimeout(ctx, 1900*time.Millisecond)
		defer cancel()

		terms := 0
		err := s.Lead(limited, "job", nil, func(ctx context.Context, h *raftstore.Held) error {
			terms++
			if terms > 20 {
				cancel()
			}

			_ = s.Revoke(ctx, h.Lease())
			_, err := s.Put(ctx, "k", nil, raftstore.If(h.Fence()))
			return err
		})
		if err != nil || terms < 2 || terms > 4 {
			t.Errorf("Lead has run its function %d times, and returns %v", terms, err)
		}
	})
}

// On a busy machine a call's time can be up before the call, as it can be during it.
func TestLeadOutlastsADeadlineThatPassesBeforeACall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s, runs := raftstoretest.New(t, 1).Any(), 0
		err := s.Lead(ctx, "job", nil, func(ctx context.Context, h *raftstore.Held) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()

			runs++
			if runs == 1 {
				<-ctx.Done()
			}
			_, err := s.Put(ctx, "k", nil, raftstore.If(h.Fence()))
			return err
		})
		if err != nil || runs != 2 {
			t.Errorf("Lead has run its function %d times, and returns %v", runs, err)
		}
	})
}

func TestLeadersThatFailTogetherBackOffApart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		s := raftstoretest.New(t, 1).Any()
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)

		var leaders sync.WaitGroup
		starts := make([][]time.Time, 2)
		for i := range starts {
			leaders.Go(func() {
				_ = s.Lead(ctx, fmt.Sprint("job", i), nil, func(context.Context, *raftstore.Held) error {
					starts[i] = append(starts[i], time.Now())
					return raftstore.ErrNoLeader
				})
			})
		}
		leaders.Wait()

		if n := len(starts[0]); n < 15 || n > 35 {
			t.Fatalf("Lead has campaigned %d times in a minute", n)
		}
		if slices.EqualFunc(starts[0], starts[1], time.Time.Equal) {
			t.Error("both have campaigned at the same times")
		}
	})
}

func TestOverloadCostsNoLeadership(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1).Any()
		began := time.Now()

		var tokens []uint64
		err := s.Lead(ctx, "job", nil, func(_ context.Context, h *raftstore.Held) error {
			tokens = append(tokens, h.Token())
			if time.Since(began) < time.Minute {
				return fmt.Errorf("working: %w", raftstore.ErrOverloaded)
			}
			return nil
		})

		if runs := len(tokens); err != nil || runs > 35 || len(slices.Compact(tokens)) != 1 {
			t.Errorf("Lead returns %v after %d runs with the tokens %d", err, runs, tokens)
		}
	})
}

func TestResignationIsNotShed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1).Any()
		err := s.Lead(ctx, "job", nil, func(_ context.Context, h *raftstore.Held) error {
			synctest.Wait()
			raftstore.ShedCallsOf(h)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		if _, err := s.TryLock(ctx, "job"); err != nil {
			t.Errorf("the successor gets %v", err)
		}
	})
}
