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

func TestLease(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Follower()

		l, err := s.Grant(ctx, 10*time.Second)
		if err != nil || l.TTL() != 10*time.Second {
			t.Fatal(l, err)
		}

		mustPut(t, ctx, s, "a", "v", raftstore.OnLease(l.ID()))
		mustPut(t, ctx, s, "b", "v", raftstore.OnLease(l.ID()))
		mustPut(t, ctx, s, "free", "v", raftstore.OnLease(l.ID()))
		mustPut(t, ctx, s, "free", "v") // no longer attached
		if kv, err := s.Get(ctx, "a"); err != nil || kv.Lease != l.ID() {
			t.Fatal(kv, err)
		}

		time.Sleep(fullOrQuick(2*time.Minute, 25*time.Second)) // it is kept alive
		wantValue(t, ctx, s, "a", "v")
		if err := l.Err(); err != nil {
			t.Fatal(err)
		}

		before := s.Revision()
		if err := l.Revoke(ctx); err != nil {
			t.Fatal(err)
		}

		<-l.Done()
		if l.Err() != nil {
			t.Error(l.Err())
		}

		if err := l.Revoke(ctx); err != nil {
			t.Errorf("revoked again: %v", err)
		}
		if rev := s.Revision(); rev != before+1 {
			t.Errorf("revoking took %d revisions", rev-before)
		}
		if n, err := s.Count(ctx, raftstore.Range{}); err != nil || n != 1 {
			t.Errorf("%d keys, %v", n, err)
		}

		if _, err := s.Put(ctx, "x", nil, raftstore.OnLease(l.ID())); !errors.Is(err, raftstore.ErrNoLease) {
			t.Errorf("a put on a lease that is gone: %v", err)
		}
		if l, err := s.Grant(ctx, time.Millisecond); err != nil || l.TTL() < time.Second {
			t.Errorf("a short lease: %v, %v", l.TTL(), err)
		}

		var fe *clusterparts.FieldError
		if _, err := s.Grant(ctx, 0); !errors.As(err, &fe) {
			t.Errorf("a lease of no time: %v", err)
		}
	})
}

// The lease of a partitioned node expires, but only after that node has given it up. Elections do not end it. Nodes
// start at random times so that their tickers are out of phase.
func TestLeaseEndsLate(t *testing.T) {
	for seed := range seeds(t, 24) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(seed)))
			ttl := 3*time.Second + time.Duration(rng.Int63n(int64(4*time.Second)))

			c := raftstoretest.Empty(t, raftstoretest.Seed(int64(seed)))
			for range 3 {
				c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = 3 })
				time.Sleep(time.Duration(rng.Int63n(int64(250 * time.Millisecond))))
			}

			c.Ready()
			holder := c.Follower()
			if rng.Intn(3) == 0 {
				holder = c.Leader()
			}

			name := holder.Stats().Name
			l, err := holder.Grant(ctx, ttl)
			if err != nil {
				t.Fatal(err)
			}

			mustPut(t, ctx, holder, "k", "v", raftstore.OnLease(l.ID()))
			for range rng.Intn(4) { // the holder is there, leaders come and go
				time.Sleep(time.Duration(rng.Intn(8000)) * time.Millisecond)
				if lead := c.Leader(); lead != holder {
					n := lead.Stats().Name
					c.Kill(n)
					time.Sleep(time.Duration(rng.Intn(2000)) * time.Millisecond)
					c.Restart(n)
				} else {
					_ = lead.TransferLeadership(ctx, "")
				}

				c.Ready()
				wantValue(t, ctx, c.Any(), "k", "v")
				if err := l.Err(); err != nil {
					t.Fatalf("seed %d: the lease ended: %v", seed, err)
				}
			}

			time.Sleep(time.Duration(rng.Int63n(int64(time.Second))))
			var rest []string
			for _, n := range c.Names() {
				if n != name {
					rest = append(rest, n)
				}
			}

			gone := make(chan time.Time, len(rest))
			for _, n := range rest {
				go func() {
					for ev, err := range c.Node(n).Watch(ctx, raftstore.Range{Prefix: "k"}, raftstore.Local()) {
						if err != nil || ev.Op == clusterparts.Delete {
							gone <- time.Now()
							return
						}
					}
				}()
			}

			c.Partition([]string{name}, rest)
			cut := time.Now()
			<-l.Done()
			lost := time.Since(cut)
			if !errors.Is(l.Err(), raftstore.ErrLost) {
				t.Errorf("seed %d: %v", seed, l.Err())
			}

			first := (<-gone).Sub(cut)
			<-gone
			if first <= lost {
				t.Errorf("seed %d: the key went %v after the cut, its holder knew after %v", seed, first, lost)
			}
			if first < ttl/2 || first > 2*ttl+5*time.Second {
				t.Errorf("seed %d: the key went %v after the cut, ttl %v", seed, first, ttl)
			}
		})
	}
}

