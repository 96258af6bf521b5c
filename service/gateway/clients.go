package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// clientConn is a client's TCP connection, beneath any TLS.
type clientConn struct {
	net.Conn
	socket *socket

	// Set before the first request.
	remote, local net.Addr   // by the PROXY protocol, if there is one
	unread        []byte     // read to route the connection, and to be read again
	serverName    string     // normalized
	tls           *serverTLS // nil: the gateway has not terminated TLS

	idleSince           atomic.Int64 // in Unix nanoseconds; 0: it is busy
	isDraining          atomic.Bool  // it was open when DrainConnections was called
	requests, cancelled atomic.Int64
	tunnel              atomic.Pointer[tunnel] // nil: it is none
	login               loginSlot
	peer                atomic.Pointer[peerAddr] // nil before the first request

	verifyOnce  sync.Once
	certificate *x509.Certificate // the client's, if it is valid
}

func clientConnOf(conn net.Conn) *clientConn {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	return conn.(*clientConn)
}

// currentRoutes goes by the socket's own peer, whatever a PROXY header has said.
func (c *clientConn) currentRoutes() (*snapshot, *port) {
	peer, _ := c.Conn.RemoteAddr().(*net.TCPAddr)
	return c.socket.currentRoutes(peer.AddrPort().Addr())
}

func (c *clientConn) RemoteAddr() net.Addr { return c.remote }
func (c *clientConn) LocalAddr() net.Addr  { return c.local }
func (c *clientConn) CloseWrite() error    { return closeWrite(c.Conn) }

func (c *clientConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		c.unread = nil
	}
	return n, nil
}

func (c *clientConn) Close() error {
	defer c.socket.gateway.clients.forgetClient(c)
	c.login.close()
	return c.Conn.Close()
}

func closeWrite(conn net.Conn) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

func (c *clientConn) setIdle(isIdle bool) {
	since := int64(0)
	if isIdle {
		since = time.Now().UnixNano()
	}
	c.idleSince.Store(since)
}

// rapidResetTime tells a flood from the usual end of a long poll or a silent gRPC watch, which is also a cancellation.
const rapidResetTime = time.Second

// countRequest closes a connection that mostly cancels its requests before they are answered. Each of those costs a
// backend work and a connection, and the client next to nothing (CVE-2023-44487).
func (c *clientConn) countRequest(isCancelled bool, maxStreams int) {
	all := c.requests.Add(1)
	if !isCancelled {
		return
	}
	if cancelled := c.cancelled.Add(1); cancelled >= 5*int64(maxStreams) && 2*cancelled > all && c.Close() == nil {
		c.socket.gateway.clients.dropped.Add(1)
	}
}

// clientSet is all open connections of clients.
type clientSet struct {
	accepted, dropped atomic.Uint64

	mu       sync.Mutex
	open     map[*clientConn]struct{}
	isClosed bool
	emptied  chan struct{} // closed when open becomes empty; nil: nobody waits
}

// evictionSample is how many entries of a full table are compared to find one to drop. Go's maps start each iteration
// at random.
const evictionSample = 16

// admitClient makes room if it must. Connections that have sent no complete request are the idle ones of a slow attack,
// so they make way for new clients instead of locking them out.
func (s *clientSet) admitClient(c *clientConn, limits *Limits) bool {
	c.setIdle(true)
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isClosed {
		return false
	}

	if len(s.open) >= limits.Connections {
		s.dropped.Add(1)
		victim := s.findLongIdle(limits.Idle)
		if victim == nil {
			return false
		}
		delete(s.open, victim)
		victim.Conn.Close()
	}

	if s.open == nil {
		s.open = map[*clientConn]struct{}{}
	}

	s.open[c] = struct{}{}
	s.accepted.Add(1)
	return true
}

// findLongIdle takes a tunnel only as a last resort, since its client loses more than a connection.
func (s *clientSet) findLongIdle(tunnelSilence time.Duration) *clientConn {
	var oldest, silentTunnel *clientConn
	oldestSince, idle, seen := int64(0), 0, 0
	for c := range s.open {
		if since := c.idleSince.Load(); since != 0 {
			idle++
			if oldest == nil || since < oldestSince {
				oldest, oldestSince = c, since
			}
		} else if t := c.tunnel.Load(); t != nil && t.silentFor() >= tunnelSilence {
			silentTunnel, tunnelSilence = c, t.silentFor()
		}

		seen++
		if idle == evictionSample || seen == evictionSample*evictionSample {
			break
		}
	}

	return cmp.Or(oldest, silentTunnel)
}

func (s *clientSet) forgetClient(c *clientConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c)
	if len(s.open) == 0 && s.emptied != nil {
		close(s.emptied)
		s.emptied = nil
	}
}

func (s *clientSet) closeClients() {
	s.mu.Lock()
	s.isClosed = true
	all := slices.Collect(maps.Keys(s.open))
	s.mu.Unlock()
	for _, c := range all {
		c.Close()
	}
}

func (s *clientSet) waitUntilEmpty(ctx context.Context) {
	s.mu.Lock()
	if len(s.open) == 0 {
		s.mu.Unlock()
		return
	}

	if s.emptied == nil {
		s.emptied = make(chan struct{})
	}

	emptied := s.emptied
	s.mu.Unlock()
	select {
	case <-emptied:
	case <-ctx.Done():
	}
}

func (s *clientSet) countOpen() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.open)
}
