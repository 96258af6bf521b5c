package rpc

import (
	"sync/atomic"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/latency"
)

// Traffic counts what a node exchanges with one peer. The Endpoint counts the bytes, and its users the rest.
type Traffic struct {
	Sent, Received atomic.Uint64 // bytes after the hello, without those of TLS
	Failures       atomic.Uint64
	RoundTrips     latency.Histogram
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
