package proxy

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// Reasons why a connection reached no endpoint. Compare with errors.Is.
var (
	// ErrNoEndpoints means that the service has no usable endpoint.
	ErrNoEndpoints = errors.New("proxy: no endpoints")

	// ErrDenied means that Admit rejected the connection. The error also wraps Admit's error.
	ErrDenied = errors.New("proxy: denied")
)

// Timeouts of one attempt to dial an endpoint.
const (
	dialTimeout     = 5 * time.Second
	failoverTimeout = 1500 * time.Millisecond // if other endpoints are left; it allows for one SYN retransmission
)

// attemptTimeout returns the timeout of one attempt. If other endpoints are left, half of the caller's time is reserved
// for them.
func attemptTimeout(ctx context.Context, othersLeft bool) time.Duration {
	if !othersLeft {
		return dialTimeout
	}
	if end, ok := ctx.Deadline(); ok {
		return min(failoverTimeout, time.Until(end)/2)
	}
	return failoverTimeout
}

// targetSet is an immutable snapshot of the endpoints that take new connections to a frontend.
type targetSet struct {
	targets []target
	total   int // of the weights

	byClient bool // choose by the client's address, not at random

	held []target // as the field of frontend
}

func newTargetSet(l []target) *targetSet {
	c := &targetSet{targets: l}
	for i := range l {
		c.total += targetWeight(&l[i])
	}
	return c
}

func targetWeight(t *target) int { return max(1, int(t.weight)) }

func (c *targetSet) indexOfTarget(a netip.AddrPort) int {
	for i := range c.targets {
		if c.targets[i].addr == a {
			return i
		}
	}
	return -1
}

// pickTarget chooses by weight among the untried targets. It returns -1 if none is left.
func (c *targetSet) pickTarget(client netip.Addr, tried []bool) int {
	if c.byClient {
		return c.pickByClient(client, tried)
	}

	left := c.total
	for i, t := range tried {
		if t {
			left -= targetWeight(&c.targets[i])
		}
	}

	if left <= 0 {
		return -1
	}

	n := rand.IntN(left)
	for i := range c.targets {
		if tried[i] {
			continue
		}
		n -= targetWeight(&c.targets[i])
		if n < 0 {
			return i
		}
	}

	return -1
}

// pickByClient chooses by rendezvous hashing of the client's address.
func (c *targetSet) pickByClient(client netip.Addr, tried []bool) int {
	best, most := -1, math.Inf(-1)
	for i := range c.targets {
		if t := &c.targets[i]; !tried[i] {
			if score := rendezvousScore(client, t.addr, targetWeight(t)); score > most {
				best, most = i, score
			}
		}
	}
	return best
}

// route describes the service port that a client connects to.
type route struct {
	service  string // key
	vip      netip.AddrPort
	proto    clusterparts.Protocol
	targets  func() *targetSet // the current targets
	affinity time.Duration     // session affinity timeout; 0 for none
	clients  *affinityTable    // unused without affinity

	keepsFlowsTo func(netip.AddrPort) bool // as the method of frontend, for the current endpoints
}

// targetsFor returns the current targets, and among them the client's previous endpoint if that is held.
func (r *route) targetsFor(client netip.Addr) *targetSet {
	set := r.targets()
	if len(set.held) == 0 {
		return set
	}

	previous := r.clients.lastEndpoint(client, time.Now())
	for _, t := range set.held {
		if t.addr == previous {
			own := newTargetSet(append(slices.Clip(set.targets), t))
			own.byClient = set.byClient
			return own
		}
	}

	return set
}

// endpointDialer chooses and dials endpoints, for the Userspace mode and for Dialer.
type endpointDialer struct {
	net            clusterparts.Network
	admit          func(context.Context, Flow) error // nil admits all
	fromClientAddr bool                              // dial from the client's address, if it is local
	retried        func()
	silent         *silentEndpoints
	// Reports whether this proxy listens on an address; may be nil.
	listensOn func(clusterparts.Protocol, netip.AddrPort) bool
}

// errProxyLoop rejects an endpoint that leads back into this proxy. One connection would otherwise use up all file
// descriptors.
var errProxyLoop = errors.New("the endpoint is an address that this proxy listens on")

// admitFlow asks Admit, if it is set, whether the client may connect to the endpoint.
func (d *endpointDialer) admitFlow(ctx context.Context, r *route, client netip.AddrPort, to *target) error {
	if d.admit == nil {
		return nil
	}

	err := d.admit(ctx, Flow{
		Protocol: r.proto,
		Client:   client,
		VIP:      r.vip,
		Endpoint: to.addr,
		Service:  r.service,
		Pod:      to.pod,
	})
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("proxy: asking Admit for %s of %s: %w", to.addr, r.service, err)
	default:
		return fmt.Errorf("%w: %s to %s of %s: %w", ErrDenied, client, to.addr, r.service, err)
	}
}

func (d *endpointDialer) dialEndpoint(
	ctx context.Context, timeout time.Duration, proto clusterparts.Protocol, client netip.Addr, to netip.AddrPort,
) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	network := "tcp"
	if proto == clusterparts.UDP {
		network = "udp"
	}

	_, system := d.net.(clusterparts.SystemNetwork)
	if system && d.fromClientAddr && client.IsValid() && client.Is4() == to.Addr().Is4() {
		conn, err := (&net.Dialer{LocalAddr: sourceBindAddr(network, client)}).DialContext(ctx, network, to.String())
		if !platform.IsBadSource(err) {
			// Otherwise the address is not local.
			return conn, err
		}
	}

	return d.net.DialContext(ctx, network, to.String())
}

func sourceBindAddr(network string, a netip.Addr) net.Addr {
	if network == "udp" {
		return net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 0))
	}
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(a, 0))
}
