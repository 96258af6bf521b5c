package raftstore_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

const downlinkRate = 1 << 20 // bytes a second

// narrowDownlink shares downlinkRate among the connections that a node accepts.
type narrowDownlink struct {
	clusterparts.Network
	turn chan struct{}
}

func (n narrowDownlink) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return downlinkListener{l, n.turn}, err
}

type downlinkListener struct {
	net.Listener
	turn chan struct{}
}

func (l downlinkListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return downlinkConn{c, l.turn}, nil
}

type downlinkConn struct {
	net.Conn
	turn chan struct{}
}

func (c downlinkConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), 8<<10)])
	c.turn <- struct{}{}
	time.Sleep(time.Duration(n) * time.Second / downlinkRate)
	<-c.turn
	return n, err
}

// catchUp is the outcome of catchUpUnderWrites.
type catchUp struct {
	took      time.Duration
	snapshots uint64
	logBytes  int64 // the most that the leader had on disk
}

// The sizes of catchUpUnderWrites. The threshold for a snapshot is half the state.
const (
	catchUpValue, catchUpKeys = 16 << 10, 512
	catchUpState              = catchUpValue * catchUpKeys
	catchUpSegment            = 1 << 20
)

// catchUpUnderWrites adds a replica just before the leader's next snapshot is due, which is the worst moment. It writes
// a share of the replica's link until the replica has caught up, or for a minute and a half.
func catchUpUnderWrites(t *testing.T, share float64) (result catchUp) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.SnapshotBytes, cfg.HistoryBytes = catchUpSegment, 256<<10
		}))

		leader, random, value, writes := c.Leader(), rand.NewChaCha8([32]byte{}), make([]byte, catchUpValue), 0
		write := func() {
			_, _ = random.Read(value)
			mustPut(t, ctx, leader, fmt.Sprint("k", writes%catchUpKeys), string(value))
			writes++
		}

		for writes < catchUpKeys {
			write()
		}
		time.Sleep(2 * time.Second)
		for leader.Stats().LogBytes < catchUpState/2*9/10 {
			write()
		}

		replica := c.Node(c.Add(func(cfg *raftstore.Config) {
			cfg.Network, cfg.Learner = narrowDownlink{cfg.Network, make(chan struct{}, 1)}, true
		}))

		began := time.Now()
		for leader.Revision()-replica.Revision() > 16 && time.Since(began) < 90*time.Second {
			write()
			time.Sleep(time.Duration(float64(time.Second) * catchUpValue / downlinkRate / share))
			result.logBytes = max(result.logBytes, raftstore.LogFileBytes(leader))
		}
		result.took, result.snapshots = time.Since(began), replica.Stats().Restored
	})

	return result
}

// catchUpDiskLimit is four thresholds, with the nodes' staggering, the ends of two files, and the writes of a tick.
const catchUpDiskLimit = 4*(catchUpState/2*9/8) + 4*catchUpSegment

// The replica has one and a half times the state to make up for, with a fifth of its link: 60 s at best.
func TestReplicaCatchesUpUnderWrites(t *testing.T) {
	scale.Gate(t)
	got := catchUpUnderWrites(t, 0.8)
	if got.snapshots != 1 || got.took > 75*time.Second || got.logBytes > catchUpDiskLimit {
		t.Errorf("%+v", got)
	}
}

func TestLogIsBoundedForAReplicaThatCannotCatchUp(t *testing.T) {
	scale.Gate(t)
	if got := catchUpUnderWrites(t, 1.5); got.snapshots < 2 || got.logBytes > catchUpDiskLimit {
		t.Errorf("%+v", got)
	}
}
