package etcdapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/peer"
)

// One port serves gRPC and the JSON gateway, as etcd's does. A connection that begins with HTTP/2's preface goes to gRPC's own
// server, which is faster than gRPC through net/http. Over TLS, HTTP/1.1 is preferred, so only gRPC clients end up with HTTP/2.

const handshakeTimeout = 10 * time.Second

var http2Preface = []byte("PRI ")

func (s *Server) acceptConnections(listener net.Listener, forRPC, forWeb *connQueue) {
	tlsConfig := preferHTTP1(s.cfg.TLS)
	for s.ctx.Err() == nil {
		raw, err := listener.Accept()
		if err != nil { // the server stops, or the process is out of file descriptors for now
			select {
			case <-time.After(50 * time.Millisecond):
			case <-s.ctx.Done():
			}
			continue
		}
		s.goroutines.Go(func() {
			conn, err := s.identifyConnection(raw, tlsConfig)
			switch {
			case err != nil:
				s.cfg.Logger.Info("refused a connection", "client", raw.RemoteAddr().String(), "error", err)
				_ = raw.Close()
			case bytes.Equal(conn.unread, http2Preface):
				forRPC.offerConnection(conn)
			default:
				forWeb.offerConnection(conn)
			}
		})
	}
}

func preferHTTP1(base *tls.Config) *tls.Config {
	if base == nil {
		return nil
	}
	c := base.Clone()
	c.NextProtos = []string{"http/1.1", "h2"}
	if choose := c.GetConfigForClient; choose != nil {
		c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			chosen, err := choose(hello)
			return preferHTTP1(chosen), err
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
}

// clientAddr carries the user to a request's context, where gRPC puts the remote address.
type clientAddr struct {
	net.Addr
	user string // the common name of a verified certificate
}

func (s *Server) identifyConnection(raw net.Conn, tlsConfig *tls.Config) (*clientConn, error) {
	ctx, cancel := context.WithTimeout(s.ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	c := &clientConn{Conn: raw, raw: raw, from: &clientAddr{Addr: raw.RemoteAddr()}, unread: make([]byte, len(http2Preface))}
	if tlsConfig != nil {
		secured := tls.Server(raw, tlsConfig)
		if err := secured.HandshakeContext(ctx); err != nil {
			return nil, err
		}
		if chains := secured.ConnectionState().VerifiedChains; len(chains) > 0 {
			c.from.user = chains[0][0].Subject.CommonName
		}
		c.Conn = secured
	}
	if _, err := io.ReadFull(c.Conn, c.unread); err != nil {
		return nil, err
	}
	s.connections.Add(1)
	forget := context.AfterFunc(s.ctx, func() { _ = raw.Close() }) // gRPC would wait for one that has not finished its preface
	c.onClose = sync.OnceFunc(func() {
		forget()
		s.connections.Add(-1)
	})
	return c, nil
}

func (c *clientConn) RemoteAddr() net.Addr { return c.from }

func (c *clientConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// Close skips TLS's close_notify, which can block for seconds if the client is gone. HTTP delimits its messages without it.
func (c *clientConn) Close() error {
	c.onClose()
	return c.raw.Close()
}

func contextWithPeer(ctx context.Context, c net.Conn) context.Context {
	return peer.NewContext(ctx, &peer.Peer{Addr: c.RemoteAddr()})
}

func userOf(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		if from, ok := p.Addr.(*clientAddr); ok {
			return from.user
		}
	}
	return ""
}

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
