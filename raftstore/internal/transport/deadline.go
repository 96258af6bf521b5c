package transport

import (
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

const (
	bytesPerTimeout = 128 << 10 // the least that a peer is expected to take in during one RPCTimeout
	maxBuffered     = 4 << 20   // what the kernel may have accepted and not delivered
)

// timeForBytes returns how long a peer may need for n bytes, on top of the time of a small request.
func timeForBytes(n int64, timeout time.Duration) time.Duration {
	return time.Duration(n/bytesPerTimeout) * timeout
}

// sizedStream dials connections whose deadlines follow the size of a request. Raft gives a batch of many megabytes the
// time of a heartbeat, and on a slow link would send it again for ever.
type sizedStream struct {
	raft.StreamLayer
	endpoint *rpc.Endpoint
}

func (s sizedStream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id := strings.TrimSuffix(string(to), pushSuffix)
	c, err := s.StreamLayer.Dial(raft.ServerAddress(id), timeout)
	if err != nil {
		return nil, err
	}

	slack := func() time.Duration { return LossRoundTrips * s.endpoint.SlowRoundTrip(datadir.NodeID(id)) }
	return &sizedConn{Conn: c, timeout: timeout, slack: slack}, nil
}

// sizedConn carries one request at a time, which begins with SetDeadline.
type sizedConn struct {
	net.Conn
	timeout time.Duration
	slack   func() time.Duration // for a slow link
	written int64                // of the current request
}

func (c *sizedConn) SetDeadline(t time.Time) error {
	c.written = 0
	if !t.IsZero() {
		t = t.Add(c.slack())
	}
	return c.Conn.SetDeadline(t)
}

func (c *sizedConn) Write(b []byte) (int, error) {
	c.written += int64(len(b))
	if extra := timeForBytes(min(c.written, maxBuffered), c.timeout); extra > 0 {
		extra += c.slack()
		_ = c.Conn.SetDeadline(time.Now().Add(c.timeout + extra)) // if the connection is broken, Write says so
	}
	return c.Conn.Write(b)
}
