package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// connPool holds the connections to one endpoint.
type connPool struct {
	endpoint *endpoint
	isProbe  bool   // the pool serves one health check
	greeting []byte // is sent first on each connection

	mu     sync.Mutex
	idle   []*http1Conn // the most recently used last
	reaper *time.Timer  // runs while idle is not empty
	http2  *http2Pool   // nil until it is needed
}

func (u *upstream) usesHTTP2(req *outbound) bool {
	return req.upgrade == "" && (u.protocol == HTTP2 || u.protocol == "" && (u.wantsHTTP2.Load() || req.isGRPC))
}

// roundTrip sends a request once. The caller closes the response's body.
func (p *connPool) roundTrip(ctx context.Context, req *outbound) (*http.Response, delivery, error) {
	if req.cgi != nil {
		return p.endpoint.roundTripFastCGI(ctx, req)
	}
	if p.endpoint.upstream.usesHTTP2(req) {
		return p.acquireHTTP2Pool().roundTrip(ctx, req)
	}

	if conn := req.login.takeConn(p); conn != nil {
		if response, delivered, err := conn.roundTrip(ctx, req); !errors.Is(err, errStaleConn) {
			return response, delivered, err
		}
	}

	for conn := p.takeIdleConn(); conn != nil; conn = p.takeIdleConn() {
		if hasExpired(conn.expires) {
			conn.closeSocket()
			continue
		}

		response, delivered, err := conn.roundTrip(ctx, req)
		if delivered == sentOnOldConn {
			p.closeIdleConns(time.Now())
		}
		if !errors.Is(err, errStaleConn) || ctx.Err() != nil {
			return response, delivered, err
		}
	}

	socket, secured, err := p.dial(ctx, "http/1.1")
	if err != nil {
		return nil, notSent, err
	}

	return newHTTP1Conn(p, socket, secured).roundTrip(ctx, req)
}

// dial returns a connection for requests, and the same with TLS if the backend has it. protocols are offered by ALPN.
func (p *connPool) dial(ctx context.Context, protocols ...string) (socket, secured net.Conn, err error) {
	e := p.endpoint
	g := e.upstream.gateway
	ctx, cancel := context.WithTimeout(ctx, g.limits.Connect)
	defer cancel()

	dial := func() (net.Conn, error) { return g.dial(ctx, "tcp", e.addr) }
	if p.isProbe {
		socket, err = dial()
	} else {
		socket, err = e.monitor.DialWatched(dial)
	}
	if err != nil {
		return nil, nil, err
	}

	if !p.isProbe && e.removed.Err() != nil { // the reset has missed this connection
		socket.Close()
		return nil, nil, errRemoved
	}

	return e.shakeHands(ctx, socket, p.greeting, protocols)
}

// dialStream is connPool.dial for a stream, which is not aborted when the endpoint is silent.
func (e *endpoint) dialStream(ctx context.Context, greeting []byte) (socket, secured net.Conn, err error) {
	g := e.upstream.gateway
	ctx, cancel := context.WithTimeout(ctx, g.limits.Connect)
	defer cancel()

	if e.upstream.isUDP {
		socket, err = g.dial(ctx, "udp", e.addr)
	} else {
		socket, err = e.monitor.Dial(func() (net.Conn, error) { return g.dial(ctx, "tcp", e.addr) })
	}
	if err != nil {
		return nil, nil, err
	}

	return e.shakeHands(ctx, socket, greeting, nil)
}

func sendGreeting(conn net.Conn, greeting []byte) error {
	if greeting == nil {
		return nil
	}
	_, err := conn.Write(greeting)
	return err
}

// shakeHands sends the greeting, and then begins TLS if the backend has it. It closes the socket after an error.
func (e *endpoint) shakeHands(
	ctx context.Context, socket net.Conn, greeting []byte, protocols []string,
) (same, secured net.Conn, err error) {
	if err := sendGreeting(socket, greeting); err != nil {
		socket.Close()
		return nil, nil, err
	}

	u := e.upstream
	if u.tls == nil {
		return socket, socket, nil
	}

	client := u.tls.newClient(socket, e.addr, protocols)
	if err := client.HandshakeContext(ctx); err != nil {
		socket.Close()
		return nil, nil, fmt.Errorf("TLS with %s: %w", e.addr, err)
	}

	return socket, client, nil
}

// expiryOfNewConn is zero unless the endpoint has a name, whose address may change.
func (p *connPool) expiryOfNewConn() time.Time {
	if _, err := netip.ParseAddrPort(p.endpoint.addr); err == nil {
		return time.Time{}
	}
	return time.Now().Add(p.endpoint.upstream.gateway.limits.BackendConnAge)
}

func hasExpired(expires time.Time) bool { return !expires.IsZero() && !time.Now().Before(expires) }

// takeIdleConn returns nil if there is none.
func (p *connPool) takeIdleConn() (conn *http1Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := len(p.idle) - 1; last >= 0 {
		conn, p.idle[last], p.idle = p.idle[last], nil, p.idle[:last]
	}
	return conn
}

func (p *connPool) putIdleConn(conn *http1Conn) {
	conn.idleSince = time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.endpoint.gone.Err() != nil {
		conn.closeSocket()
		return
	}

	p.idle = append(p.idle, conn)
	if p.reaper == nil {
		p.reaper = time.AfterFunc(p.keepAlive(), func() { p.closeIdleConns(time.Now().Add(-p.keepAlive())) })
	}
}

func (p *connPool) keepAlive() time.Duration {
	return p.endpoint.upstream.gateway.limits.BackendKeepAlive
}

// closeIdleConns closes the HTTP/1.1 connections that have been idle since that time or longer.
func (p *connPool) closeIdleConns(since time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	old := 0
	for ; old < len(p.idle) && !p.idle[old].idleSince.After(since); old++ {
		p.idle[old].closeSocket()
	}

	p.idle = slices.Delete(p.idle, 0, old)
	if len(p.idle) > 0 {
		p.reaper.Reset(time.Until(p.idle[0].idleSince.Add(p.keepAlive())))
	} else if p.reaper != nil {
		p.reaper.Stop()
		p.idle, p.reaper = nil, nil
	}
}

// closeUnused closes the connections that have no request.
func (p *connPool) closeUnused() {
	p.closeIdleConns(time.Now().Add(time.Hour))
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.http2 != nil && p.endpoint.inFlight.Load() == 0 {
		p.http2.release()
		p.http2 = nil
	}
}

// acquireHTTP2Pool must be followed by a roundTrip. A pool that has expired lives on for the requests that it has.
func (p *connPool) acquireHTTP2Pool() *http2Pool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.http2 != nil && hasExpired(p.http2.expires) {
		p.http2.release()
		p.http2 = nil
	}

	if p.http2 == nil {
		p.http2 = newHTTP2Pool(p.endpoint)
	}

	p.http2.users.Add(1)
	return p.http2
}
