package proxy

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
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
}

// endpointDialer chooses and dials endpoints, for the Userspace mode and for Dialer.
type endpointDialer struct {
	net            clusterparts.Network
	admit          func(context.Context, Flow) error // nil admits all
	fromClientAddr bool                              // dial from the client's address, if it is local
	retried        func()
	// Reports whether this proxy listens on an address; may be nil.
	listensOn func(clusterparts.Protocol, netip.AddrPort) bool
}

// errProxyLoop rejects an endpoint that leads back into this proxy. One connection would otherwise use up all file
// descriptors.
var errProxyLoop = errors.New("the endpoint is an address that this proxy listens on")

// dialService dials the client's previous endpoint if the service has affinity, or else picks one. After a failure it
// tries the other endpoints, including any that were added in the meantime. A change therefore never fails a connection
// that some endpoint could have served.
func (d *endpointDialer) dialService(
	ctx context.Context, r *route, client netip.AddrPort,
) (net.Conn, netip.AddrPort, error) {
	var last error
	timedOut := false // an attempt has hit the short timeout, so all endpoints get a second round
	again := false    // this is that round

	for c := r.targets(); ; {
		tried := make([]bool, len(c.targets))

		// The first choice is the client's previous endpoint, if that still serves.
		next := -1
		if r.affinity > 0 {
			if to, ok := r.clients.lastEndpoint(client.Addr(), time.Now()); ok {
				next = c.indexOfTarget(to)
			}
		}
		if next < 0 {
			next = c.pickTarget(client.Addr(), tried)
		}

		for ; next >= 0; next = c.pickTarget(client.Addr(), tried) {
			tried[next] = true
			to := &c.targets[next]
			if d.listensOn != nil && d.listensOn(r.proto, to.addr) {
				last = fmt.Errorf("%s: %w", to.addr, errProxyLoop)
				continue
			}

			if err := d.admitFlow(ctx, r, client, to); err != nil {
				return nil, to.addr, err
			}

			othersLeft := !again && slices.Contains(tried, false)
			conn, err := d.dialEndpoint(ctx, attemptTimeout(ctx, othersLeft), r.proto, client.Addr(), to.addr)
			if err == nil {
				if r.affinity > 0 {
					r.clients.rememberEndpoint(client.Addr(), to.addr, time.Now(), r.affinity)
				}
				return conn, to.addr, nil
			}

			last = err
			if othersLeft && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)) {
				timedOut = true
			}
			if ctx.Err() != nil {
				return nil, to.addr, fmt.Errorf("proxy: dialing %s of %s: %w", to.addr, r.service, err)
			}

			d.retried()
		}

		// All endpoints have failed. Start over if they have changed, or if one of them may need more time.
		if newer := r.targets(); newer != c || timedOut && !again {
			again = newer == c
			c = newer
			continue
		}

		if last != nil {
			return nil, netip.AddrPort{}, fmt.Errorf("proxy: dialing %s: no endpoint answers: %w", r.service, last)
		}

		return nil, netip.AddrPort{}, fmt.Errorf("%w: %s", ErrNoEndpoints, r.service)
	}
}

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
		if !errors.Is(err, syscall.EADDRNOTAVAIL) && !errors.Is(err, syscall.EINVAL) {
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