// The lease calls of etcd's API work on every node.
func TestLeaseByID(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, other := c.Leader(), c.Follower()

		i, err := other.GrantLease(ctx, 7, 20*time.Second)
		if err != nil || i != (raftstore.LeaseInfo{ID: 7, TTL: 20 * time.Second, Left: 20 * time.Second}) {
			t.Fatal(i, err)
		}

		for _, s := range c.Stores() {
			if _, err := s.GrantLease(ctx, 7, time.Minute); !errors.Is(err, raftstore.ErrLeaseTaken) {
				t.Errorf("granted twice: %v", err)
			}
		}

		chosen, err := lead.GrantLease(ctx, 0, time.Second)
		if err != nil || chosen.ID == 0 || chosen.TTL != 3*time.Second { // six heartbeat timeouts
			t.Fatal(chosen, err)
		}

		if ids, err := other.Leases(ctx); err != nil || !slices.Equal(ids, []raftstore.LeaseID{7, chosen.ID}) {
			t.Error(ids, err)
		}

		mustPut(t, ctx, other, "b", "v", raftstore.OnLease(7))
		mustPut(t, ctx, lead, "a", "v", raftstore.OnLease(7))
		mustPut(t, ctx, lead, "c", "v", raftstore.OnLease(chosen.ID))

		for _, s := range c.Stores() {
			if keys, err := s.LeaseKeys(ctx, 7); err != nil || !slices.Equal(keys, []string{"a", "b"}) {
				t.Error(keys, err)
			}
		}

		// The store does not renew these leases.
		time.Sleep(8 * time.Second)
		wantKeyGone(t, ctx, other, "c")
		if _, err := other.KeepAlive(ctx, chosen.ID); !errors.Is(err, raftstore.ErrNoLease) {
			t.Errorf("keeping alive what is gone: %v", err)
		}

		for _, s := range c.Stores() {
			i, err := s.TimeToLive(ctx, 7)
			if err != nil || i.ID != 7 || i.TTL != 20*time.Second || i.Left < 11*time.Second ||
				i.Left > 13*time.Second {
				t.Error(i, err)
			}
		}

		// Calls from all nodes keep it alive, over a change of leader.
		for range fullOrQuick(10, 2) {
			for _, s := range c.Stores() {
				time.Sleep(5 * time.Second)
				if i, err := s.KeepAlive(ctx, 7); err != nil || i.TTL != 20*time.Second || i.Left != i.TTL {
					t.Fatal(i, err)
				}
			}
			if err := c.Leader().TransferLeadership(ctx, ""); err != nil {
				t.Fatal(err)
			}
		}

		wantValue(t, ctx, other, "a", "v")
		before := mustPut(t, ctx, other, "x", "v")
		if err := other.Revoke(ctx, 7); err != nil {
			t.Fatal(err)
		}
		if rev := other.Revision(); rev != before+1 {
			t.Errorf("revoking took %d revisions", rev-before)
		}

		wantKeyGone(t, ctx, lead, "a")
		for _, s := range c.Stores() {
			_, err1 := s.TimeToLive(ctx, 7)
			_, err2 := s.LeaseKeys(ctx, 7)
			_, err3 := s.KeepAlive(ctx, 7)
			for _, err := range []error{err1, err2, err3, s.Revoke(ctx, 7)} {
				if !errors.Is(err, raftstore.ErrNoLease) {
					t.Errorf("of a lease that is gone: %v", err)
				}
			}
		}

		// The name is free again, and the new lease is not the old one.
		if _, err := lead.GrantLease(ctx, 7, time.Minute); err != nil {
			t.Fatal(err)
		}

		time.Sleep(50 * time.Second)
		if i, err := lead.TimeToLive(ctx, 7); err != nil || i.Left > 11*time.Second {
			t.Error(i, err)
		}

		for _, ttl := range []time.Duration{0, -1, 9_000_000_001 * time.Second} {
			if _, err := lead.GrantLease(ctx, 8, ttl); !errors.As(err, new(*clusterparts.FieldError)) {
				t.Errorf("a lease of %v: %v", ttl, err)
			}
		}

		if i, err := lead.GrantLease(ctx, 8, 9_000_000_000*time.Second); err != nil ||
			i.TTL != 9_000_000_000*time.Second {
			t.Error(i, err)
		}
	})
}

