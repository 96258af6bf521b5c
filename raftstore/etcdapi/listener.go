package etcdapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
)

// One port serves gRPC and the JSON gateway, as etcd's does. A connection that begins with HTTP/2's preface goes to
// gRPC's own server, which is faster than gRPC through net/http. Over TLS, HTTP/1.1 is preferred, so only gRPC clients
// end up with HTTP/2.

const handshakeTimeout = 10 * time.Second

var http2Preface = []byte("PRI ")

type boundListener struct {
	net.Listener
	cfg              Listener
	addr             netip.AddrPort
	needsCredentials bool
}

// bindListeners binds all addresses or none. Config.Listen is the first.
func bindListeners(cfg *Config) (bound []boundListener, err error) {
	for i, wanted := range cfg.allListeners() {
		l := boundListener{cfg: wanted}
		l.Listener, err = cfg.Network.Listen(context.Background(), "tcp", wanted.Addr)
		if err != nil {
			closeListeners(bound)
			return nil, fmt.Errorf("etcdapi: %w: %w", raftstore.ErrListen, err)
		}

		if a, err := netip.ParseAddrPort(l.Addr().String()); err == nil {
			l.addr = netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
		}

		actual := l.Addr().String()
		l.needsCredentials = cfg.needsCredentials(wanted, wanted.Addr) || cfg.needsCredentials(wanted, actual)
		bound = append(bound, l)

		// A resolver or a Network may have made another address of a loopback one.
		if err := cfg.checkExposure(i, actual); err != nil {
			closeListeners(bound)
			return nil, err
		}
	}

	return bound, nil
}

func closeListeners(listeners []boundListener) {
	for _, l := range listeners {
		_ = l.Close()
	}
}

func (s *Server) acceptConnections(listener boundListener, forRPC, forWeb *connQueue) {
	tlsConfig := listener.adaptTLS(listener.cfg.TLS)
	for s.ctx.Err() == nil {
		raw, err := listener.Accept()
		if err != nil { // the server stops, or the process is out of file descriptors for now
			select {
			case <-time.After(50 * time.Millisecond):
			case <-s.ctx.Done():
			}
			continue
		}

		if !listener.cfg.MonitoringOnly && s.isFull() {
			_ = raw.Close()
			continue
		}

		platform.Clients.Add(1)
		s.goroutines.Go(func() {
			conn, err := s.identifyConnection(raw, tlsConfig, listener.needsCredentials)
			switch {
			case err != nil:
				if !errors.Is(err, io.EOF) && s.refusalLog.isDue() { // a health check only connects
					s.cfg.Logger.Info("refused a connection", "client", raw.RemoteAddr().String(), "error", err)
				}
				_ = raw.Close()
				platform.Clients.Add(-1)
			case listener.cfg.MonitoringOnly:
				conn.from.isMonitor = true
				forWeb.offerConnection(conn)
			case bytes.Equal(conn.unread, http2Preface):
				conn.metrics = &s.metrics
				forRPC.offerConnection(conn)
			default:
				forWeb.offerConnection(conn)
			}
		})
	}
}

// isFull reports whether a further client would take a file descriptor that the store needs, and then warns.
func (s *Server) isFull() bool {
	limit := platform.ClientDescriptors()
	if platform.Clients.Load() < int64(limit) {
		return false
	}

	if s.shortageLog.isDue() {
		s.cfg.Logger.Warn("rejecting clients; raise the limit on file descriptors, or find the clients that leak",
			"limit", limit)
	}
	return true
}

// logLimit lets a lasting condition be logged once a minute, however often clients try again.
type logLimit struct{ loggedAt atomic.Pointer[time.Time] }

func (l *logLimit) isDue() bool {
	last := l.loggedAt.Load()
	return (last == nil || time.Since(*last) >= time.Minute) && l.loggedAt.CompareAndSwap(last, new(time.Now()))
}

