package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Under partitions and crashes a lock never has two holders, and a former holder's fence fails.
func TestLockTakesTurns(t *testing.T) {
	scale.Gate(t)

	sum, first := 0, firstSeed(t)
	for seed := first; seed-first < seedCount(6) || fullScale() && sum == 0 && seed-first < 50; seed++ {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(seed)))
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			run, stop := context.WithCancel(ctx)
			var wg sync.WaitGroup
			var mu sync.Mutex
			var holder *raftstore.Held
			var last uint64

			at := ""
			turns, refused, lost := 0, 0, 0
			for _, name := range c.Names() {
				wg.Go(func() {
					r := rand.New(rand.NewSource(int64(seed)))
					for run.Err() == nil {
						s := c.Node(name)
						if s == nil {
							time.Sleep(100 * time.Millisecond)
							continue
						}

						h, err := s.Lock(run, "lock")
						if err != nil {
							time.Sleep(100 * time.Millisecond)
							continue
						}

						mu.Lock()
						if holder != nil {
							select {
							case <-holder.Done():
							default:
								t.Errorf("seed %d: %d holds it while %d does", seed, h.Token(), holder.Token())
							}
						}

						if h.Token() <= last {
							t.Errorf("seed %d: token %d after %d", seed, h.Token(), last)
						}

						holder, last, at = h, h.Token(), name
						turns++
						mu.Unlock()

						op, cancel := context.WithTimeout(run, 2*time.Second)
						_, _ = s.Put(op, "guarded", fmt.Append(nil, h.Token()), raftstore.If(h.Fence()))
						cancel()

						select {
						case <-h.Done():
							// It may still try, and must fail once another one holds it.
							time.Sleep(10 * time.Second)
							op, cancel := context.WithTimeout(run, 30*time.Second)
							_, err := s.Put(op, "guarded", fmt.Append(nil, h.Token()), raftstore.If(h.Fence()))
							cancel()
							mu.Lock()
							lost++

							if errors.Is(err, raftstore.ErrConflict) {
								refused++
							} else if err == nil {
								t.Errorf("seed %d: the fence of a lost lock let a write pass", seed)
							}
							mu.Unlock()
						case <-time.After(time.Duration(r.Intn(8000)) * time.Millisecond):
							op, cancel := context.WithTimeout(run, 5*time.Second)
							mu.Lock()
							if holder == h {
								holder = nil
							}
							mu.Unlock()
							_ = h.Release(op)
							cancel()
						}
					}
				})
			}

			for range scale.ForRace(8, 5) {
				time.Sleep(time.Duration(rng.Intn(5000)) * time.Millisecond)
				victim := c.Names()[rng.Intn(3)]
				mu.Lock()
				if holder != nil && rng.Intn(4) > 0 {
					victim = at
				}
				mu.Unlock()

				switch rng.Intn(4) {
				case 0, 3:
					c.Partition([]string{victim})
					time.Sleep(time.Duration(5000+rng.Intn(15000)) * time.Millisecond)
					c.Heal()
				case 1:
					c.Pause(victim)
					time.Sleep(time.Duration(rng.Intn(15000)) * time.Millisecond)
					c.Resume(victim)
				case 2:
					c.Kill(victim)
					time.Sleep(time.Duration(rng.Intn(10000)) * time.Millisecond)
					c.Restart(victim)
				}
			}

			time.Sleep(5 * time.Second)
			stop()
			wg.Wait()
			if turns < 5 {
				t.Errorf("seed %d: only %d turns", seed, turns)
			}

			sum += refused
			t.Logf("%d turns, %d ended by loss, %d refused by the fence", turns, lost, refused)
		})
	}

	if sum == 0 && fullScale() {
		t.Error("no fence was needed")
	}
}

// Unrelated keys under a lock's prefix do not block it, and detaching the holder's key releases it.
func TestLockNames(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for _, k := range []string{
			"jobs/", "jobs/mine", "jobs/0123456789abcdef", "jobs//0123456789abcdef", "/rooms/1",
		} {
			mustPut(t, ctx, s, k, "v")
		}

		l, err := s.Grant(ctx, time.Minute)
		if err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, s, "jobs/fedcba9876543210", "v", raftstore.OnLease(l.ID()))
		mustPut(t, ctx, s, fmt.Sprintf("jobs/x%016x", int64(l.ID())), "v", raftstore.OnLease(l.ID()))
		if _, err := s.Lock(ctx, "jobs/nightly"); err != nil {
			t.Fatal(err)
		}

		soon, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		h, err := s.Lock(soon, "jobs")
		if err != nil {
			t.Fatalf("the lock \"jobs\": %v", err)
		}

		if _, err := s.Lock(soon, "jobs"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the lock is held twice: %v", err)
		}

		done := errors.New("done")
		if err := s.Lead(ctx, "/rooms", nil, func(context.Context, *raftstore.Held) error {
			return done
		}); !errors.Is(err, done) {
			t.Error(err)
		}

		// A put without the lease detaches the key: the next caller gets the lock, and the old fence fails.
		mustPut(t, ctx, s, h.Fence().Key, "mine now")
		h2, err := s.Lock(ctx, "jobs")
		if err != nil {
			t.Fatal(err)
		}

		<-h.Done()
		if !errors.Is(h.Err(), raftstore.ErrLost) {
			t.Error(h.Err())
		}

		if _, err := s.Put(ctx, "k", nil, raftstore.If(h.Fence())); !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("the fence of a hold that is over: %v", err)
		}

		mustPut(t, ctx, s, "k", "v", raftstore.If(h2.Fence()))
	})
}