func wantKeyGone(t *testing.T, ctx context.Context, s *raftstore.Store, key string) {
	t.Helper()
	if kv, err := s.Get(ctx, key); !errors.Is(err, raftstore.ErrNotFound) {
		t.Errorf("%s is there: %v, %v", key, kv, err)
	}
}

// Changes of leader do not extend a long lease for ever, and a renewal survives them.
func TestLongLeaseOverLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		// Half an hour of heartbeats is expensive, so the quick run has one node, which starts a new term by
		// restarting.
		c := raftstoretest.New(t, fullOrQuick(3, 1), raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.HeartbeatTimeout = fullOrQuick(500*time.Millisecond, 2*time.Second)
		}))

		const ttl = 15 * time.Minute
		for id := range raftstore.LeaseID(3) {
			if _, err := c.Any().GrantLease(ctx, id+1, ttl); err != nil {
				t.Fatal(err)
			}
		}

		begin := time.Now()
		end, kept := time.Duration(0), time.Now()
		for time.Since(begin) < 2*ttl {
			time.Sleep(6 * time.Minute)
			if !fullScale() {
				c.Stop("n0")
				c.Restart("n0")
			} else if err := c.Leader().TransferLeadership(ctx, ""); err != nil {
				t.Fatal(err)
			}

			if time.Since(begin) < ttl {
				kept = time.Now()
				if _, err := c.Any().KeepAlive(ctx, 2); err != nil {
					t.Fatal(err)
				}
			}

			_, err := c.Any().TimeToLive(ctx, 1)
			if err != nil && end == 0 {
				end = time.Since(begin)
			}

			i, err := c.Any().TimeToLive(ctx, 2)
			if least := ttl - time.Since(kept); err != nil && least > 0 || err == nil && i.Left < least-time.Second {
				t.Errorf("%v left, %v, want %v", i.Left, err, least)
			}
		}

		if end < ttl || end > ttl+12*time.Minute {
			t.Errorf("it ended after %v", end)
		}
	})
}

// Calls without a leader wait for one, and end with their ctx.
func TestLeaseCallsWait(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Leader()
		name := s.Stats().Name
		if _, err := s.GrantLease(ctx, 1, time.Minute); err != nil {
			t.Fatal(err)
		}

		c.Partition([]string{name})
		op, cancel := context.WithTimeout(ctx, 10*time.Second)
		_, err := s.KeepAlive(op, 1)
		cancel()
		if !errors.Is(err, raftstore.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("cut off: %v", err)
		}

		done := make(chan error, 1)
		go func() {
			_, err := s.KeepAlive(ctx, 1)
			done <- err
		}()

		time.Sleep(5 * time.Second)
		c.Heal()
		if err := <-done; err != nil {
			t.Error(err)
		}

		c.Partition([]string{name})
		time.Sleep(5 * time.Second)
		go func() {
			_, err := s.TimeToLive(ctx, 1)
			done <- err
		}()

		time.Sleep(time.Second)
		c.Stop(name)
		if err := <-done; !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("on a store that stops: %v", err)
		}
	})
}

// Many leases, kept alive by many callers at once through each node, while one leader follows another.
func TestManyLeases(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		n := fullOrQuick(300, 60)
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() {
				id := raftstore.LeaseID(i + 1)
				s := c.Stores()[i%3]
				if _, err := s.GrantLease(ctx, id, 4*time.Second); err != nil {
					t.Error(err)
					return
				}

				mustPut(t, ctx, s, fmt.Sprint("k", i), "v", raftstore.OnLease(id))
				for range 20 {
					time.Sleep(time.Second)
					if _, err := s.KeepAlive(ctx, id); err != nil {
						t.Errorf("lease %d: %v", id, err)
						return
					}
				}
			})
		}

		for range 3 {
			time.Sleep(5 * time.Second)
			_ = c.Leader().TransferLeadership(ctx, "")
		}

		wg.Wait()
		if got, err := c.Any().Count(ctx, raftstore.Range{}); err != nil || got != n {
			t.Errorf("%d keys, %v", got, err)
		}

		time.Sleep(10 * time.Second)
		if got, err := c.Any().Count(ctx, raftstore.Range{}); err != nil || got != 0 {
			t.Errorf("%d keys are left, %v", got, err)
		}
		if ids, err := c.Any().Leases(ctx); err != nil || len(ids) != 0 {
			t.Errorf("%d leases are left, %v", len(ids), err)
		}
	})
}
