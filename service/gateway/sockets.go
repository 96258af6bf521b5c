package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/udpbatch"
)

// ListenError means that an address cannot be bound.
type ListenError struct {
	Addr      string
	Listeners []string // the names of those that share it
	Err       error
}

func (e *ListenError) Error() string {
	return fmt.Sprintf("gateway: listening on %s for %q: %v", e.Addr, e.Listeners, e.Err)
}

func (e *ListenError) Unwrap() error { return e.Err }

// socket is a bound address. It stays as long as the routes have a port with its key, whatever the protocol.
type socket struct {
	gateway *Gateway
	key     portKey
	addr    netip.AddrPort
	last    atomic.Pointer[snapshot] // the latest that has the key

	closed context.Context
	cancel context.CancelFunc

	packets  udpbatch.Socket // for UDP; the rest is for TCP
	listener net.Listener
	server   *http.Server
	accepted chan net.Conn // ready for the server
	retired  chan struct{} // closed when the server takes no more of them
}

// currentRoutes returns the routes for a new request from a peer. One that was on its way when the socket closed gets
// those that it had last.
func (s *socket) currentRoutes(peer netip.Addr) (*snapshot, *port) {
	current := s.gateway.snapshot.Load()
	if p := current.portByKey[s.key]; p != nil {
		return current, p.forFamilyOf(peer)
	}
	last := s.last.Load()
	return last, last.portByKey[s.key].forFamilyOf(peer)
}

// bindSockets returns sockets for the ports of routes that have none yet. After an error all is as it was. It needs
// g.mu.
func (g *Gateway) bindSockets(routes *Routes) ([]*socket, error) {
	// ":80" and "10.0.0.1:80" cannot be bound together, so a socket that goes makes way for one on its port.
	var free, taken []*port
	var inTheWay []*socket
	for _, p := range routes.ports {
		if p.key.addr == "" || g.sockets[p.key] != nil || routes.portByKey[p.key] != p {
			continue
		}

		before := len(inTheWay)
		for key, s := range g.sockets {
			if routes.portByKey[key] == nil && s.overlapsWith(p.key) {
				inTheWay = append(inTheWay, s)
			}
		}

		if len(inTheWay) > before {
			taken = append(taken, p)
		} else {
			free = append(free, p)
		}
	}

	opened, err := g.bindAllOrNone(free)
	if err != nil {
		return nil, err
	}

	for _, s := range inTheWay {
		s.closeSocket()
		delete(g.sockets, s.key)
	}

	more, err := g.bindAllOrNone(taken)
	if err == nil {
		return append(opened, more...), nil
	}

	for _, s := range opened {
		s.closeSocket()
	}

	current := g.snapshot.Load()
	restored, restoreErr := g.bindSockets(current.Routes)
	g.switchSockets(current, restored)
	return nil, errors.Join(err, restoreErr)
}

func (s *socket) overlapsWith(key portKey) bool {
	host, port, _ := net.SplitHostPort(key.addr)
	ownHost, _, _ := net.SplitHostPort(s.key.addr)
	return key.isUDP == s.key.isUDP && port == fmt.Sprint(s.addr.Port()) &&
		(host == "" || ownHost == "" || host == ownHost)
}

func (g *Gateway) bindAllOrNone(ports []*port) (opened []*socket, err error) {
	for _, p := range ports {
		s, bindErr := g.bindSocket(p.key)
		if bindErr == nil {
			opened = append(opened, s)
			continue
		}

		failed := &ListenError{Addr: p.key.addr, Err: bindErr}
		for _, l := range p.listeners {
			failed.Listeners = append(failed.Listeners, l.name)
		}

		err = errors.Join(err, failed)
	}

	if err == nil {
		return opened, nil
	}

	for _, s := range opened {
		s.closeSocket()
	}

	return nil, err
}

