package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// quietTime is how long a connection must have been idle before a request is unlikely to cross its closing.
const quietTime = 2 * time.Second

// DrainConnections prepares a [Gateway.Shutdown] that fails no request of a client with a keep-alive connection.
// Shutdown closes idle connections at once, and an HTTP/1.1 request that is just on its way is then lost.
//
// From the call on, each HTTP/1.1 response tells its client to close the connection. So does the next response on each
// HTTP/2 connection that is already open. The gateway still accepts connections and serves all requests.
// DrainConnections returns nil when each connection that was open at the call has ended or has been idle for 2 s, and
// ctx's error if ctx ends first. The call cannot be undone, and does not affect [Gateway.ServeHTTP].
func (g *Gateway) DrainConnections(ctx context.Context) error {
	g.endsKeepAlive.Store(true)

	awaited := g.clients.markDraining()
	for {
		awaited = g.clients.dropDrained(awaited)
		if len(awaited) == 0 {
			return nil
		}

		if !retry.Sleep(ctx, 20*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// isLastOfConnection spares the HTTP/2 connections that clients make during a drain. Each GOAWAY makes a client repeat
// requests, and Shutdown ends such a connection safely.
func (x *exchange) isLastOfConnection() bool {
	if x.conn == nil || !x.gateway.endsKeepAlive.Load() {
		return false
	}
	return x.request.ProtoMajor == 1 || x.conn.isDraining.Load()
}

// markDraining returns the open connections.
func (s *clientSet) markDraining() []*clientConn {
	s.mu.Lock()
	defer s.mu.Unlock()

	for c := range s.open {
		c.isDraining.Store(true)
	}

	return slices.Collect(maps.Keys(s.open))
}

// dropDrained removes the connections that have ended or are quiet.
func (s *clientSet) dropDrained(conns []*clientConn) []*clientConn {
	s.mu.Lock()
	defer s.mu.Unlock()

	quietSince := time.Now().Add(-quietTime).UnixNano()
	return slices.DeleteFunc(conns, func(c *clientConn) bool {
		_, isOpen := s.open[c]
		idleSince := c.idleSince.Load()
		return !isOpen || idleSince != 0 && idleSince <= quietSince
	})
}
