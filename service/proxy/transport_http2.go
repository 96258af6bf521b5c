package proxy

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/silence"
)

// connSet holds connections to one endpoint.
//
// net/http does not tell when it has acknowledged the server's settings. So an http2Conn follows the frames that are
// written, for which it has to lie above TLS.
type connSet struct {
	plain  *http.Transport
	secure *http.Transport // for the requests that may get HTTP/2 by TLS; nil: none may
}

func (s connSet) RoundTrip(request *http.Request) (*http.Response, error) {
	// An upgrade needs HTTP/1.1, which dialTLS cannot know.
	if s.secure != nil && request.URL.Scheme == "https" && request.Header.Get("Upgrade") == "" {
		return s.secure.RoundTrip(request)
	}
	return s.plain.RoundTrip(request)
}

func (s connSet) CloseIdleConnections() {
	s.plain.CloseIdleConnections()
	if s.secure != nil {
		s.secure.CloseIdleConnections()
	}
}

func (p *endpointPool) newConns(keepsAlive bool) connSet {
	s := connSet{plain: p.transport.template.Clone()}
	s.plain.Proxy, s.plain.DialContext = nil, p.dialPlain
	s.plain.DisableKeepAlives = s.plain.DisableKeepAlives || !keepsAlive
	if !s.plain.Protocols.HTTP2() {
		return s
	}

	// With these protocols, net/http speaks what a *tls.Conn has negotiated, and HTTP/2 on any other connection.
	s.secure = p.transport.template.Clone()
	s.secure.Proxy, s.secure.DialTLSContext = nil, p.dialTLS
	s.secure.DisableKeepAlives = s.plain.DisableKeepAlives
	s.secure.Protocols.SetHTTP1(false)
	s.secure.Protocols.SetUnencryptedHTTP2(true)
	return s
}

func (p *endpointPool) dialPlain(ctx context.Context, _, _ string) (net.Conn, error) {
	socket, err := p.dial(ctx)
	if err != nil {
		return nil, err
	}

	if protocols := p.transport.template.Protocols; protocols.UnencryptedHTTP2() && !protocols.HTTP1() {
		return newHTTP2Conn(socket, socket), nil
	}

	return socket, nil
}

func (p *endpointPool) dialTLS(ctx context.Context, _, hostPort string) (net.Conn, error) {
	socket, err := p.dial(ctx)
	if err != nil {
		return nil, err
	}

	// net/http has added the template's protocols to its configuration.
	template, config := p.transport.template, &tls.Config{}
	if template.TLSClientConfig != nil {
		config = template.TLSClientConfig.Clone()
	}
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(hostPort)
	}

	if template.TLSHandshakeTimeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, template.TLSHandshakeTimeout)
		defer cancel()
	}

	secured := tls.Client(socket, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		traceFailedHandshake(ctx, err)
		socket.Close()
		return nil, err
	}

	if secured.ConnectionState().NegotiatedProtocol != "h2" {
		return secured, nil
	}
	return secureHTTP2Conn{newHTTP2Conn(secured, socket), secured}, nil
}

// traceFailedHandshake reports the failure, since net/http reports only the handshake of a connection that it is given.
func traceFailedHandshake(ctx context.Context, err error) {
	trace := httptrace.ContextClientTrace(ctx)
	if trace != nil && trace.TLSHandshakeStart != nil {
		trace.TLSHandshakeStart()
	}
	if trace != nil && trace.TLSHandshakeDone != nil {
		trace.TLSHandshakeDone(tls.ConnectionState{}, err)
	}
}

// unwrapConn returns the socket of a connection that net/http has chosen, or nil if no endpointPool has dialed it.
// frames is nil for HTTP/1.1.
func unwrapConn(conn net.Conn) (socket *silence.Conn, frames *http2Conn) {
	switch conn := conn.(type) {
	case *silence.Conn:
		return conn, nil
	case *http2Conn:
		return conn.socket, conn
	case secureHTTP2Conn:
		return conn.socket, conn.http2Conn
	case *tls.Conn:
		socket, _ = unwrapConn(conn.NetConn())
	}
	return socket, nil
}

// Of RFC 9113, sections 3.4, 4.1 and 6.5.
const (
	clientPrefaceSize = 24
	frameHeaderSize   = 9
	settingsFrame     = 4
	ackFlag           = 1
)

// http2Conn follows the first frames that are written to an HTTP/2 connection.
type http2Conn struct {
	net.Conn
	socket  *silence.Conn
	written frameScanner

	settled    chan struct{} // closed once the server's settings are acknowledged, or never will be
	settleOnce sync.Once
}

func newHTTP2Conn(conn net.Conn, socket *silence.Conn) *http2Conn {
	return &http2Conn{
		Conn: conn, socket: socket, written: frameScanner{left: clientPrefaceSize}, settled: make(chan struct{}),
	}
}

func (c *http2Conn) Write(p []byte) (int, error) {
	if !c.isSettled() {
		c.written.scan(p, func(kind, flags byte) {
			if kind == settingsFrame && flags&ackFlag != 0 {
				c.settle()
			}
		})
	}
	return c.Conn.Write(p)
}

func (c *http2Conn) Close() error {
	c.settle()
	return c.Conn.Close()
}

func (c *http2Conn) settle() { c.settleOnce.Do(func() { close(c.settled) }) }

func (c *http2Conn) isSettled() bool {
	select {
	case <-c.settled:
		return true
	default:
		return false
	}
}

// awaitSettings gives up on a server that sends none, so that ResponseHeaderTimeout can take effect.
func (c *http2Conn) awaitSettings(ctx context.Context) {
	select {
	case <-c.settled:
	case <-ctx.Done():
	case <-time.After(requestDialTimeout):
	}
}

// secureHTTP2Conn is an http2Conn on TLS.
type secureHTTP2Conn struct {
	*http2Conn
	secured *tls.Conn
}

// ConnectionState is where net/http finds Response.TLS.
func (c secureHTTP2Conn) ConnectionState() tls.ConnectionState { return c.secured.ConnectionState() }

// Close waits only as long as net/http would for a peer that does not take the closing alert.
func (c secureHTTP2Conn) Close() error {
	force := time.AfterFunc(250*time.Millisecond, func() { c.socket.Close() })
	defer force.Stop()
	return c.http2Conn.Close()
}

// frameScanner follows one direction of a connection, without keeping the frames' payload.
type frameScanner struct {
	header [frameHeaderSize]byte // of the current frame
	filled int                   // of header
	left   int                   // of the payload
}

// scan takes the next bytes. ended gets the type and the flags of each frame.
func (s *frameScanner) scan(p []byte, ended func(kind, flags byte)) {
	for len(p) > 0 {
		n := min(s.left, len(p))
		s.left -= n
		if n == 0 {
			n = copy(s.header[s.filled:], p)
			s.filled += n
		}
		if s.filled == frameHeaderSize {
			s.filled, s.left = 0, int(binary.BigEndian.Uint32(s.header[:])>>8)
		}

		if s.filled == 0 && s.left == 0 {
			ended(s.header[3], s.header[4])
		}

		p = p[n:]
	}
}
