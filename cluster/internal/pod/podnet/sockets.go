package podnet

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// podSockets is Running.Network.
type podSockets struct {
	pods  *Network
	addrs []netip.Addr
	base  clusterparts.Network // the pod's namespace, or the network of all pods
}

// dialingPodKey crosses proxy.Dialer, whose DialContext has the standard signature. Only this package uses the key.
type dialingPodKey struct{}

func (s *podSockets) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return s.base.Listen(ctx, network, address)
}

func (s *podSockets) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return s.base.ListenPacket(ctx, network, address)
}

// DialContext goes through the node's one Dialer, which learns from the context whose connection it is.
func (s *podSockets) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	ctx = context.WithValue(ctx, dialingPodKey{}, s)
	if s.pods.dialService == nil {
		return callerNetwork{s.pods}.DialContext(ctx, network, address)
	}
	return s.pods.dialService(ctx, network, address)
}

func (s *podSockets) sourceFor(target netip.Addr) netip.Addr {
	for _, a := range s.addrs {
		if a.Is4() == target.Is4() {
			return a
		}
	}
	return netip.Addr{}
}

// judgedAddr returns the address by which policies know the pod in a connection to target.
func (s *podSockets) judgedAddr(target netip.Addr) netip.Addr {
	if source := s.sourceFor(target); source.IsValid() {
		return source
	}
	return s.addrs[0]
}

// Admit checks a pod's connection against the policies, where no kernel does.
func (n *Network) Admit(ctx context.Context, f proxy.Flow) error {
	pod, _ := ctx.Value(dialingPodKey{}).(*podSockets)
	if pod == nil || !n.judgesPods() {
		return nil
	}
	return n.admit(ctx, netip.AddrPortFrom(pod.judgedAddr(f.Endpoint.Addr()), 0), f.Endpoint, f.Protocol)
}

// judgesPods reports whether the node itself applies the policies to its pods' connections.
func (n *Network) judgesPods() bool { return n.admit != nil && n.cfg.Mode == state.Loopback }

// isDenied judges an open connection again.
func (n *Network) isDenied(flow dialedFlow) bool {
	ctx := context.Background()
	if flow.from.IsValid() { // it was admitted, so the policies are known
		return n.admit(ctx, netip.AddrPortFrom(flow.from, 0), flow.to, flow.protocol) != nil
	}

	_, arePoliciesKnown := n.gateway.policies.Get()
	return arePoliciesKnown && n.gateway.checkFlow(ctx, flow) != nil
}

// RecheckConns is called when the policies may have changed, for all addresses or for some. When it returns, the
// connections of the gateway and of [Network.Sockets] that they deny are held: see [holdTime].
func (n *Network) RecheckConns(addrs []netip.Addr, all bool) { n.conns.recheck(addrs, all) }

// ForDialer returns where the node's Dialer connects: as the pod that the context names, or else as the node.
func (n *Network) ForDialer() clusterparts.Network { return callerNetwork{n} }

// UseServices lets pods dial services by name. It and UsePolicy are called before any pod runs.
func (n *Network) UseServices(d *proxy.Dialer) { n.dialService = d.DialContext }

// UsePolicy gives [Network.Admit] its policies.
func (n *Network) UsePolicy(t *netpolicy.Tracker) { n.admit = t.Admit }

// Sockets returns the network of the pod with these addresses. link is nil unless the pod has a namespace.
func (n *Network) Sockets(addrs []netip.Addr, link *netns.NS) clusterparts.Network {
	if link != nil {
		return &podSockets{n, addrs, link}
	}
	return &podSockets{n, addrs, n.cfg.Network}
}

func isSystem(network clusterparts.Network) bool {
	_, system := network.(clusterparts.SystemNetwork)
	return system
}

type callerNetwork struct{ pods *Network }

func (c callerNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return c.pods.cfg.Network.Listen(ctx, network, address)
}

func (c callerNetwork) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return c.pods.cfg.Network.ListenPacket(ctx, network, address)
}

func (c callerNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if ctx.Value(dialingGatewayKey{}) != nil {
		return c.pods.gateway.dialEndpoint(ctx, network, address)
	}

	pod, _ := ctx.Value(dialingPodKey{}).(*podSockets)
	if pod == nil {
		return c.pods.cfg.Network.DialContext(ctx, network, address)
	}

	target, err := netip.ParseAddrPort(address)
	if err != nil {
		return pod.dialName(ctx, network, address)
	}

	protocol := clusterparts.TCP
	if strings.HasPrefix(network, "udp") {
		protocol = clusterparts.UDP
	}

	if err := c.pods.Admit(ctx, proxy.Flow{Endpoint: target, Protocol: protocol}); err != nil {
		return nil, err
	}

	conn, err := pod.dialAddr(ctx, network, target)
	if err != nil || !c.pods.judgesPods() {
		return conn, err
	}
	return c.pods.conns.add(dialedFlow{pod.judgedAddr(target.Addr()), target, protocol}, conn), nil
}

// dialAddr connects from the pod's address, past services and policies.
func (s *podSockets) dialAddr(ctx context.Context, network string, target netip.AddrPort) (net.Conn, error) {
	address, source := target.String(), s.sourceFor(target.Addr())
	if !isSystem(s.base) || !source.IsLoopback() || !target.Addr().IsLoopback() {
		return s.base.DialContext(ctx, network, address)
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}
	if strings.HasPrefix(network, "udp") {
		dialer.LocalAddr = &net.UDPAddr{IP: source.AsSlice()}
	}

	return dialer.DialContext(ctx, network, address)
}

// dialName resolves a name outside the cluster on the node, and then dials as the pod, so that policy sees the address.
func (s *podSockets) dialName(ctx context.Context, network, address string) (c net.Conn, err error) {
	_, isMapped := s.base.(*loopback.PortMap)
	hasOwnNames := !isSystem(s.base) && !isMapped && s.pods.namespaces == nil

	host, port, err := net.SplitHostPort(address)
	if err != nil || hasOwnNames {
		return s.base.DialContext(ctx, network, address)
	}

	number, err := net.DefaultResolver.LookupPort(ctx, network, port)
	if err != nil {
		return nil, err
	}

	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, a := range addrs {
		c, err = (callerNetwork{s.pods}).DialContext(ctx, network,
			netip.AddrPortFrom(a.Unmap(), uint16(number)).String())
		if err == nil {
			break
		}
	}

	return c, err
}

// DialWithin connects by TCP inside the namespace of a result of [Network.Sockets], past services and policies.
func (n *Network) DialWithin(ctx context.Context, sockets clusterparts.Network, addr netip.AddrPort) (net.Conn, error) {
	if pod, ours := sockets.(*podSockets); ours { // a step may have replaced it
		sockets = pod.base
	}
	return sockets.DialContext(ctx, "tcp", addr.String())
}
