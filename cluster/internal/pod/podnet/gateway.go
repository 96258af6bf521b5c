package podnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// policyPatience is how long after its start a node lets its gateway wait for the policies. Without a majority it gets
// none, and the gateway serves all the same.
const policyPatience = 2 * time.Second

// gatewayDialer makes the connections of the node's gateway, which policies treat as a pod.
//
// It applies the policies itself, since the kernel lets a node reach its own pods. The kernel of another node has to
// tell the gateway from the rest of this machine, so there a connection comes from the gateway's address. But it does
// so only if the machine's address is not admitted: backends may trust that one.
type gatewayDialer struct {
	pods     *Network
	opened   time.Time
	policies watch.Revision // is set once they are known

	mu    sync.Mutex
	addrs []netip.Addr // under which the policies have the gateway
}

type dialingGatewayKey struct{}

// SetGatewayAddrs says that the policies are known, and under which addresses they have the node's gateway, if any.
func (n *Network) SetGatewayAddrs(addrs []netip.Addr) {
	g := &n.gateway
	g.mu.Lock()
	g.addrs = addrs
	g.mu.Unlock()

	g.policies.Set(0)
}

// DialAsGateway connects if the policies admit the node's gateway, and stops the connection when they no longer do.
func (n *Network) DialAsGateway(ctx context.Context, network, address string) (net.Conn, error) {
	if n.admit == nil || n.cfg.Mode == state.SharedAddress { // no policy is enforced
		return n.cfg.Network.DialContext(ctx, network, address)
	}

	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return n.gateway.dialName(ctx, network, address)
	}

	// The proxy would choose an endpoint that nobody has checked.
	if anyContains(n.cfg.Services, to.Addr()) && n.dialService != nil && n.gateway.awaitPolicies(ctx) {
		return n.dialService(context.WithValue(ctx, dialingGatewayKey{}, true), network, address)
	}

	return n.gateway.dialEndpoint(ctx, network, address)
}

func anyContains(ranges []netip.Prefix, addr netip.Addr) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(addr.Unmap().WithZone("")) })
}

// dialName leaves the name to the network, and starts over if it has led into the cluster.
func (g *gatewayDialer) dialName(ctx context.Context, network, address string) (net.Conn, error) {
	cfg := &g.pods.cfg
	c, err := cfg.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	to, _ := netip.ParseAddrPort(c.RemoteAddr().String()) // any other kind of address is in no range
	if !anyContains(cfg.Pods, to.Addr()) && !anyContains(cfg.Services, to.Addr()) {
		return c, nil
	}

	c.Close()
	return g.pods.DialAsGateway(ctx, network, to.String())
}

// dialEndpoint takes an address that is no service's.
func (g *gatewayDialer) dialEndpoint(ctx context.Context, network, address string) (c net.Conn, err error) {
	n := g.pods
	to, _ := netip.ParseAddrPort(address) // a name is in no range
	if !anyContains(n.cfg.Pods, to.Addr()) {
		return n.cfg.Network.DialContext(ctx, network, address)
	}

	flow := dialedFlow{to: netip.AddrPortFrom(to.Addr().Unmap().WithZone(""), to.Port()), protocol: clusterparts.TCP}
	if strings.HasPrefix(network, "udp") {
		flow.protocol = clusterparts.UDP
	}

	needsOwnAddr := n.namespaces != nil // without the policies, the pod's node decides
	if g.awaitPolicies(ctx) {
		if err := g.checkFlow(ctx, flow); err != nil {
			return nil, fmt.Errorf("cluster: connecting as the gateway: %w", err)
		}
		needsOwnAddr = g.isGuardedElsewhere(flow.to.Addr()) && !g.admitsMachine(ctx, flow)
	}

	if !needsOwnAddr {
		c, err = n.cfg.Network.DialContext(ctx, network, address)

		// A port on the pod's localhost may be exposed, which refuses all but the gateways' own addresses.
		needsOwnAddr = platform.IsConnRefused(err) && g.admitsOwnAddr(ctx, flow)
	}
	if needsOwnAddr {
		c, err = n.namespaces.dialAsGateway(ctx, network, flow.to)
	}

	if err != nil {
		return nil, err
	}

	return n.conns.add(flow, c), nil
}

// awaitPolicies reports whether the policies are known.
func (g *gatewayDialer) awaitPolicies(ctx context.Context) bool {
	if _, known := g.policies.Get(); known || g.pods.namespaces == nil {
		return known
	}

	ctx, cancel := context.WithDeadline(ctx, g.opened.Add(policyPatience))
	defer cancel()

	return g.policies.Wait(ctx, 0) == nil
}

// ownAddr returns the gateway's address in the family of a flow, or zero.
func (g *gatewayDialer) ownAddr(flow dialedFlow) netip.Addr {
	g.mu.Lock()
	defer g.mu.Unlock()

	return addrInFamily(g.addrs, flow.to.Addr().Is4())
}

// admitsOwnAddr reports whether the gateway can connect from an address of its own.
func (g *gatewayDialer) admitsOwnAddr(ctx context.Context, flow dialedFlow) bool {
	own := g.ownAddr(flow)
	return g.pods.namespaces != nil && own.IsValid() && g.findDenial(ctx, own, flow) == nil
}

// checkFlow returns nil if the gateway may connect. It needs the policies.
func (g *gatewayDialer) checkFlow(ctx context.Context, flow dialedFlow) error {
	own := g.ownAddr(flow)
	if !own.IsValid() { // the gateway counts as its node
		return nil
	}

	denied := g.findDenial(ctx, own, flow)
	if denied == nil {
		return nil
	}

	// An IP block may name an address of the machine that the cluster does not know.
	isIsolated := denied.Decision.Ingress.Why == netpolicy.Isolated
	if isIsolated && g.isGuardedElsewhere(flow.to.Addr()) && g.admitsMachine(ctx, flow) {
		return nil
	}

	return denied
}

// findDenial asks only the policies of the destination. Those for egress were not written for the gateways.
func (g *gatewayDialer) findDenial(ctx context.Context, from netip.Addr, flow dialedFlow) *netpolicy.DeniedError {
	err := g.pods.admit(ctx, netip.AddrPortFrom(from, 0), flow.to, flow.protocol)
	if denied, ok := errors.AsType[*netpolicy.DeniedError](err); ok && !denied.Decision.Ingress.Allows() {
		return denied
	}
	return nil
}

// isGuardedElsewhere reports whether the kernel of another node decides about connections to a pod's address.
func (g *gatewayDialer) isGuardedElsewhere(addr netip.Addr) bool {
	n := g.pods
	n.mu.Lock()
	defer n.mu.Unlock()

	return n.namespaces != nil && !anyContains(n.nodes[n.cfg.Node].Prefixes, addr)
}

// admitsMachine reports whether the policies admit the source that the kernel gives to any program of this machine.
func (g *gatewayDialer) admitsMachine(ctx context.Context, flow dialedFlow) bool {
	probe, err := g.pods.cfg.Network.DialContext(ctx, "udp", flow.to.String()) // it sends nothing
	if err != nil {
		return false
	}
	defer probe.Close()

	source, err := netip.ParseAddrPort(probe.LocalAddr().String())
	return err == nil && g.findDenial(ctx, source.Addr(), flow) == nil
}
