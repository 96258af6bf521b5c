package raftstore_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestIOStats(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		leader, follower := c.Leader(), c.Follower()
		leaderName, followerName := leader.Stats().Name, follower.Stats().Name
		c.SlowDisk(followerName, 64*time.Millisecond)
		mustPut(t, ctx, leader, "k", strings.Repeat("x", 100_000))
		time.Sleep(time.Second) // a heartbeat that opens a connection takes several round trips
		c.Delay(leaderName, followerName, 20*time.Millisecond)
		time.Sleep(2 * time.Second)

		slowest := func(l raftstore.Latencies) (bound time.Duration) {
			for i, n := range l.Counts {
				if n > 0 {
					bound = l.Bounds[i]
				}
			}
			return bound
		}

		own, other := leader.IOStats(), follower.IOStats()
		if slowest(own.LogWrites) != 125*time.Microsecond || slowest(other.LogWrites) != 64*time.Millisecond ||
			other.LogWrites.Sum < 64*time.Millisecond {
			t.Errorf("writes of a quick disk %v, and of a slow one %v", own.LogWrites, other.LogWrites)
		}

		to, from := own.Peers[followerName], other.Peers[leaderName]
		if slowest(to.RoundTrips) != 32*time.Millisecond || slowest(from.RoundTrips) != 32*time.Millisecond {
			t.Errorf("round trips of 20 ms, without the disk: %v and %v", to.RoundTrips, from.RoundTrips)
		}
		if min(to.SentBytes, from.ReceivedBytes) < 100_000 || max(to.ReceivedBytes, from.SentBytes) > 50_000 ||
			min(to.ReceivedBytes, from.SentBytes) == 0 {
			t.Errorf("the leader has %+v, the follower %+v", to, from)
		}

		c.Kill(followerName)
		time.Sleep(time.Second)
		to = leader.IOStats().Peers[followerName]
		time.Sleep(time.Second)

		for name, now := range leader.IOStats().Peers {
			if isDead := name == followerName; len(own.Peers) != 2 || isDead != (now.Failures > to.Failures) ||
				isDead && !slices.Equal(now.RoundTrips.Counts, to.RoundTrips.Counts) {
				t.Errorf("%s is dead, and %s has %+v", followerName, name, now)
			}
		}
	})
}
