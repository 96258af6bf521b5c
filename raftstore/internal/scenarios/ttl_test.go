package scenarios

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// ttlCluster is a cluster with default settings.
type ttlCluster struct {
	*raftstoretest.Cluster
	t   testing.TB
	ctx context.Context
}

func withTTLCluster(t *testing.T, voters int, f func(ttlCluster)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		f(ttlCluster{raftstoretest.New(t, voters), t, ctx})
	})
}

func (c ttlCluster) put(s *raftstore.Store, key string, ttl time.Duration) {
	c.t.Helper()
	_, err := s.Put(c.ctx, key, []byte("5"), raftstore.TTL(ttl))
	mustSucceed(c.t, err)
}

func (c ttlCluster) wantGet(s *raftstore.Store, key string, want error, opts ...raftstore.ReadOption) {
	c.t.Helper()
	if _, err := s.Get(c.ctx, key, opts...); !errors.Is(err, want) {
		c.t.Fatalf("reading %s on %s: %v, want %v", key, s.Stats().Name, err, want)
	}
}

func TestLaggingFollowerFindsNoKeyThatIsDue(t *testing.T) {
	for call, want := range map[ttlCall]int64{callAdd: 2, callCreate: 1, callTouch: 0} {
		withTTLCluster(t, 3, func(c ttlCluster) {
			leader, follower := c.Leader(), c.Follower()
			c.put(follower, "first", time.Hour)
			for _, name := range c.Names() {
				c.SlowDisk(name, 20*time.Millisecond)
			}
			c.Delay(leader.Stats().Name, follower.Stats().Name, 300*time.Millisecond)

			// The leader is still busy with the other key when k is due.
			_, err := leader.Txn(c.ctx, raftstore.Txn{Then: []raftstore.Op{
				{Kind: raftstore.PutKey, Key: "other", TTL: 95 * time.Millisecond},
				{Kind: raftstore.PutKey, Key: "k", Value: []byte("5"), TTL: 100 * time.Millisecond},
			}})
			mustSucceed(c.t, err)
			kv, err := leader.Get(c.ctx, "k")
			mustSucceed(c.t, err)

			time.Sleep(time.Until(kv.Expires) + maxLateness)
			c.wantGet(leader, "k", nil, raftstore.Local())
			c.wantGet(follower, "k", raftstore.ErrNotFound, raftstore.Local())

			got, err := ttlOp{Call: call, Value: 2}.send(c.ctx, follower, "k")
			if errors.Is(err, raftstore.ErrNotFound) {
				got, err = 0, nil
			}
			if got != want || err != nil {
				c.t.Errorf("%s: %d, %v; want %d", call, got, err, want)
			}
		})
	}
}

func TestReadWaitsForTheDeletionOfADueKey(t *testing.T) {
	withTTLCluster(t, 3, func(c ttlCluster) {
		leader := c.Leader()
		c.put(leader, "k", time.Second)
		kv, err := leader.Get(c.ctx, "k")
		mustSucceed(c.t, err)

		for _, name := range c.Names() {
			c.SlowDisk(name, 200*time.Millisecond)
		}
		time.Sleep(time.Until(kv.Expires) + maxLateness)
		c.wantGet(leader, "k", nil, raftstore.Local())
		c.wantGet(leader, "k", raftstore.ErrNotFound)
	})
}

func TestTTLOfAPutThatWaitsForALeader(t *testing.T) {
	withTTLCluster(t, 3, func(c ttlCluster) {
		s := c.Follower()
		c.put(s, "first", time.Hour)

		// The node still knows the time, so these TTLs start before the wait.
		c.Partition([]string{s.Stats().Name})
		time.AfterFunc(3*time.Second, c.Heal)
		began := time.Now()
		_, err := s.Txn(c.ctx, raftstore.Txn{Then: []raftstore.Op{
			{Kind: raftstore.PutKey, Key: "short", TTL: time.Second},
			{Kind: raftstore.PutKey, Key: "long", TTL: 10 * time.Second},
		}})
		mustSucceed(c.t, err)

		c.wantGet(s, "short", raftstore.ErrNotFound)
		time.Sleep(10*time.Second - time.Since(began) - maxLateness)
		c.wantGet(s, "long", nil)

		// Without a recent reading of the clocks, a TTL starts after the wait.
		c.Partition([]string{s.Stats().Name})
		time.Sleep(2 * time.Second)
		c.wantGet(s, "long", nil, raftstore.Local())
		time.AfterFunc(3*time.Second, c.Heal)
		c.put(s, "short", 2*time.Second)
		c.wantGet(s, "short", nil)
		time.Sleep(2*time.Second + maxLateness)
		c.wantGet(s, "short", raftstore.ErrNotFound)
	})
}

func TestStalledLinkDoesNotExtendATTL(t *testing.T) {
	withTTLCluster(t, 3, func(c ttlCluster) {
		s := c.Follower()
		c.put(s, "first", time.Hour)
		time.Sleep(2 * time.Second)

		c.Cut(s.Stats().Name, c.Leader().Stats().Name)
		time.AfterFunc(400*time.Millisecond, c.Heal)
		c.put(s, "k", time.Second)
		time.Sleep(time.Second + maxLateness)
		c.wantGet(s, "k", raftstore.ErrNotFound)
	})
}

