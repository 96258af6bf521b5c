package raftstore_test

import (
	"context"
	"iter"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

type electionHost interface {
	Campaign(context.Context, string, []byte, ...raftstore.HoldOption) (*raftstore.Held, error)
	TryLock(context.Context, string, ...raftstore.HoldOption) (*raftstore.Held, error)
	LeaderOf(context.Context, string, ...raftstore.ReadOption) (raftstore.Leader, error)
	Observe(context.Context, string) iter.Seq2[raftstore.Leader, error]
}

func TestLeaderOfAndAllObserversAgree(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s keyStore) {
		putThousands(t, ctx, s, "users/%d", 1)
		host := s.(electionHost)
		observers := []func() (raftstore.Leader, error){
			pullLeaders(t, host.Observe(ctx, "users")),
			func() (raftstore.Leader, error) { return host.LeaderOf(ctx, "users") },
		}

		// The change comes while the first observer waits.
		var held *raftstore.Held
		expect := func(value string, change func() error) {
			t.Helper()
			changed := make(chan error, 1)
			time.AfterFunc(time.Second, func() { changed <- change() })
			for i, next := range observers {
				l, err := next()
				if err != nil || string(l.Value) != value || (l.Token == 0) != (value == "") {
					t.Fatalf("observer %d has %+v, %v; want %q", i, l, err, value)
				}
			}
			wantError(t, "the change", <-changed, nil)
		}

		expect("", func() error { return nil })
		expect("a", func() (err error) { held, err = host.Campaign(ctx, "users", []byte("a")); return err })
		wantError(t, "Proclaim of the same", held.Proclaim(ctx, []byte("a")), nil)
		expect("b", func() error { return held.Proclaim(ctx, []byte("b")) })

		mustPut(t, ctx, c.Leader(), "address", "", raftstore.OnLease(held.Lease()))
		expect("", func() error { return held.Release(ctx) })
		wantError(t, "a key on the lock's lease", onlyError(s.Get(ctx, "address")), raftstore.ErrNotFound)

		l, err := host.LeaderOf(ctx, "users", raftstore.AtRevision(held.Since()))
		if err != nil || l.Token != held.Token() || string(l.Value) != "a" {
			t.Errorf("an earlier revision has %+v, %v", l, err)
		}

		c.Partition([]string{"n0", "client"}, []string{"n1"}, []string{"n2"})
		_, err = host.LeaderOf(timeoutContext(t, time.Second), "users")
		wantError(t, "LeaderOf without a quorum", err, raftstore.ErrNoLeader)
	})
}

func pullLeaders(t *testing.T, leaders iter.Seq2[raftstore.Leader, error]) func() (raftstore.Leader, error) {
	next, stop := iter.Pull2(leaders)
	t.Cleanup(stop)
	return func() (raftstore.Leader, error) {
		l, err, _ := next()
		return l, err
	}
}

func TestLocksAndChildrenSkipTheKeysBelowTheirName(t *testing.T) {
	scale.Gate(t)

	onNodeAndClient(t, func(t *testing.T, ctx context.Context, _ *raftstoretest.Cluster, s keyStore) {
		const name = "a name so long that checking a key allocates"
		putThousands(t, ctx, s, name+"/%d", 10)

		host := s.(electionHost)
		allocations := testing.AllocsPerRun(2, func() {
			held, err := host.TryLock(ctx, name)
			wantError(t, "TryLock", err, nil)
			for range host.Observe(ctx, name) {
				break
			}
			wantError(t, "Release", held.Release(ctx), nil)
			joinChildren(t, s.(childLister).Children(ctx, ""))
		})
		if allocations > 5000 {
			t.Errorf("%v allocations beside 10,000 keys", allocations)
		}
	})
}

func TestAbandonedLeasesDoNotDelayATakeover(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		leader, next := c.Leader(), c.Follower()
		wantError(t, "Lock", onlyError(leader.Lock(ctx, "l")), nil)
		kept, err := next.Lock(ctx, "kept")
		wantError(t, "Lock", err, nil)

		var granting sync.WaitGroup
		for range 1000 {
			granting.Go(func() {
				for range 50 {
					if _, err := leader.GrantLease(ctx, 0, 4900*time.Millisecond); err != nil {
						t.Error(err)
					}
				}
			})
		}
		granting.Wait()

		c.Kill(leader.Stats().Name)
		began := time.Now()
		wantError(t, "the takeover", onlyError(next.Lock(ctx, "l")), nil)
		took := time.Since(began)
		t.Log("the takeover took", took)

		left, err := next.Leases(ctx)
		if took > 8*time.Second || len(left) != 2 || err != nil || kept.Err() != nil {
			t.Errorf("%d leases are left after %v, %v; the other lock: %v", len(left), took, err, kept.Err())
		}
	})
}
