package raftstore_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// meteredNetwork limits the bandwidth of each connection that it dials, and records the largest request.
type meteredNetwork struct {
	clusterparts.Network
	perByte time.Duration
	largest *atomic.Int64
}

func (n meteredNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &meteredConn{Conn: c, network: n}, nil
}

type meteredConn struct {
	net.Conn
	network meteredNetwork
	request atomic.Int64 // bytes since the last response
}

func (c *meteredConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * c.network.perByte)
	if size := c.request.Add(int64(len(b))); size > c.network.largest.Load() {
		c.network.largest.Store(size)
	}
	return c.Conn.Write(b)
}

func (c *meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.request.Store(0)
	return n, err
}

// A request holds all entries that were read for it, so its size is also what it takes in memory.
func TestBacklogIsSentInBoundedRequests(t *testing.T) {
	scale.Gate(t)

	for name, row := range map[string]struct {
		entries, valueBytes int
		perByte             time.Duration
		atLeast, atMost     int64 // bytes of the largest request
	}{
		"small entries": {entries: 4000, valueBytes: 1000, atLeast: 512 << 10, atMost: 1<<20 + 2000},
		"large entries": {entries: 100, valueBytes: 100 << 10, atMost: 33 * 100 << 10},
		"10 kB/s":       {entries: 2000, valueBytes: 10, perByte: 100 * time.Microsecond, atMost: 129 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				var largest atomic.Int64
				c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
					cfg.Network = meteredNetwork{cfg.Network, row.perByte, &largest}
					cfg.HeartbeatTimeout, cfg.SnapshotBytes = 0, 0 // the defaults
				}))

				lead := c.Leader()
				for range row.entries {
					mustPut(t, ctx, lead, "fill", strings.Repeat("x", row.valueBytes))
				}
				mustPut(t, ctx, lead, "k", "1")

				wantValue(t, timeoutContext(t, 50*time.Second), addReadReplica(c), "k", "1")
				if size := largest.Load(); size < row.atLeast || size > row.atMost {
					t.Errorf("the largest request had %d bytes, want %d to %d", size, row.atLeast, row.atMost)
				}
			})
		})
	}
}
