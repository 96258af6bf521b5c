package peer

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"
)

const (
	maxIdleConns = 16
	idleTime     = greetingTimeout / 2 // the node waits twice as long for the next request

	// reuseTime is how long a node reuses a connection. Only a handshake checks the client's certificate, which may
	// expire or lose its authority.
	reuseTime = time.Minute
)

// CanReuse reports whether [Conn.Reuse] may be called.
func (c *Conn) CanReuse() bool { return c.reuse != nil }

// Reuse ends a client's request like Close, but leaves the connection open for another. Both ends call it, when they
// have read all that the other has written. Of Close and Reuse, only the first call counts.
func (c *Conn) Reuse() { c.end.Do(c.reuse) }

// successor returns the same connection for its next request, out of reach of a late Close.
func (c *Conn) successor(closeRaw func()) *Conn {
	return &Conn{Conn: c.Conn, reader: c.reader, close: closeRaw}
}

// ClientConns keeps a client's connections between requests, since a handshake of TLS costs more than a small call.
// The zero value is ready, and is safe for concurrent use.
type ClientConns struct {
	mu       sync.Mutex
	conns    map[*Conn]idleConn
	isClosed bool
}

type idleConn struct {
	addr   string
	raw    net.Conn
	expiry *time.Timer
}

// Ask sends a request to a ClientHandler, on an idle connection to the node at addr, or else on one from dial. It
// closes the connection on an error, and when ctx ends.
func (p *ClientConns) Ask(
	ctx context.Context, addr string, dial func() (net.Conn, error), secure *tls.Config, name string, args any,
) (*Conn, error) {
	if earlier, raw := p.take(addr); earlier != nil {
		c := p.bind(ctx, earlier.successor(nil), addr, raw)
		answer, err := c.exchange(clientRequest(name, args))
		if err == nil && answer.Error == "" {
			return c, nil
		}
		c.Close() // the node may have restarted
	}

	raw, err := dial()
	if err != nil {
		return nil, err
	}

	return greetAsClient(p.bind(ctx, newConn(raw, nil), addr, raw), secure, name, args)
}

// bind makes c end with ctx, unless it is reused before.
func (p *ClientConns) bind(ctx context.Context, c *Conn, addr string, raw net.Conn) *Conn {
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	c.close = func() { stop(); raw.Close() }
	c.reuse = func() {
		if !stop() || !p.put(c, addr, raw) {
			raw.Close()
		}
	}

	return c
}

func (p *ClientConns) put(c *Conn, addr string, raw net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.isClosed || len(p.conns) == maxIdleConns {
		return false
	}
	if p.conns == nil {
		p.conns = map[*Conn]idleConn{}
	}

	expire := func() {
		raw.Close()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, c)
	}

	p.conns[c] = idleConn{addr, raw, time.AfterFunc(idleTime, expire)}
	return true
}

func (p *ClientConns) take(addr string) (*Conn, net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for c, idle := range p.conns {
		if idle.addr == addr && idle.expiry.Stop() {
			delete(p.conns, c)
			return c, idle.raw
		}
	}

	return nil, nil
}

// Close closes the idle connections, and those that become idle later.
func (p *ClientConns) Close() {
	p.mu.Lock()
	conns := p.conns
	p.conns, p.isClosed = nil, true
	p.mu.Unlock()

	for _, idle := range conns {
		idle.expiry.Stop()
		idle.raw.Close()
	}
}