func TestTryLock(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		a, err := c.Leader().TryLock(ctx, "l")
		if err != nil {
			t.Fatal(err)
		}

		for _, s := range c.Stores() {
			if _, err := s.TryLock(ctx, "l"); !errors.Is(err, raftstore.ErrHeld) {
				t.Errorf("held by another: %v", err)
			}
		}

		if n, err := c.Any().Leases(ctx); err != nil || len(n) != 1 {
			t.Errorf("%d leases, %v", len(n), err)
		}
		if err := a.Release(ctx); err != nil {
			t.Fatal(err)
		}

		// At most one concurrent TryLock succeeds, and the others' keys are soon deleted.
		var wg sync.WaitGroup
		got := make(chan *raftstore.Held, 9)
		for i := range 9 {
			wg.Go(func() {
				switch h, err := c.Stores()[i%3].TryLock(ctx, "l"); {
				case err == nil:
					got <- h
				case !errors.Is(err, raftstore.ErrHeld):
					t.Error(err)
				}
			})
		}

		wg.Wait()
		if len(got) > 1 {
			t.Errorf("%d have it", len(got))
		}

		time.Sleep(time.Second)
		if n, err := c.Any().Count(ctx, raftstore.Range{Prefix: "l/"}); err != nil || n != len(got) {
			t.Errorf("%d keys, %v", n, err)
		}
	})
}

// Writers never check whether they still hold the lock, like a paused process. With the fence, none writes after its
// successor. Each writes its token, so the store's order shows violations.
func TestFenceOrdersBlindWriters(t *testing.T) {
	blind := 0
	for seed := range seeds(t, 6) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(seed)))
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			run, stop := context.WithCancel(ctx)

			var wg sync.WaitGroup
			var mu sync.Mutex
			for i, name := range c.Names() {
				wg.Go(func() {
					r := rand.New(rand.NewSource(int64(seed*10 + i)))
					for run.Err() == nil {
						s := c.Node(name)
						h, err := s.Lock(run, "lock")
						if err != nil {
							continue
						}

						for range 1 + r.Intn(6) { // the pauses are longer than the lock's time, now and then
							op, cancel := context.WithTimeout(run, 3*time.Second)
							res, err := s.Txn(op, raftstore.Txn{If: []raftstore.Cond{h.Fence()}, Then: []raftstore.Op{
								{
									Kind:  raftstore.PutKey,
									Key:   "guarded",
									Value: strconv.AppendUint(nil, h.Token(), 10),
									Prev:  true,
								},
							}})

							cancel()
							if err == nil && res.Succeeded && len(res.Results[0].KVs) > 0 {
								last, _ := strconv.ParseUint(string(res.Results[0].KVs[0].Value), 10, 64)
								if last > h.Token() {
									t.Errorf("seed %d: %d wrote after %d", seed, h.Token(), last)
								}
							}

							select {
							case <-h.Done():
								if err == nil && !res.Succeeded {
									mu.Lock()
									blind++
									mu.Unlock()
								}
							default:
							}

							time.Sleep(time.Duration(r.Intn(6000)) * time.Millisecond)
						}

						op, cancel := context.WithTimeout(run, time.Second)
						_ = h.Release(op)
						cancel()
					}
				})
			}

			for range fullOrQuick(6, 3) {
				time.Sleep(time.Duration(rng.Intn(4000)) * time.Millisecond)
				c.Partition([]string{c.Names()[rng.Intn(3)]})
				time.Sleep(time.Duration(4000+rng.Intn(8000)) * time.Millisecond)
				c.Heal()
			}

			stop()
			wg.Wait()
		})
	}

	if blind == 0 && fullScale() {
		t.Error("no writer went on after it had lost the lock")
	}
}

// HoldTTL sets how long others wait for a partitioned holder.
func TestHoldTTL(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Follower()
		for _, ttl := range []time.Duration{0, 20 * time.Second} { // 0 for the default
			var opts []raftstore.HoldOption
			if ttl > 0 {
				opts = append(opts, raftstore.HoldTTL(ttl))
			}

			h, err := s.Lock(ctx, "l", opts...)
			if err != nil {
				t.Fatal(err)
			}

			ttl = max(ttl, 5*time.Second)
			c.Partition([]string{s.Stats().Name})
			cut := time.Now()

			next, err := c.Leader().Lock(ctx, "l")
			if err != nil {
				t.Fatal(err)
			}

			if took := time.Since(cut); took < ttl/2 || took > ttl+2*time.Second {
				t.Errorf("with %v the next one waited %v", ttl, took)
			}

			select {
			case <-h.Done():
			default:
				t.Error("it is held twice")
			}

			c.Heal()
			if err := next.Release(ctx); err != nil {
				t.Fatal(err)
			}
		}

		if _, err := s.Lock(ctx, "l", raftstore.HoldTTL(-1)); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Error(err)
		}
	})
}

// Release gives up the lock even if its ctx has ended.
func TestReleaseFails(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		h, err := s.Lock(ctx, "l")
		if err != nil {
			t.Fatal(err)
		}

		over, cancel := context.WithCancel(ctx)
		cancel()
		if err := h.Release(over); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}

		select {
		case <-h.Done():
		default:
			t.Error("still held")
		}

		if err := h.Err(); err != nil {
			t.Error(err)
		}

		soon, stop := context.WithTimeout(ctx, 20*time.Second)
		defer stop()

		next, err := s.Lock(soon, "l")
		if err != nil {
			t.Fatal("nobody else gets it:", err)
		}

		if err := h.Release(ctx); err != nil || next.Err() != nil {
			t.Error(err, next.Err())
		}
	})
}
