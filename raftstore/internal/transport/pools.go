package transport

import (
	"maps"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// connPools holds the outbound connections. A raft.NetworkTransport can only close those to all peers at once, so each
// pool is a transport of its own. It is safe for concurrent use.
type connPools struct {
	dial    func(datadir.NodeID) (net.Conn, error)
	timeout time.Duration
	logger  hclog.Logger

	mu    sync.Mutex
	pools map[poolKey]*raft.NetworkTransport
}

// poolKey names a pool. A push that took the connection of replication would make the next entry wait for a new one.
type poolKey struct {
	peer     datadir.NodeID
	isPushes bool
}

// forRequests returns the pool for all that a node sends to a peer, except pushes and snapshots.
func (c *connPools) forRequests(id raft.ServerID) *raft.NetworkTransport {
	return c.ensurePool(poolKey{peer: datadir.NodeID(id)})
}

// forPushes returns the pool for pushes of the commit index.
func (c *connPools) forPushes(id raft.ServerID) *raft.NetworkTransport {
	return c.ensurePool(poolKey{peer: datadir.NodeID(id), isPushes: true})
}

func (c *connPools) ensurePool(key poolKey) *raft.NetworkTransport {
	c.mu.Lock()
	defer c.mu.Unlock()

	if pool := c.pools[key]; pool != nil {
		return pool
	}

	stream := outboundStream(func() (net.Conn, error) { return c.dial(key.peer) })
	pool := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, ServerAddressProvider: stream, MaxPool: 3, Timeout: c.timeout, Logger: c.logger,
	})
	if c.pools == nil {
		c.pools = map[poolKey]*raft.NetworkTransport{}
	}
	c.pools[key] = pool
	return pool
}

// releaseExcept closes the connections to all other peers. One that is in use is closed after its request.
func (c *connPools) releaseExcept(members []datadir.NodeID) {
	var released []*raft.NetworkTransport
	c.mu.Lock()
	maps.DeleteFunc(c.pools, func(key poolKey, pool *raft.NetworkTransport) bool {
		isGone := !slices.Contains(members, key.peer)
		if isGone {
			released = append(released, pool)
		}
		return isGone
	})
	c.mu.Unlock()

	for _, pool := range released {
		_ = pool.Close()
		pool.CloseStreams()
	}
}

// retryOnNewConn sends a request that may be repeated. Heartbeats test only a leader's connections for replication.
// All others may have broken long ago, which says nothing about the peer.
func retryOnNewConn(pool *raft.NetworkTransport, send func() error) error {
	if send() == nil {
		return nil
	}

	pool.CloseStreams()
	return send()
}

// outboundStream is a stream layer that only dials, and always the same peer.
type outboundStream func() (net.Conn, error)

func (dial outboundStream) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return dial() }

// ServerAddr makes all requests share the pool's connections, whatever address a configuration has.
func (outboundStream) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

// Accept ends the goroutine that each raft.NetworkTransport starts to listen. An error would only make it try again.
func (outboundStream) Accept() (net.Conn, error) {
	runtime.Goexit()
	return nil, net.ErrClosed
}

func (outboundStream) Addr() net.Addr { return nil }

func (outboundStream) Close() error { return nil }
