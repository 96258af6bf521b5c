package rpc

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/latency"
)

// Traffic counts what a node exchanges with one peer. The Endpoint counts the bytes, and its users the rest.
type Traffic struct {
	Sent, Received atomic.Uint64 // bytes after the hello, without those of TLS
	Failures       atomic.Uint64
	RoundTrips     latency.Histogram

	mu     sync.Mutex
	recent []time.Duration // the last round trips, including those of dials
}

// RecordRoundTrip takes the time of a request that needs no disk.
func (t *Traffic) RecordRoundTrip(took time.Duration) {
	t.RoundTrips.Add(took)
	t.recordLatency(took)
}

func (t *Traffic) recordLatency(took time.Duration) {
	const samples = 3

	t.mu.Lock()
	defer t.mu.Unlock()

	if len(t.recent) == samples {
		t.recent = slices.Delete(t.recent, 0, 1)
	}
	t.recent = append(t.recent, took)
}

// RoundTrip returns the shortest of the last few round trips, so that a pause or a lost packet delays no failover. It
// is 0 until one has been measured.
func (t *Traffic) RoundTrip() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(t.recent) == 0 {
		return 0
	}
	return slices.Min(t.recent)
}

// SlowRoundTrip returns the longest round trip to any of some nodes, by which timeouts grow. It is 0 if the plain
// timeouts suit all links, as on a LAN, and at most half of Config.Timeout.
func (e *Endpoint) SlowRoundTrip(to ...datadir.NodeID) (longest time.Duration) {
	for _, id := range to {
		longest = max(longest, e.TrafficWith(id).RoundTrip())
	}
	return e.clampRoundTrip(longest)
}

func (e *Endpoint) clampRoundTrip(d time.Duration) time.Duration {
	if d < e.cfg.Timeout/10 {
		return 0
	}
	return min(d, e.cfg.Timeout/2)
}

// TrafficWith returns the counters for a node's name, so that they go on when it has lost its directory.
func (e *Endpoint) TrafficWith(id datadir.NodeID) *Traffic {
	e.mu.Lock()
	defer e.mu.Unlock()

	t := e.traffic[id.Name()]
	if t == nil {
		t = new(Traffic)
		if len(e.traffic) < maxPeerAddrs {
			e.traffic[id.Name()] = t
		}
	}

	return t
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.traffic != nil {
		c.traffic.Received.Add(uint64(n))
	}
	return n, err
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if c.traffic != nil {
		c.traffic.Sent.Add(uint64(n))
	}
	return n, err
}