// adaptTLS prefers HTTP/1.1. Where clients need credentials, any certificate that the result accepts has been checked.
func (l boundListener) adaptTLS(base *tls.Config) *tls.Config {
	if base == nil {
		return nil
	}

	c := base.Clone()
	c.NextProtos = []string{"http/1.1", "h2"}
	if c.VerifyPeerCertificate != nil {
		c.SessionTicketsDisabled = true // a resumed session would skip the check
	}

	hasOwnCheck := c.VerifyPeerCertificate != nil || c.VerifyConnection != nil
	takesAny := c.ClientAuth == tls.RequestClientCert || c.ClientAuth == tls.RequireAnyClientCert && !hasOwnCheck
	if l.needsCredentials && takesAny {
		c.ClientAuth = tls.NoClientCert
	}

	if choose := c.GetConfigForClient; choose != nil {
		c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			chosen, err := choose(hello)
			return l.adaptTLS(certs.Inherit(base, chosen)), err
		}
	}

	return c
}

// clientConn is a connection whose user and protocol are known.
type clientConn struct {
	net.Conn
	raw     net.Conn // below TLS
	from    *clientAddr
	unread  []byte
	onClose func()
	metrics *serverMetrics // nil unless it speaks gRPC
}

// clientAddr carries the user to a request's context, where gRPC puts the remote address.
type clientAddr struct {
	net.Addr
	user       string // the common name of a verified certificate
	isMonitor  bool   // it has come to a listener that is MonitoringOnly
	hasTLS     bool
	needsLogin bool // it needs credentials, and has no certificate
}

func (s *Server) identifyConnection(raw net.Conn, tlsConfig *tls.Config, needsCredentials bool) (*clientConn, error) {
	ctx, cancel := context.WithTimeout(s.ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()

	c := &clientConn{
		Conn:   raw,
		raw:    raw,
		from:   &clientAddr{Addr: raw.RemoteAddr(), hasTLS: tlsConfig != nil, needsLogin: needsCredentials},
		unread: make([]byte, len(http2Preface)),
	}

	if tlsConfig != nil {
		secured := tls.Server(raw, tlsConfig)
		if err := secured.HandshakeContext(ctx); err != nil {
			return nil, err
		}

		state := secured.ConnectionState()
		if len(state.VerifiedChains) > 0 {
			c.from.user = state.VerifiedChains[0][0].Subject.CommonName
		}
		if len(state.PeerCertificates) > 0 {
			c.from.needsLogin = false
		}
		c.Conn = secured
	}

	if _, err := io.ReadFull(c.Conn, c.unread); err != nil {
		return nil, err
	}

	s.connections.Add(1)
	// gRPC would wait for one that has not finished its preface.
	forget := context.AfterFunc(s.ctx, func() { _ = raw.Close() })
	c.onClose = sync.OnceFunc(func() {
		forget()
		s.connections.Add(-1)
		platform.Clients.Add(-1)
	})

	return c, nil
}

func (c *clientConn) RemoteAddr() net.Addr { return c.from }

func (c *clientConn) Read(p []byte) (n int, err error) {
	if len(c.unread) == 0 {
		n, err = c.Conn.Read(p)
	} else {
		n = copy(p, c.unread)
		c.unread = c.unread[n:]
	}

	if c.metrics != nil {
		c.metrics.receivedBytes.Add(uint64(n))
	}

	return n, err
}

func (c *clientConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if c.metrics != nil {
		c.metrics.sentBytes.Add(uint64(n))
	}
	return n, err
}

// Close skips TLS's close_notify, which can block for seconds if the client is gone. HTTP delimits its messages without
// it.
func (c *clientConn) Close() error {
	c.onClose()
	return c.raw.Close()
}

func contextWithPeer(ctx context.Context, c net.Conn) context.Context {
	return peer.NewContext(ctx, &peer.Peer{Addr: c.RemoteAddr()})
}

func clientOf(ctx context.Context) clientAddr {
	if p, ok := peer.FromContext(ctx); ok {
		if from, ok := p.Addr.(*clientAddr); ok {
			return *from
		}
	}
	return clientAddr{}
}

func userOf(ctx context.Context) string { return clientOf(ctx).user }

// connQueue is a listener for connections that have been accepted already. It ends with its context.
type connQueue struct {
	stopped <-chan struct{}
	addr    net.Addr
	conns   chan net.Conn
}

func newConnQueue(ctx context.Context, addr net.Addr) *connQueue {
	return &connQueue{stopped: ctx.Done(), addr: addr, conns: make(chan net.Conn)}
}

func (q *connQueue) offerConnection(c net.Conn) {
	select {
	case q.conns <- c:
	case <-q.stopped:
		_ = c.Close()
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.stopped:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Addr() net.Addr { return q.addr }
func (q *connQueue) Close() error   { return nil }
