package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// A put never waits for a timer, neither to fill its group nor for a deferred push. It takes one round trip on the
// leader and two on a follower. A few take longer because of the nodes' internal entries.
func TestPutWaitsForNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		const message = 200 * time.Microsecond // the longest that one takes
		for _, who := range []struct {
			name string
			s    *raftstore.Store
			most time.Duration
		}{{"leader", c.Leader(), 2 * message}, {"follower", c.Follower(), 4 * message}} {
			for _, pause := range []time.Duration{0, time.Millisecond, fullOrQuick(time.Second, 100*time.Millisecond)} {
				var late []time.Duration
				for i := range 50 {
					time.Sleep(pause)
					begin := time.Now()
					mustPut(t, ctx, who.s, fmt.Sprint(i), "v")
					if took := time.Since(begin); took > who.most {
						late = append(late, took)
					}
				}

				if len(late) > 5 {
					t.Errorf("puts at the %s, %v after one another, took %v; at most %v of messages",
						who.name, pause, late, who.most)
				}
			}
		}
	})
}

// Leaders are lost in all ways while clients write through all nodes. Every acknowledged write is there, once.
func TestLeaderLoss(t *testing.T) {
	scale.Gate(t)

	for seed := range seeds(t, 3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				rng := rand.New(rand.NewSource(int64(seed)))
				c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
				var mu sync.Mutex
				acked := map[string]int{} // counters, each incremented by one client only
				failed := 0

				run, stop := context.WithCancel(ctx)
				var wg sync.WaitGroup
				for id := range 6 {
					name := c.Names()[id%3]
					key := fmt.Sprint("counter", id)
					wg.Go(func() {
						for run.Err() == nil {
							s := c.Node(name)
							if s == nil {
								time.Sleep(10 * time.Millisecond)
								continue
							}

							op, cancel := context.WithTimeout(run, 10*time.Second)
							_, err := s.Update(op, func(tx *raftstore.Tx) error {
								kv, err := tx.Get(key)
								if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
									return err
								}
								tx.Put(key, append(kv.Value, 'x'))
								return nil
							})

							cancel()
							mu.Lock()
							switch {
							case err == nil:
								acked[key]++
							case errors.Is(err, raftstore.ErrUnknownOutcome):
								failed++
							}
							mu.Unlock()

							time.Sleep(fullOrQuick(20*time.Millisecond, 50*time.Millisecond))
						}
					})
				}

				for round := range fullOrQuick(6, 3) {
					time.Sleep(time.Duration(500+rng.Intn(1000)) * time.Millisecond)
					name := c.Leader().Stats().Name
					switch round % 3 {
					case 0:
						c.Crash(name)
					case 1:
						c.Kill(name)
					default:
						c.Stop(name)
					}

					time.Sleep(time.Duration(rng.Intn(2000)) * time.Millisecond)
					c.Restart(name)
				}

				stop()
				wg.Wait()
				c.Ready()

				total := 0
				for key, n := range acked {
					for _, s := range c.Stores() {
						kv, err := s.Get(ctx, key)
						if err != nil || len(kv.Value) < n || len(kv.Value) > n+failed {
							t.Errorf("%s is %d, %v; %d were acknowledged, %d unknown",
								key, len(kv.Value), err, n, failed)
						}
					}
					total += n
				}

				t.Logf("%d acknowledged, %d unknown", total, failed)
				if total < fullOrQuick(500, 100) {
					t.Errorf("only %d writes", total)
				}
			})
		})
	}
}

// A write that is lost with its leader is sent again without the caller noticing.
func TestRetriedOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, follower := c.Leader(), c.Follower()
		name := lead.Stats().Name
		mustPut(t, ctx, follower, "k", "")

		var others []string
		for _, n := range c.Names() {
			if n != name {
				others = append(others, n)
			}
		}

		c.Partition([]string{name}, others)
		done := make(chan error, 20)
		for i := range 10 {
			// At the leader, which can no longer commit; and at a follower, which can no longer reach it.
			go func() { _, err := lead.Put(ctx, fmt.Sprint("l", i), nil, raftstore.IfAbsent()); done <- err }()
			go func() { _, err := follower.Put(ctx, fmt.Sprint("f", i), nil, raftstore.IfAbsent()); done <- err }()
		}

		time.Sleep(5 * time.Second)
		c.Heal()
		for range 20 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}

		if st := lead.Stats(); st.Retried == 0 {
			t.Error("the old leader sent nothing again")
		}
		if n, err := lead.Count(ctx, raftstore.Range{}); err != nil || n != 21 {
			t.Errorf("%d keys, %v", n, err)
		}
	})
}

func TestUnknownAndSureOutcomes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead := c.Leader()

		name := lead.Stats().Name
		for _, n := range c.Names() {
			if n != name {
				c.Stop(n)
			}
		}

		op, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		_, err := lead.Put(op, "k", nil)
		cancel()
		if !errors.Is(err, raftstore.ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a write that was proposed: %v", err)
		}

		time.Sleep(5 * time.Second) // it has stepped down by now
		op, cancel = context.WithTimeout(ctx, time.Second)

		_, err = lead.Put(op, "k2", nil)
		if !errors.Is(err, raftstore.ErrNoLeader) || errors.Is(err, raftstore.ErrUnknownOutcome) {
			t.Errorf("a write without a leader: %v", err)
		}

		cancel()
		op, cancel = context.WithTimeout(ctx, time.Second)

		_, err = lead.Get(op, "k")
		if !errors.Is(err, raftstore.ErrNoLeader) {
			t.Errorf("a read without a leader: %v", err)
		}

		cancel()
		if _, err = lead.Get(ctx, "k", raftstore.Local()); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("a local read: %v", err)
		}

		pending := make(chan error, 1)
		go func() { _, err := lead.Put(ctx, "k3", nil); pending <- err }()
		time.Sleep(time.Second)
		begin := time.Now()
		c.Stop(name)
		if d := time.Since(begin); d > 100*time.Millisecond {
			t.Errorf("closing took %v", d)
		}

		if err := <-pending; !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("a write that Close interrupted: %v", err)
		}

		for _, n := range c.Names() {
			c.Restart(n)
		}

		c.Ready()
		if _, err := c.Any().Get(ctx, "k2"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("what was surely not applied: %v", err)
		}
	})
}
