package scenarios

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// locker is a node or a client.
type locker interface {
	Lock(context.Context, string, ...raftstore.HoldOption) (*raftstore.Held, error)
}

// checkLocks lets each locker take a lock of its own at the first attempt, and keep it for a minute.
func checkLocks(t *testing.T, lockers map[string]locker) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	var holders sync.WaitGroup
	for name, l := range lockers {
		holders.Go(func() {
			held, err := l.Lock(ctx, name)
			if err != nil {
				t.Errorf("%s does not get its lock: %v", name, err)
				return
			}

			time.Sleep(time.Minute)
			if err := held.Err(); err != nil {
				t.Errorf("%s does not keep its lock: %v", name, err)
			}
		})
	}
	holders.Wait()
}

// keepWriting makes each write wait for an earlier one.
func keepWriting(t *testing.T, s *raftstore.Store) {
	var writers sync.WaitGroup
	t.Cleanup(writers.Wait)
	for i := range 3 {
		writers.Go(func() {
			for time.Sleep(time.Duration(i) * time.Second); t.Context().Err() == nil; time.Sleep(time.Second) {
				_, _ = s.Put(t.Context(), "load", nil) // only the load matters
			}
		})
	}
}

// A lock's lease lasts 5 s.
func TestLocksOnSlowDisks(t *testing.T) {
	for _, delay := range []time.Duration{2 * time.Second, 4 * time.Second, 6 * time.Second, 12 * time.Second} {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := raftstoretest.New(t, 3)
				remote, err := storeclient.Open(storeclient.Config{
					Servers: []string{c.Addr(c.Follower().Stats().Name)}, Network: c.Network("client"),
				})
				if err != nil {
					t.Fatal(err)
				}
				defer remote.Close()

				lockers := map[string]locker{"client": remote}
				for _, name := range c.Names() {
					c.SlowDisk(name, delay)
					lockers[name] = c.Node(name)
				}

				keepWriting(t, c.Leader())
				time.Sleep(30 * time.Second)
				checkLocks(t, lockers)
			})
		})
	}
}

// The leader counts the lease's time while the follower has yet to learn that it has the lease.
func TestLockOnALaggingFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		follower := c.Follower()
		c.SlowDisk(follower.Stats().Name, 4*time.Second)

		keepWriting(t, c.Leader())
		time.Sleep(30 * time.Second)
		checkLocks(t, map[string]locker{"a": follower, "b": follower})
	})
}

// The next server has the lease already, and so cannot tell that it is the caller's.
func TestGrantOnSlowDisksOutlivesItsServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		leader := c.Leader()
		c.Delay("client", leader.Stats().Name, 50*time.Millisecond) // so that the client prefers a follower
		remote, err := storeclient.Open(storeclient.Config{
			Servers: []string{c.Addr(c.Follower().Stats().Name)}, Network: c.Network("client"),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer remote.Close()

		for _, name := range c.Names() {
			c.SlowDisk(name, 6*time.Second)
		}

		var holder sync.WaitGroup
		holder.Go(func() { checkLocks(t, map[string]locker{"client": remote}) })

		// Raft chooses at random between its next write and a commit, so the grant may take ten syncs or more.
		for began := time.Now(); leader.Stats().Leases == 0; time.Sleep(100 * time.Millisecond) {
			if time.Since(began) > 4*time.Minute {
				t.Fatal("the leader does not get the lease")
			}
		}
		c.Kill(remote.Stats().Server)
		holder.Wait()
	})
}

// A probe gives a disk 1 s. At exactly that, chance decides which disks pass, and a leader whose disk does not hands
// over. So the delays lie on both sides of it.
func TestRestartOnSlowDisks(t *testing.T) {
	for _, delay := range []time.Duration{
		900 * time.Millisecond, 1200 * time.Millisecond, 2 * time.Second, 4 * time.Second, 8 * time.Second,
	} {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := raftstoretest.New(t, 3)
				for _, name := range c.Names() {
					c.Kill(name)
				}
				for _, name := range c.Names() {
					c.Restart(name)
				}

				lockers := map[string]locker{}
				for _, name := range c.Names() {
					c.SlowDisk(name, delay)
					lockers[name] = c.Node(name)
				}

				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), 60*delay)
				defer cancel()
				if err := c.Any().WaitReady(ctx); err != nil {
					t.Fatalf("in term %d: %v", c.Any().Stats().Term, err)
				}

				t.Logf("ready after %v, in term %d", time.Since(began), c.Any().Stats().Term)
				checkLocks(t, lockers)
			})
		})
	}
}
