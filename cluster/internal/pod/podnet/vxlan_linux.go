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

// tunnelLink is the one VXLAN device for all nodes and both families. Each route through it says where its packets go,
// so nothing is learned or flooded. It has the node's addresses among its pods, which become the source of the
// machine's own packets and of those that it translates. So their answers come back through the tunnel.
const (
	tunnelLink = nodeLink + "-vx"
	tunnelVNI  = 1
)

// tunnelAlias records the port, which cannot be changed.
func tunnelAlias(port uint16) string { return fmt.Sprint("port ", port) }

// prepareTunnel removes the link of other settings before the rules change, which would leave it open to anybody. It
// also shows at once whether the kernel has VXLAN.
func (p *podNamespaces) prepareTunnel(links []rtnetlink.Link) (err error) {
	vxlan, mac := p.network.VXLAN, tunnelMAC(p.nodeName)
	for _, l := range links {
		if l.Name == tunnelLink &&
			(vxlan.Mode == "" || l.Alias != tunnelAlias(vxlan.Port) || !bytes.Equal(l.HardwareAddr, mac[:])) {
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
	link, err = c.Link(tunnelLink)
	if isLinkMissing(err) {
		if err = c.AddVXLAN(tunnelLink, port, mac[:]); err == nil {
			link, err = c.Link(tunnelLink)
		}
		if err == nil {
			err = c.SetAlias(link.Index, tunnelAlias(port))
		}
	}

	if err != nil {
		return link, fmt.Errorf(
			"making the link %s, which needs the kernel's module vxlan and no other such link on UDP port %d: %w",
			tunnelLink, port, err,
		)
	}

	return link, nil
}

func (p *podNamespaces) raiseTunnel(c *rtnetlink.Conn, addrs []rtnetlink.Addr) (index uint32, err error) {
	link, err := p.ensureTunnelLink(c)
	if err == nil {
		err = p.raiseGuardedLink(c, link, addrs)
	}
	if err != nil {
		return link.Index, fmt.Errorf("opening the tunnel on UDP port %d: %w", p.network.VXLAN.Port, err)
	}
	return link.Index, nil
}

// raiseGuardedLink opens a tunnel only if the rules that guard it are in force.
func (p *podNamespaces) raiseGuardedLink(c *rtnetlink.Conn, link rtnetlink.Link, addrs []rtnetlink.Addr) (err error) {
	if link.MTU != p.mtu {
		err = c.SetMTU(link.Index, p.mtu)
	}
	if err == nil && link.Flags&unix.IFF_UP == 0 && p.hasRules {
		err = errors.Join(ignoreErrno(c.OmitLinkLocalAddr(link.Index), unix.EAFNOSUPPORT, unix.EOPNOTSUPP),
			c.SetLinkFlag(link.Index, unix.IFF_UP, true))
	}
	if err != nil {
		return err
	}

	return p.reconcileNodeAddrs(c, link, addrs, p.nodes[p.nodeName].Prefixes)
}

func reconcileNeighbours(c *rtnetlink.Conn, link uint32, want map[netip.Addr][6]byte) error {
	listed, err := listCompletely(c.Neighbours)
	have := make(map[netip.Addr][6]byte, len(want))
	for _, n := range listed {
		if n.Link == link && n.Permanent && len(n.HardwareAddr) == 6 {
			have[n.Addr] = [6]byte(n.HardwareAddr)
		}
	}
	return errors.Join(err, changeNeighbours(c, link, have, want))
}

// changeNeighbours tells the kernel the hardware addresses of the tunnel's gateways.
func changeNeighbours(c *rtnetlink.Conn, link uint32, have, want map[netip.Addr][6]byte) (err error) {
	for gateway := range have {
		if _, stays := want[gateway]; !stays {
			err = errors.Join(err, ignoreErrno(c.DeleteNeighbour(link, gateway), unix.ENOENT, unix.ENODEV))
		}
	}

	for gateway, mac := range want {
		if have[gateway] != mac {
			err = errors.Join(err, ignoreErrno(c.ReplaceNeighbour(link, gateway, mac[:]), unix.ENODEV))
		}
	}

	return err
}

// planTunnelRules keeps all but the nodes out of the tunnel. Pods must not use its port outside the pod network: under
// their node's address they could pose as any other pod, or get the node's packets as answers.
func planTunnelRules(plan *nft.Plan, network *state.PodNetwork, ends *addrSet) {
	matchPort := func(load func(nft.Reg) nft.Expr) []nft.Expr {
		return append(nft.MatchProto(unix.IPPROTO_UDP), load(nft.R0),
			nft.Compare(nft.Eq, nft.R0, nft.U16(network.VXLAN.Port)))
	}

	in := nft.Chain{Name: "tunnel-in", Type: nft.Filter, Hook: nft.Input, Priority: nft.PriorityPolicy}
	out := nft.Chain{Name: "tunnel-out", Type: nft.Filter, Hook: nft.Forward, Priority: nft.PriorityPolicy}
	for _, f := range []*nft.IPFamily{nft.IPv4, nft.IPv6} {
		set := ends.inFamily("tunnel-ends", f)
		plan.Sets = append(plan.Sets, set)
		in.Rules = append(in.Rules, nft.Rule{ID: "stranger" + f.Suffix, Exprs: slices.Concat(
			f.Match(), matchPort(nft.DstPort), []nft.Expr{
				f.SrcAddr(nft.R0),
				nft.NotInSet(set.Name, nft.R0),
				nft.Count,
				nft.Drop,
			},
		)})
	}

	for _, pods := range network.Pods {
		f := nft.FamilyOf(pods.Addr())
		leaves := slices.Concat(f.Match(), comparePrefix(f.SrcAddr, nft.Eq, pods),
			comparePrefix(f.DstAddr, nft.Ne, pods))
		out.Rules = append(out.Rules,
			nft.Rule{
				ID:    "to" + f.Suffix,
				Exprs: slices.Concat(leaves, matchPort(nft.DstPort), []nft.Expr{nft.Count, nft.Drop}),
			},
			nft.Rule{
				ID:    "from" + f.Suffix,
				Exprs: slices.Concat(leaves, matchPort(nft.SrcPort), []nft.Expr{nft.Count, nft.Drop}),
			})
	}

	plan.Chains = append(plan.Chains, in, out)
}
