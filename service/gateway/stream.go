package gateway

import (
	"cmp"
	"net"
	"net/netip"
	"time"

	"github.com/pires/go-proxyproto"
)

// stream is a connection or UDP session on its way through the gateway.
type stream struct {
	gateway    *Gateway
	protocol   Protocol
	listener   string
	client     netip.Addr
	serverName string
	start      time.Time

	state    *routeState // nil: no route
	backend  *upstream
	endpoint string
	tries    int
}

// connect finds the route and connects to an endpoint, which the caller releases. greeting returns what is sent first.
func (s *stream) connect(
	routes *snapshot, l *listener, greeting func(*route) []byte,
) (*route, *endpoint, *upgradedConn, *refusal) {
	m := l.table.findRoute(nil, s.serverName, "")
	if m == nil {
		return nil, nil, nil, errNoRoute
	}

	r := &m.route
	s.state = s.gateway.stateOfRoute(routes, r)

	b := r.backends.pickByWeight()
	if b == nil {
		return nil, nil, nil, errNoBackend
	}

	s.backend = routes.upstreams[b.upstream]
	var key uint64
	if s.backend.balance.HashBy.Address {
		key = hashOfKey(addressKey(s.client))
	}

	var tried []*endpoint
	var failure *refusal
	for s.gateway.ctx.Err() == nil {
		e, refused := s.backend.acquireEndpoint(key, tried)
		if refused != nil {
			return nil, nil, nil, cmp.Or(failure, refused)
		}

		s.endpoint, s.tries, tried = e.addr, s.tries+1, append(tried, e)
		began := time.Now()
		socket, conn, err := e.dialStream(s.gateway.ctx, greeting(r))
		if err == nil {
			return r, e, &upgradedConn{Conn: conn, socket: socket}, nil
		}

		if e.hasWaitedInSilence(began) {
			tried = s.backend.withSilent(tried)
		}

		failure = errUnreachable.withCause(err)
		e.recordFailure(failure.reason)
		e.release()
	}

	return nil, nil, nil, errShuttingDown
}

// relayStream connects a client of a TLS or TCP listener with a backend. conn is c, or TLS on it.
func (g *Gateway) relayStream(routes *snapshot, l *listener, c *clientConn, conn net.Conn) {
	if !g.requests.tryEnter() {
		c.Close()
		return
	}

	s := &stream{
		gateway:    g,
		protocol:   l.protocol,
		listener:   l.name,
		client:     parseAddr(c.remote.String()),
		serverName: c.serverName,
		start:      time.Now(),
	}
	r, e, backend, refused := s.connect(routes, l, func(r *route) []byte {
		return formatProxyHeader(r.proxyProtocol, c)
	})

	if refused != nil {
		setResetOnClose(c, true) // or the client would take it for an empty response
		c.Close()
		s.record(outcome{failed: true}, refused.reason)
		g.requests.leave()
		return
	}

	e.recordSuccess()
	t := &tunnel{client: &upgradedConn{Conn: conn, socket: c}, backend: backend, endpoint: e, idle: g.tunnelIdle(r)}
	g.startTunnel(t, func(reason string) {
		s.record(outcome{received: t.received.Load(), sent: t.sent.Load()}, reason)
		g.requests.leave()
	}, s.state.gone, c.socket.closed)
}

// formatProxyHeader returns nil for version 0.
func formatProxyHeader(version int, client net.Conn) []byte {
	if version == 0 {
		return nil
	}
	// Even unknown addresses give a valid header.
	header, _ := proxyproto.HeaderProxyFromAddrs(byte(version), client.RemoteAddr(), client.LocalAddr()).Format()
	return header
}

func (s *stream) record(o outcome, reason string) {
	o.duration = time.Since(s.start)
	if s.state == nil {
		s.gateway.recordUnmatched(s.serverName, s.client, reason)
	} else {
		s.state.countOutcome(o)
	}
	if s.gateway.accessLog != nil {
		s.writeLog(o, reason)
	}
}