func TestTTLsOnSlowLinks(t *testing.T) {
	const roundTrip, ttl = 400 * time.Millisecond, 5 * time.Second
	withTTLCluster(t, 3, func(c ttlCluster) {
		for _, from := range c.Names() {
			for _, to := range c.Names() {
				c.Delay(from, to, roundTrip/2)
			}
		}
		time.Sleep(5 * time.Second)

		for _, s := range c.Stores() {
			began := time.Now()
			c.put(s, "k", ttl)
			ended := time.Now()

			time.Sleep(time.Until(began.Add(ttl)))
			c.wantGet(s, "k", nil, raftstore.Local())
			time.Sleep(time.Until(ended.Add(ttl + roundTrip)))
			c.wantGet(s, "k", raftstore.ErrNotFound)
		}
	})
}

func TestTTLIsWholeOnceTheOtherClocksAreCorrected(t *testing.T) {
	withTTLCluster(t, 1, func(c ttlCluster) {
		learner := c.Node(c.Add(func(cfg *raftstore.Config) { cfg.Learner = true }))
		c.SkewClock("n0", -time.Hour)
		c.put(learner, "first", time.Minute)

		c.SkewClock("n0", 0)
		c.put(learner, "k", time.Minute)
		time.Sleep(2 * time.Second)
		c.wantGet(learner, "k", nil)
	})
}

func TestKeyIsDueWhileTheDiskIsFull(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		withTTLCluster(t, 1, func(c ttlCluster) {
			s, volume := c.Any(), c.Disk("n0")
			c.put(s, "short", time.Second)
			c.put(s, "long", time.Hour)

			volume.SetCapacity(volume.Used())
			for !s.Stats().DiskFull {
				_, _ = s.Put(c.ctx, "much", make([]byte, 400<<10))
			}

			time.Sleep(5 * time.Second)
			c.wantGet(s, "long", nil)
			c.wantGet(s, "short", raftstore.ErrDiskFull)
			if _, err := s.Add(c.ctx, "n", 1, raftstore.TTL(time.Hour)); !errors.Is(err, raftstore.ErrDiskFull) {
				c.t.Errorf("Add: %v", err)
			}

			if restarts {
				c.Stop("n0")
			}
			volume.SetCapacity(0)
			if restarts {
				c.Restart("n0")
			}

			c.Until("there is space", func() bool { return !c.Any().Stats().DiskFull })
			c.wantGet(c.Any(), "short", raftstore.ErrNotFound)
		})
	}
}

func TestKeysThatAreNotDueCostNoWrite(t *testing.T) {
	scale.Gate(t)

	withThree(t, false, func(f *fleet, leader, a, _ string) {
		trafficOfAMinute := func() uint64 {
			before := f.Traffic()
			time.Sleep(time.Minute)
			return f.Traffic() - before
		}
		without := trafficOfAMinute()

		_, err := f.Node(a).Put(f.t.Context(), "k", nil, raftstore.TTL(time.Hour))
		mustSucceed(f.t, err)
		time.Sleep(proofAge)

		f.SkewClock(leader, 2*time.Hour)
		changes := f.countChanges(leader, "")
		if with := trafficOfAMinute(); changes.Load() > 0 || with > without*105/100 {
			f.t.Errorf("%d changes of the disk; %d bytes of traffic, and %d before", changes.Load(), with, without)
		}
	})
}

func TestFirstTTLWhileANodeIsDown(t *testing.T) {
	for _, isVersionKnown := range []bool{true, false} {
		withTTLCluster(t, 3, func(c ttlCluster) {
			time.Sleep(2 * time.Second)
			c.Crash("n2")

			if isVersionKnown {
				time.Sleep(20 * time.Second)
				c.put(c.Follower(), "k", time.Hour)
			} else {
				c.Stop("n0")
				c.Stop("n1")
				c.Restart("n0")
				c.Restart("n1")
				if _, err := c.Follower().Add(c.ctx, "k", 1); err != nil {
					c.t.Errorf("Add: %v", err)
				}
			}

			c.Restart("n2")
			c.put(c.Node("n2"), "k", time.Hour)

			// After the switch, no version is needed again.
			for _, name := range c.Names() {
				c.Crash(name)
			}
			c.Restart("n0")
			c.Restart("n1")
			c.put(c.Node("n0"), "k", time.Hour)
		})
	}
}

func TestExpiriesHoldAfterARestore(t *testing.T) {
	withTTLCluster(t, 1, func(c ttlCluster) {
		c.put(c.Any(), "short", time.Second)
		c.put(c.Any(), "long", time.Minute)
		end := time.Now().Add(time.Minute)

		var backup bytes.Buffer
		_, err := c.Any().Backup(c.ctx, &backup)
		mustSucceed(c.t, err)
		c.Stop("n0")
		c.Wipe("n0")

		time.Sleep(50 * time.Second)
		_, err = raftstore.Restore(raftstore.Config{Name: "n0", Dir: "data", FS: c.Disk("n0")}, &backup)
		mustSucceed(c.t, err)
		c.Restart("n0")
		if n, err := c.Any().Add(c.ctx, "short", 1); n != 1 || err != nil {
			c.t.Errorf("Add: %d, %v", n, err)
		}

		joined := c.Node(c.Add(nil))
		time.Sleep(time.Until(end) - maxLateness)
		c.wantGet(joined, "long", nil)
		time.Sleep(2 * maxLateness)
		c.wantGet(joined, "long", raftstore.ErrNotFound, raftstore.Local())
	})
}
