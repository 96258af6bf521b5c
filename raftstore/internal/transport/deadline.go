package transport

import (
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

const (
	bytesPerTimeout = 128 << 10 // the least that a peer is expected to take in during one RPCTimeout
	maxBuffered     = 4 << 20   // what the kernel may have accepted and not delivered
)

// timeForBytes returns how long a peer may need for n bytes, on top of the time of a small request.
func timeForBytes(n int64, timeout time.Duration) time.Duration {
	return time.Duration(n/bytesPerTimeout) * timeout
}

// dialSized dials a connection whose deadlines follow the size of a request. Raft gives a batch of many megabytes the
// time of a heartbeat, and on a slow link would send it again for ever.
func (t *Transport) dialSized(id datadir.NodeID) (net.Conn, error) {
	c, err := t.cfg.RPC.RaftStreamLayer().Dial(raft.ServerAddress(id), t.cfg.RPCTimeout)
	if err != nil {
		return nil, err
	}

	slack := func() time.Duration { return LossRoundTrips * t.cfg.RPC.SlowRoundTrip(id) }
	return &sizedConn{Conn: c, timeout: t.cfg.RPCTimeout, slack: slack}, nil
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
