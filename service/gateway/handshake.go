package gateway

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/pires/go-proxyproto"
)

// serveClient takes a connection through the PROXY protocol and TLS, and hands it to the HTTP server or relays it.
func (c *clientConn) serveClient() {
	g := c.socket.gateway
	routes, p := c.currentRoutes()

	var l *listener
	var conn net.Conn
	err := retry.CatchPanic(func() (err error) { // Config.GetCertificate is the application's
		l, conn, err = c.shakeHands(p)
		return err
	})

	switch {
	case err != nil:
		g.counters.handshakesFailed.Add(1)
		g.log.Debug("handshake failed", "addr", c.socket.addr, "client", c.remote, "error", err)
		c.Close()
	case conn == nil:
		c.Close()
	case l.isStream():
		c.setIdle(false)
		g.relayStream(routes, l, c, conn)
	default:
		c.socket.passToServer(conn)
	}
}

// shakeHands returns the listener and the connection to go on with, or nil for one that has served its purpose.
func (c *clientConn) shakeHands(p *port) (*listener, net.Conn, error) {
	g := c.socket.gateway
	if err := c.SetDeadline(time.Now().Add(g.limits.Handshake)); err != nil {
		return nil, nil, err
	}

	if p.proxyProtocol {
		if err := c.readProxyHeader(); err != nil {
			return nil, nil, fmt.Errorf("PROXY protocol: %w", err)
		}
	}
	if p.protocol != TLS {
		return p.listeners[0], c, c.SetDeadline(time.Time{})
	}

	if err := c.peekServerName(); err != nil {
		return nil, nil, err
	}

	l := p.listenerFor(c.serverName)
	if l == nil {
		g.recordUnmatched(c.serverName, parseAddr(c.remote.String()), errNoListener.reason)
		return nil, nil, nil
	}

	if l.tls == nil {
		return l, c, c.SetDeadline(time.Time{})
	}

	c.tls = l.tls
	secured := tls.Server(c, g.tlsConfig)
	if err := secured.HandshakeContext(g.ctx); err != nil || isACMEChallenge(secured) {
		return nil, nil, err
	}

	return l, secured, c.SetDeadline(time.Time{})
}

func (g *Gateway) configForClient(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	return hello.Conn.(*clientConn).tls.configFor(hello, g.getCertificate), nil
}

// readProxyHeader takes the addresses from the header, unless it is a proxy's own connection, as for a health check.
func (c *clientConn) readProxyHeader() error {
	if !c.socket.gateway.isTrustedProxy(parseAddr(c.remote.String())) {
		return errors.New("the peer is not in Config.TrustedProxies")
	}

	reader := bufio.NewReaderSize(c.Conn, 512)
	awaitProxyLine(reader)

	header, err := proxyproto.Read(reader)
	if err != nil {
		return err
	}

	c.unread = bufferedBytes(reader)
	if source, destination, ok := header.TCPAddrs(); ok && header.Command.IsProxy() {
		c.remote, c.local = source, destination
	}

	return nil
}

// awaitProxyLine reads until a header of version 1 is whole, because proxyproto refuses one that comes in pieces.
// Errors show there.
func awaitProxyLine(r *bufio.Reader) {
	const longestLine = 107
	for n := 1; n <= longestLine; n++ {
		if seen, err := r.Peek(n); err != nil || seen[0] != 'P' || seen[n-1] == '\n' {
			return
		}
	}
}

// bufferedBytes returns a copy of what a reader has read ahead.
func bufferedBytes(r *bufio.Reader) []byte {
	if r.Buffered() == 0 {
		return nil
	}
	buffered, _ := r.Peek(r.Buffered())
	return bytes.Clone(buffered)
}

var errHelloSeen = errors.New("the server name is known")

// maxHelloBytes is twice the most that crypto/tls accepts, for the framing of a hello in many records.
const maxHelloBytes = 128 << 10

// peekServerName lets crypto/tls parse the client's hello, and leaves that to be read again.
func (c *clientConn) peekServerName() error {
	var seen bytes.Buffer
	err := tls.Server(readOnlyConn{c, io.TeeReader(io.LimitReader(c, maxHelloBytes), &seen)}, &tls.Config{
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			c.serverName = normalizeHost(hello.ServerName)
			return nil, errHelloSeen
		},
	}).Handshake()

	if errors.Is(err, errHelloSeen) {
		c.unread = append(seen.Bytes(), c.unread...)
		return nil
	}

	header, isNotTLS := errors.AsType[tls.RecordHeaderError](err)
	if first := header.RecordHeader[0]; isNotTLS && header.Conn != nil && 'A' <= first && first <= 'Z' {
		// Of an HTTP method.
		io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\nThis port expects TLS.\n") //nolint:errcheck // a courtesy
	}

	return err
}

type readOnlyConn struct {
	net.Conn
	reader io.Reader
}

func (c readOnlyConn) Read(p []byte) (int, error) { return c.reader.Read(p) }
func (readOnlyConn) Write([]byte) (int, error)    { return 0, io.ErrClosedPipe }