func (g *Gateway) bindSocket(key portKey) (s *socket, err error) {
	s = &socket{gateway: g, key: key}
	var local net.Addr
	if key.isUDP {
		s.packets, err = listenUDP(g.ctx, g.network, key.addr)
		if err != nil {
			return nil, err
		}
		local = s.packets.LocalAddr()
	} else {
		s.listener, err = g.listen(g.ctx, key.addr)
		if err != nil {
			return nil, err
		}
		local = s.listener.Addr()
	}

	s.addr, _ = netip.ParseAddrPort(local.String())
	s.closed, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

func listenUDP(ctx context.Context, network clusterparts.Network, addr string) (udpbatch.Socket, error) {
	if _, isSystem := network.(clusterparts.SystemNetwork); isSystem {
		return udpbatch.ListenWhole(ctx, addr)
	}
	conn, err := network.ListenPacket(ctx, "udp", addr)
	if err != nil {
		return nil, err
	}
	return udpbatch.WholeFromPacketConn(conn), nil
}

// switchSockets starts the opened sockets, and closes those that the current snapshot does not have. It needs g.mu.
func (g *Gateway) switchSockets(current *snapshot, opened []*socket) {
	for key, s := range g.sockets {
		if current.portByKey[key] != nil {
			s.last.Store(current)
			continue
		}
		s.closeSocket()
		delete(g.sockets, key)
	}

	for _, s := range opened {
		s.last.Store(current)
		g.sockets[s.key] = s
		g.log.Info("listening", "addr", s.addr, "protocol", current.portByKey[s.key].protocol)

		if s.key.isUDP {
			g.work.Go(s.relayDatagrams)
			continue
		}

		s.server, s.accepted, s.retired = g.newHTTPServer(), make(chan net.Conn), make(chan struct{})
		g.work.Go(s.acceptClients)
		g.work.Go(s.serveHTTPClients)
	}
}

// closeSockets needs g.mu.
func (g *Gateway) closeSockets() { g.switchSockets(&snapshot{Routes: &Routes{}}, nil) }

// closeSocket frees the address at once. Connections finish what they have.
func (s *socket) closeSocket() {
	s.cancel()
	if s.key.isUDP {
		s.packets.Close()
	} else {
		s.listener.Close()
	}
}

// pauseAfterError waits after a failed accept or read, as for too many open files. It reports whether the socket is
// still open.
func (s *socket) pauseAfterError(err error, sampler *logSampler) bool {
	if s.closed.Err() == nil && sampler.isDue() {
		s.gateway.log.Warn("accepting failed", "addr", s.addr, "error", err)
	}
	return retry.Sleep(s.closed, 50*time.Millisecond)
}

func (s *socket) acceptClients() {
	g := s.gateway
	defer s.retireServer()

	var pace acceptPacer
	defer pace.stopPacing()

	var sampler logSampler
	for {
		pace.maybePause()
		conn, err := s.listener.Accept()
		if err != nil {
			if !s.pauseAfterError(err, &sampler) {
				return
			}
			continue
		}

		c := &clientConn{Conn: conn, socket: s, remote: conn.RemoteAddr(), local: conn.LocalAddr()}
		if !g.clients.admitClient(c, &g.limits) {
			conn.Close()
			continue
		}

		if _, p := c.currentRoutes(); p.protocol == HTTP && !p.proxyProtocol {
			s.passToServer(c)
		} else {
			g.work.Go(c.serveClient)
		}
	}
}

// firstRequestTime is how long a closed socket waits for the first request of a connection that it has accepted.
const firstRequestTime = 2 * time.Second

// retireServer follows the socket's closing. http.Server.Shutdown drops a request that arrives after it, and a client
// repeats that only on a connection that it has used before.
func (s *socket) retireServer() {
	defer close(s.retired)
	s.server.SetKeepAlivesEnabled(false)
	ctx, cancel := context.WithTimeout(s.gateway.ctx, min(firstRequestTime, s.gateway.limits.Drain))
	defer cancel()
	for s.gateway.clients.hasUnused(s) && retry.Sleep(ctx, 10*time.Millisecond) {
	}
}

// hasUnused reports whether a connection of the socket has had no request and is no tunnel.
func (s *clientSet) hasUnused(at *socket) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.open {
		if c.socket == at && c.peer.Load() == nil && c.tunnel.Load() == nil {
			return true
		}
	}
	return false
}

func (s *socket) passToServer(conn net.Conn) {
	select {
	case s.accepted <- conn:
	case <-s.retired:
		conn.Close()
	}
}

func (s *socket) serveHTTPClients() {
	s.server.Serve(acceptedConns{s}) //nolint:errcheck // it ends when the server is retired
	ctx, cancel := context.WithTimeout(s.gateway.ctx, s.gateway.limits.Drain)
	defer cancel()
	if s.server.Shutdown(ctx) != nil {
		s.server.Close()
	}
}

// acceptedConns is the listener of a socket's HTTP server.
type acceptedConns struct{ *socket }

func (a acceptedConns) Accept() (net.Conn, error) {
	select {
	case conn := <-a.accepted:
		return conn, nil
	case <-a.retired:
		return nil, net.ErrClosed
	}
}

func (a acceptedConns) Close() error   { return nil }
func (a acceptedConns) Addr() net.Addr { return a.listener.Addr() }

type clientConnKey struct{}

func (g *Gateway) newHTTPServer() *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)

	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			g.serveRequest(w, r, r.Context().Value(clientConnKey{}).(*clientConn))
		}),
		Protocols:           &protocols,
		MaxHeaderBytes:      g.limits.HeaderBytes,
		MaxHeaderValueCount: max(g.limits.HeaderBytes/bytesPerHeaderValue, http.DefaultMaxHeaderValueCount),
		ReadHeaderTimeout:   g.limits.Handshake,
		IdleTimeout:         g.limits.KeepAlive,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: g.limits.Streams, WriteByteTimeout: g.limits.Idle,
			MaxReadFrameSize: 16 << 10, // the default would let each connection hold a buffer of 1 MiB
			// Streams that wait must not use up the window of the connection (RFC 9113 section 5.2).
			MaxReceiveBufferPerStream: g.limits.StreamWindow,
			MaxReceiveBufferPerConnection: min(g.limits.Streams, math.MaxInt32/g.limits.StreamWindow) *
				g.limits.StreamWindow,
		},
		ErrorLog:    slog.NewLogLogger(g.log.Handler(), slog.LevelDebug),
		BaseContext: func(net.Listener) context.Context { return g.ctx },
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, clientConnKey{}, clientConnOf(conn))
		},
		ConnState: g.trackConnState,
	}
}

// trackConnState lets Close wait for the server's goroutines, and tells which connections are idle.
func (g *Gateway) trackConnState(conn net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		g.work.running.Add(1)
	case http.StateClosed, http.StateHijacked:
		g.work.leave()
	default:
		clientConnOf(conn).setIdle(state == http.StateIdle)
	}
}

// bytesPerHeaderValue is the share of Limits.HeaderBytes that allows a request one more header. A parsed header takes
// far more memory than its shortest line, so their number needs a bound too.
const bytesPerHeaderValue = 16
