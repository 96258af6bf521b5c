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

// Admit checks a pod's connection against the policies, where no kernel does.
func (n *Network) Admit(ctx context.Context, f proxy.Flow) error {
	pod, _ := ctx.Value(dialingPodKey{}).(*podSockets)
	if pod == nil || n.admit == nil || n.cfg.Mode != state.Loopback {
		return nil
	}
	source := pod.sourceFor(f.Endpoint.Addr())
	if !source.IsValid() {
		source = pod.addrs[0]
	}
	return n.admit(ctx, netip.AddrPortFrom(source, 0), f.Endpoint, f.Protocol)
}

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

	udp, protocol := strings.HasPrefix(network, "udp"), clusterparts.TCP
	if udp {
		protocol = clusterparts.UDP
	}

	if err := c.pods.Admit(ctx, proxy.Flow{Endpoint: target, Protocol: protocol}); err != nil {
		return nil, err
	}

	source := pod.sourceFor(target.Addr())
	if !isSystem(pod.base) || !source.IsLoopback() || !target.Addr().IsLoopback() {
		return pod.base.DialContext(ctx, network, address)
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}
	if udp {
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
