package podnet

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"golang.org/x/sys/unix"
)

// tunnelLink is the one VXLAN device for all nodes and both families. Each route through it says where its packets go, so nothing is
// learned or flooded. It has the node's addresses among its pods, which become the source of the machine's own packets and of those
// that it translates. So their answers come back through the tunnel.
const (
	tunnelLink = nodeLink + "-vx"
	tunnelVNI  = 1
)

// tunnelAlias records the port, which cannot be changed.
func tunnelAlias(port uint16) string { return fmt.Sprint("port ", port) }

// prepareTunnel removes the link of other settings before the rules change, which would leave it open to anybody. It also shows at
// once whether the kernel has VXLAN.
func (p *podNamespaces) prepareTunnel(links []rtnetlink.Link) (err error) {
	vxlan, mac := p.network.VXLAN, tunnelMAC(p.nodeName)
	for _, l := range links {
		if l.Name == tunnelLink && (vxlan.Mode == "" || l.Alias != tunnelAlias(vxlan.Port) || !bytes.Equal(l.HardwareAddr, mac[:])) {
			err = removeLink(p.machine, tunnelLink)
		}
	}
	if err != nil || vxlan.Mode == "" {
		return err
	}
	return p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { _, err := p.ensureTunnelLink(c); return err })
}

// ensureTunnelLink leaves a new one down.
func (p *podNamespaces) ensureTunnelLink(c *rtnetlink.Conn) (link rtnetlink.Link, err error) {
	port, mac := p.network.VXLAN.Port, tunnelMAC(p.nodeName)
	if link, err = c.Link(tunnelLink); isLinkMissing(err) {
		if err = c.AddVXLAN(tunnelLink, port, mac[:]); err == nil {
			link, err = c.Link(tunnelLink)
		}
		if err == nil {
			err = c.SetAlias(link.Index, tunnelAlias(port))
		}
	}
	if err != nil {
		return link, fmt.Errorf("making the link %s, which needs the kernel's module vxlan and no other such link on UDP port %d: %w", tunnelLink, port, err)
	}
	return link, nil
}

// raiseTunnel opens the port only if the rules that guard it are in force.
func (p *podNamespaces) raiseTunnel(c *rtnetlink.Conn, addrs []rtnetlink.Addr, prefixes []netip.Prefix) (rtnetlink.Link, error) {
	link, err := p.ensureTunnelLink(c)
	if err == nil && link.MTU != p.mtu {
		err = c.SetMTU(link.Index, p.mtu)
	}
	if err == nil && link.Flags&unix.IFF_UP == 0 && p.hasRules {
		err = errors.Join(ignoreErrno(c.OmitLinkLocalAddr(link.Index), unix.EAFNOSUPPORT, unix.EOPNOTSUPP), c.SetLinkFlag(link.Index, unix.IFF_UP, true))
	}
	if err != nil {
		return link, fmt.Errorf("opening the tunnel on UDP port %d: %w", p.network.VXLAN.Port, err)
	}
	return link, p.reconcileNodeAddrs(c, link, addrs, prefixes)
}

// routeThroughTunnel also tells the kernel the gateway's hardware address, again each time, since no listing of routes shows its loss.
func routeThroughTunnel(c *rtnetlink.Conn, link uint32, node string, prefix netip.Prefix, t tunnel) (routeTarget, error) {
	gateway, mac := tunnelGateway(node, prefix), tunnelMAC(node)
	to := routeTarget{gateway: gateway, link: link, tunnel: rtnetlink.Tunnel{ID: tunnelVNI, Src: t.local, Dst: t.remote}}
	return to, ignoreErrno(c.ReplaceNeighbour(link, gateway, mac[:]), unix.ENODEV)
}

// planTunnelRules keeps all but the nodes out of the tunnel. Pods must not use its port outside the pod network: under their node's
// address they could pose as any other pod, or get the node's packets as answers.
func planTunnelRules(plan *nft.Plan, network *state.PodNetwork, nodes map[string]knownNode) {
	matchPort := func(load func(nft.Reg) nft.Expr) []nft.Expr {
		return append(nft.MatchProto(unix.IPPROTO_UDP), load(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U16(network.VXLAN.Port)))
	}
	in := nft.Chain{Name: "tunnel-in", Type: nft.Filter, Hook: nft.Input, Priority: nft.PriorityPolicy}
	out := nft.Chain{Name: "tunnel-out", Type: nft.Filter, Hook: nft.Forward, Priority: nft.PriorityPolicy}
	var addrs []netip.Addr
	for _, node := range nodes {
		if node.VXLAN.Port == network.VXLAN.Port { // any other does not hold its pods back
			addrs = append(addrs, node.Addrs...)
		}
	}
	for _, f := range []*nft.IPFamily{nft.IPv4, nft.IPv6} {
		set := addrSet("tunnel-ends", f, addrs)
		plan.Sets = append(plan.Sets, set)
		in.Rules = append(in.Rules, nft.Rule{ID: "stranger" + f.Suffix, Exprs: slices.Concat(
			f.Match(), matchPort(nft.DstPort), []nft.Expr{f.SrcAddr(nft.R0), nft.NotInSet(set.Name, nft.R0), nft.Count, nft.Drop},
		)})
	}
	for _, pods := range network.Pods {
		f := nft.FamilyOf(pods.Addr())
		leaves := slices.Concat(f.Match(), comparePrefix(f.SrcAddr, nft.Eq, pods), comparePrefix(f.DstAddr, nft.Ne, pods))
		out.Rules = append(out.Rules,
			nft.Rule{ID: "to" + f.Suffix, Exprs: slices.Concat(leaves, matchPort(nft.DstPort), []nft.Expr{nft.Count, nft.Drop})},
			nft.Rule{ID: "from" + f.Suffix, Exprs: slices.Concat(leaves, matchPort(nft.SrcPort), []nft.Expr{nft.Count, nft.Drop})})
	}
	plan.Chains = append(plan.Chains, in, out)
}
