package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/silence"
)

// requestDialTimeout replaces dialTimeout for a service with several endpoints. It allows for one lost SYN, and leaves
// the time to find the other endpoints of a dead machine.
const requestDialTimeout = 3 * time.Second

// fewEndpoints is how many endpoints are checked when one is suspected of being silent.
const fewEndpoints = 16

var errEndpointRemoved = errors.New("the endpoint has been removed")

// endpointPool is a Transport's connections to one endpoint. It is the silence.Owner of its monitor.
type endpointPool struct {
	transport *Transport
	service   string
	addr      netip.AddrPort
	conns     connSet
	monitor   silence.Monitor
	route     atomic.Pointer[route] // of the last request; nil before the first

	ended context.Context // ends when the pool is reset or closed
	end   context.CancelFunc

	// Guarded by transport.mu.
	requests  int
	isDropped bool // it gets no new requests, and is closed after the last one
}

func newEndpointPool(t *Transport, service string, addr netip.AddrPort) *endpointPool {
	p := &endpointPool{transport: t, service: service, addr: addr}
	p.conns = p.newConns(true)
	p.monitor.Owner, p.monitor.Timeout = p, t.SilenceTimeout
	p.ended, p.end = context.WithCancel(context.Background())
	return p
}

// connsForRepeat returns a connSet that gives one request no connection that may be stale. The idle ones stay
// if they can, since the request itself may be what breaks connections.
func (p *endpointPool) connsForRepeat(wasRefused bool) connSet {
	// A second http.Transport would exceed the limit. A refused stream gets one all the same: each new shared
	// connection takes 100 streams before it learns the server's limit, so a burst would be refused again and again.
	// net/http too exceeds MaxConnsPerHost when its HTTP/2 connections are full.
	if p.conns.plain.MaxConnsPerHost > 0 && !wasRefused {
		p.conns.CloseIdleConnections()
		return p.conns
	}

	return p.newConns(false)
}

func (p *endpointPool) dial(ctx context.Context) (*silence.Conn, error) {
	conn, err := p.monitor.DialWatched(func() (net.Conn, error) { return p.Probe(ctx) })
	if err != nil {
		return nil, err
	}

	if p.ended.Err() != nil { // the reset has missed this connection
		conn.Close()
		return nil, errEndpointRemoved
	}

	return conn, nil
}

// reset ends the requests in flight too.
func (p *endpointPool) reset() {
	p.end()
	p.monitor.Abort(errEndpointRemoved)
}

// close follows the last request. The reset is for the connections that net/http does not yet count as idle.
func (p *endpointPool) close() {
	p.conns.CloseIdleConnections()
	p.reset()
	p.monitor.Pause()
}

func (p *endpointPool) Go(f func()) { go f() }

func (p *endpointPool) Probe(ctx context.Context) (net.Conn, error) {
	timeout := requestDialTimeout
	if r := p.route.Load(); r != nil && len(r.targets().targets) == 1 {
		timeout = dialTimeout
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(p.ended, cancel)()

	return p.transport.dialer.dialer.net.DialContext(ctx, "tcp", p.addr.String())
}

func (p *endpointPool) Changed() {
	t := p.transport
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.services[p.service]; s != nil {
		s.listSilent()
	}
}

// Suspected checks other endpoints, which may be on the same machine, so that no request waits for each in turn.
func (p *endpointPool) Suspected() {
	t, r := p.transport, p.route.Load()
	if r == nil {
		return
	}

	for _, addr := range t.dialer.findNeighbours(r, p.addr) {
		if other := t.findOrAddPool(r, addr); other != nil {
			other.monitor.Check()
		}
	}
}

// findOrAddPool returns nil for an endpoint that must not be dialed without a request.
func (t *Transport) findOrAddPool(r *route, addr netip.AddrPort) *endpointPool {
	t.mu.Lock()
	defer t.mu.Unlock()

	s := t.services[r.service]
	switch {
	case s == nil:
		return nil
	case s.pools[addr] != nil:
		return s.pools[addr]
	case t.dialer.cfg.Admit != nil:
		return nil
	}

	return t.addPool(r.service, addr)
}

// findNeighbours returns the targets of a route that are on the machine of an endpoint, or all targets if they are few:
// different addresses without a node may well be on one machine.
func (d *Dialer) findNeighbours(r *route, of netip.AddrPort) (neighbours []netip.AddrPort) {
	nodes := d.listNodes(r.service)
	node := nodes[of.Addr()]

	targets := r.targets().targets
	for i := range targets {
		addr := targets[i].addr
		if len(targets) <= fewEndpoints || addr.Addr() == of.Addr() || node != "" && nodes[addr.Addr()] == node {
			neighbours = append(neighbours, addr)
		}
	}

	return neighbours
}

// listNodes returns the node of each endpoint of a service.
func (d *Dialer) listNodes(service string) map[netip.Addr]string {
	nodes := map[netip.Addr]string{}
	for _, slice := range d.slicesOf(service) {
		for _, e := range slice.Endpoints {
			nodes[e.Addr] = e.Node
		}
	}
	return nodes
}
