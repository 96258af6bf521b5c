package rpc

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// StreamLayer provides the connections of Raft's transport. Its addresses are node IDs, because Raft stores a vote as
// the candidate's address, and a network address can pass to another node.
type StreamLayer struct {
	endpoint *Endpoint
	accepted chan *raftConn
	once     sync.Once
	closed   chan struct{}
	inUse    sync.WaitGroup // connections that Raft has accepted and not closed yet
}

// raftConn is an inbound connection that Raft's transport owns. Closing it is the last action of the goroutine that
// serves it.
type raftConn struct {
	*conn
	once    sync.Once
	onClose func()
}

func (c *raftConn) Close() error {
	defer c.once.Do(c.onClose)
	return c.conn.Close()
}

// RaftStreamLayer returns the stream layer for Raft's transport.
func (e *Endpoint) RaftStreamLayer() *StreamLayer { return e.raft }

type idAddr datadir.NodeID

func (idAddr) Network() string  { return "raftstore" }
func (a idAddr) String() string { return string(a) }

// Addr is the node's ID.
func (t *StreamLayer) Addr() net.Addr { return idAddr(t.endpoint.cfg.Identity().ID) }

// Close ends Accept. The Endpoint closes the connections.
func (t *StreamLayer) Close() error {
	t.once.Do(func() { close(t.closed) })
	return nil
}

// Accept returns the next connection for Raft. It fails only after Close, because Raft's transport treats an earlier
// error as a fault.
func (t *StreamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-t.accepted:
		return c, nil
	case <-t.closed:
		return nil, net.ErrClosed
	}
}

// Dial opens a Raft connection to the node with this ID.
func (t *StreamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.endpoint.ctx, timeout)
	defer cancel()
	c, err := t.endpoint.dialNode(ctx, purposeRaft, datadir.NodeID(to))
	if err != nil {
		return nil, err
	}
	return c, nil
}
