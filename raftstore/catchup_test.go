package raftstore_test

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// A former leader's own entries end before, at or after the end of the snapshot that it gets.
func TestSnapshotOverConflictingLog(t *testing.T) {
	for _, own := range []int{1, 2, 3, 40} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			old := c.Leader()
			name := old.Stats().Name
			mustPut(t, ctx, old, "k", "1")
			time.Sleep(time.Second)
			c.Partition([]string{name})

			for range own {
				raftstore.AppendBarrier(old)
			}

			c.Until("a new leader", func() bool { return c.Leader() != old })
			c.Kill(name) // and with it the requests that are on their way
			time.Sleep(time.Second)
			next, third := c.Leader(), c.Follower()
			raftstore.SnapshotAndEmptyLog(t, next)
			raftstore.SnapshotAndEmptyLog(t, third)
			if err := next.TransferLeadership(ctx, third.Stats().Name); err != nil {
				// third has no old request to retry.
				t.Fatal(err)
			}

			mustPut(t, ctx, third, "k", "2")
			time.Sleep(2 * time.Second)
			c.Heal()
			c.Restart(name)
			wantValue(t, timeoutContext(t, 10*time.Second), c.Node(name), "k", "2")
			if n := c.Node(name).Stats().Restored; n != 1 {
				t.Errorf("%d entries of its own: %d snapshots", own, n)
			}

			c.Crash(name)
			c.Restart(name)
			wantValue(t, ctx, c.Node(name), "k", "2")
		})
	}
}

// singleNodeWithSnapshot returns a cluster of one node that has "k" and size further bytes in a snapshot, and an empty
// log.
func singleNodeWithSnapshot(
	t *testing.T, ctx context.Context, size int, opts ...raftstoretest.Option,
) (*raftstoretest.Cluster, *raftstore.Store) {
	c := raftstoretest.New(t, 1, opts...)
	lead := c.Leader()
	mustPut(t, ctx, lead, "fill", strings.Repeat("x", size))
	mustPut(t, ctx, lead, "k", "1")
	raftstore.SnapshotAndEmptyLog(t, lead)
	return c, lead
}

func addReadReplica(c *raftstoretest.Cluster) *raftstore.Store {
	return c.Node(c.Add(func(cfg *raftstore.Config) { cfg.Learner = true }))
}

// The snapshot crosses the network once, although the leader is due for another meanwhile.
func TestSnapshotWithSlowSync(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		const size = 500 << 10
		c, lead := singleNodeWithSnapshot(t, ctx, size)
		s := addReadReplica(c)
		c.Disk(s.Stats().Name).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Sync && strings.Contains(op.Name, "snapshots") {
				time.Sleep(15 * time.Second)
			}
			return disk.Fault{}
		})

		time.Sleep(3 * time.Second)
		raftstore.SnapshotEvery(lead, 4<<10)
		for range 50 {
			mustPut(t, ctx, lead, "more", strings.Repeat("x", 6<<10))
		}

		mustPut(t, ctx, lead, "k", "2")
		wantValue(t, timeoutContext(t, 20*time.Second), s, "k", "2")
		if n := s.Stats().Restored; n != 1 || c.Traffic() > 2*size {
			t.Errorf("%d snapshots, %d bytes sent", n, c.Traffic())
		}
	})
}

// slowNetwork sends 200 kB a second on each connection that it dials.
type slowNetwork struct{ clusterparts.Network }

func (n slowNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	return slowConn{c}, err
}

type slowConn struct{ net.Conn }

func (c slowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * 5 * time.Microsecond)
	return c.Conn.Write(b)
}

func TestCatchUpOverSlowLink(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, lead := singleNodeWithSnapshot(t, ctx, 500<<10, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.Network = slowNetwork{cfg.Network}
		}))
		mustPut(t, ctx, lead, "large entry", strings.Repeat("x", 500<<10))
		wantValue(t, timeoutContext(t, 20*time.Second), addReadReplica(c), "k", "1")
	})
}

func TestLateSnapshotDropsNoEntries(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, lead := singleNodeWithSnapshot(t, ctx, 100<<10)
		s := addReadReplica(c)
		mustPut(t, ctx, s, "k", "2")

		ok, err := raftstore.SendSnapshot(lead, s, func(_ *raft.InstallSnapshotRequest, data io.Reader) io.Reader {
			return data
		})

		if n := s.Stats().Restored; !ok || err != nil || n != 1 {
			t.Fatalf("accepted %v, %v; %d snapshots", ok, err, n)
		}

		mustPut(t, ctx, s, "k", "3")
	})
}

// After a rejection the leader would go back through its log, and then send a snapshot.
func TestAppendMayBeginInASnapshot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, follower := c.Leader(), c.Follower()
		mustPut(t, ctx, follower, "k", "1")
		index, term := raftstore.Applied(follower)

		mustPut(t, ctx, follower, "k", "2")
		raftstore.SnapshotAndEmptyLog(t, follower)
		if ok, err := raftstore.SendAppendAfter(lead, follower, index, term); !ok || err != nil {
			t.Errorf("accepted %v, %v", ok, err)
		}
	})
}

func TestStalledSnapshotIsGivenUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, lead := singleNodeWithSnapshot(t, ctx, 1<<10)
		s := addReadReplica(c)
		c.Ready()

		sent := make(chan error, 1)
		go func() {
			_, err := raftstore.SendSnapshot(lead, s, func(q *raft.InstallSnapshotRequest, data io.Reader) io.Reader {
				q.LastLogIndex += 100 // so that it is needed
				return io.LimitReader(data, 100)
			})
			sent <- err
		}()

		time.Sleep(time.Second)
		mustPut(t, timeoutContext(t, 15*time.Second), s, "k", "2")
		c.Pause(s.Stats().Name)

		start := time.Now()
		if err := <-sent; err == nil || time.Since(start) > 15*time.Second {
			t.Errorf("the leader: %v after %v", err, time.Since(start))
		}
	})
}

func TestCorruptSnapshotIsReplaced(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, lead := singleNodeWithSnapshot(t, ctx, 10<<10)
		d := c.Disk(lead.Stats().Name)
		for name, data := range copyDiskFiles(t, d) {
			if strings.Contains(name, "snapshots") {
				data[len(data)/2] ^= 1
				d.WriteFile(name, data)
			}
		}
		wantValue(t, timeoutContext(t, 30*time.Second), addReadReplica(c), "k", "1")
	})
}

// Raft opens a snapshot before it knows that the follower is back, which may take until the next one.
func TestOutdatedSnapshotIsNotSent(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, lead := singleNodeWithSnapshot(t, ctx, 1)
		s := addReadReplica(c)
		wantValue(t, ctx, s, "k", "1")

		_, err := raftstore.SendSnapshot(lead, s, func(_ *raft.InstallSnapshotRequest, data io.Reader) io.Reader {
			mustPut(t, ctx, lead, "k", "2")
			raftstore.SnapshotAndEmptyLog(t, lead)
			mustPut(t, ctx, lead, "k", "3")
			return data
		})
		if err == nil {
			t.Error("the snapshot was sent")
		}
	})
}
