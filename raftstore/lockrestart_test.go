package raftstore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func lockForAnHour(t *testing.T, ctx context.Context, s *raftstore.Store, name string) *raftstore.Held {
	t.Helper()
	held, err := s.Lock(ctx, name, raftstore.HoldTTL(time.Hour))
	if err != nil {
		t.Fatalf("locking %s: %v", name, err)
	}
	return held
}

func wantHeld(t *testing.T, ctx context.Context, s *raftstore.Store, name string) {
	t.Helper()
	if _, err := s.TryLock(ctx, name); !errors.Is(err, raftstore.ErrHeld) {
		t.Errorf("TryLock(%q) = %v, want ErrHeld", name, err)
	}
}

func TestRestartReleasesTheLocksOfAKilledProcess(t *testing.T) {
	for _, kills := range []int{1, 3} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			name, other := c.Names()[0], c.Node(c.Names()[1])
			lockForAnHour(t, ctx, c.Node(name), "job")
			lockForAnHour(t, ctx, other, "other")
			granted, err := c.Node(name).Grant(ctx, time.Hour)
			if err != nil {
				t.Fatal(err)
			}

			c.Partition([]string{name}) // so that only the last run can release the lock
			for range kills {
				c.Kill(name)
				c.Restart(name)
			}
			c.Heal()

			s := c.Node(name)
			if err := s.WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			held := lockForAnHour(t, timeoutContext(t, 500*time.Millisecond), s, "job")

			time.Sleep(5 * time.Second)
			wantHeld(t, ctx, s, "other")
			if held.Err() != nil {
				t.Errorf("the new run lost its own lock: %v", held.Err())
			}
			if _, err := s.TimeToLive(ctx, granted.ID()); err != nil {
				t.Errorf("the lease from Grant: %v", err)
			}
		})
	}
}

// After Close, the holder may still be working.
func TestReopeningKeepsLocks(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		name := c.Names()[0]
		lockForAnHour(t, ctx, c.Node(name), "job")

		c.Stop(name)
		c.Restart(name)
		time.Sleep(5 * time.Second)
		wantHeld(t, ctx, c.Node(name), "job")
	})
}

func TestLockSkipsATakenLeaseID(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		next := lockForAnHour(t, ctx, s, "a").Fence().Number + 1
		if _, err := s.GrantLease(ctx, raftstore.LeaseID(next), time.Hour); err != nil {
			t.Fatal(err)
		}

		if lockForAnHour(t, ctx, s, "b").Fence().Number == next {
			t.Error("the lock shares a caller's lease")
		}
	})
}
