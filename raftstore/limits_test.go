package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestReplicaWaitsForDescriptors(t *testing.T) {
	scale.Gate(t)

	for _, voters := range []int{1, 3} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			small := raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.SnapshotBytes = 1 << 20 })
			c := raftstoretest.New(t, voters, small)
			short, writer := c.Leader(), c.Leader()
			if voters > 1 {
				writer = c.Follower()
			}

			files, end := c.Disk(short.Stats().Name), time.Now().Add(time.Minute)
			files.Intercept(func(op disk.Op) (f disk.Fault) {
				needsOne := op.Kind == disk.Create || op.Kind == disk.Open || op.Kind == disk.SyncDir
				if needsOne && time.Now().Before(end) {
					f.Err = syscall.EMFILE
				}
				return f
			})

			var rev raftstore.Revision
			for range 20 { // several files of the log
				rev = mustPut(t, ctx, writer, "k", string(make([]byte, 500_000)))
			}
			if took := time.Minute - time.Until(end); voters > 1 && took > 10*time.Second {
				t.Errorf("the leader has held up the writes for %v", took)
			}

			if err := short.WaitRevision(ctx, rev); err != nil {
				t.Errorf("with %d voters: %v", voters, err)
			}
		})
	}
}

func TestCloseEndsTheWaitForADescriptor(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		c.Disk("n0").Intercept(func(op disk.Op) (f disk.Fault) {
			if op.Kind == disk.Create || op.Kind == disk.Open {
				f.Err = syscall.EMFILE
			}
			return f
		})

		var err error
		for err == nil {
			_, err = c.Any().Put(timeoutContext(t, 5*time.Second), "k", make([]byte, 500_000))
		}
		c.Stop("n0")
	})
}

func TestLeasesCountAgainstTheQuota(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = 100 * 128 }))
		s := c.Follower()
		c.Until("the quota applies", func() bool { return s.Stats().Quota > 0 })

		grant := func(id raftstore.LeaseID) error {
			_, err := s.GrantLease(ctx, id, time.Hour)
			return err
		}
		for id := range raftstore.LeaseID(101) {
			if err := grant(id + 1); err != nil {
				t.Fatal(err)
			}
		}

		if err := grant(0); !errors.Is(err, raftstore.ErrQuota) {
			t.Errorf("above the quota: %v", err)
		}
		if _, err := s.KeepAlive(ctx, 1); err != nil {
			t.Errorf("renewing: %v", err)
		}

		// The follower has not applied the revocation yet.
		c.Delay(c.Leader().Stats().Name, s.Stats().Name, 50*time.Millisecond)
		if err := errors.Join(c.Leader().Revoke(ctx, 1), grant(0)); err != nil {
			t.Errorf("after a revocation: %v", err)
		}
	})
}

func TestWaitersOfOneLockTakeConstantMemory(t *testing.T) {
	scale.Gate(t)

	heap := func() int64 { return int64(leak.HeapBytes()) }

	for name, wait := range map[string]func(context.Context, *raftstore.Store, int){
		"Lock": func(ctx context.Context, s *raftstore.Store, _ int) { _, _ = s.Lock(ctx, "l") },
		"Campaign": func(ctx context.Context, s *raftstore.Store, i int) {
			_, _ = s.Campaign(ctx, "l", fmt.Append(nil, i))
		},
		"Observe": func(ctx context.Context, s *raftstore.Store, _ int) {
			for range s.Observe(ctx, "l") {
				continue
			}
		},
	} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			s := raftstoretest.New(t, 1).Leader()
			if _, err := s.Lock(ctx, "l"); err != nil {
				t.Fatal(err)
			}

			before := heap()
			for i := range 3000 {
				go wait(ctx, s, i)
			}
			time.Sleep(time.Second)

			grown := (heap() - before) >> 20
			t.Logf("3,000 calls of %s take %d MB", name, grown)
			if grown >= 30 {
				t.Fail()
			}
		})
	}
}
