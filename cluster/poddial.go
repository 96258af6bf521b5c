package cluster

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// podSockets is Running.Network.
type podSockets struct {
	node  *Node
	addrs []netip.Addr
	base  clusterparts.Network // the pod's namespace, or the network of all pods
}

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
	if s.node.Dialer == nil {
		return callerNetwork{s.node}.DialContext(ctx, network, address)
	}
	return s.node.Dialer.DialContext(ctx, network, address)
}

func (s *podSockets) sourceFor(target netip.Addr) netip.Addr {
	for _, a := range s.addrs {
		if a.Is4() == target.Is4() {
			return a
		}
	}
	return netip.Addr{}
}

// admitDial checks a pod's connection against the policies, where no kernel does.
func (n *Node) admitDial(ctx context.Context, f proxy.Flow) error {
	pod, _ := ctx.Value(dialingPodKey{}).(*podSockets)
	if pod == nil || n.Policy == nil || n.cfg.PodNetwork.Mode != Loopback {
		return nil
	}
	source := pod.sourceFor(f.Endpoint.Addr())
	if !source.IsValid() {
		source = pod.addrs[0]
	}
	return n.Policy.Admit(ctx, netip.AddrPortFrom(source, 0), f.Endpoint, f.Protocol)
}

// callerNetwork is where the Dialer connects: as the pod that the context names, or else as the node.
type callerNetwork struct{ node *Node }

func (c callerNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return c.node.cfg.PodNetwork.Network.Listen(ctx, network, address)
}

func (c callerNetwork) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return c.node.cfg.PodNetwork.Network.ListenPacket(ctx, network, address)
}

func (c callerNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	pod, _ := ctx.Value(dialingPodKey{}).(*podSockets)
	if pod == nil {
		return c.node.cfg.PodNetwork.Network.DialContext(ctx, network, address)
	}
	target, err := netip.ParseAddrPort(address)
	if err != nil {
		return pod.dialName(ctx, network, address)
	}
	udp, protocol := strings.HasPrefix(network, "udp"), clusterparts.TCP
	if udp {
		protocol = clusterparts.UDP
	}
	if err := c.node.admitDial(ctx, proxy.Flow{Endpoint: target, Protocol: protocol}); err != nil {
		return nil, err
	}
	source := pod.sourceFor(target.Addr())
	if unlessSystem(pod.base) != nil || !source.IsLoopback() || !target.Addr().IsLoopback() {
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
	host, port, err := net.SplitHostPort(address)
	if err != nil || unlessSystem(s.base) != nil && s.node.namespaces == nil { // such a network has its own names
		return s.base.DialContext(ctx, network, address)
	}
	number, err := net.DefaultResolver.LookupPort(ctx, network, port)
	if err != nil {
		return nil, err
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, a := range addrs {
		if c, err = (callerNetwork{s.node}).DialContext(ctx, network, netip.AddrPortFrom(a.Unmap(), uint16(number)).String()); err == nil {
			break
		}
	}
	return c, err
}
