package rules

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// With Target.AllowDHCP, DHCP passes whatever the policies say, since a pod has no address without it. These rules keep
// the exemption between the ports of client and server, and on the pod's link. Other packets return, and meet the
// policies.

// SetBridges holds the name of each bridge for pods, twice. It matches packets that leave by the bridge on which
// they arrived.
const SetBridges = "bridges"

// SetOnLink holds, for each family, the name of a link and the addresses that it reaches without a gateway. A node
// lists only the links of SetBridges.
const SetOnLink = "on-link"

const chainDHCPSource, chainDHCPDest = "dhcp-source", "dhcp-destination"

// By family.
var (
	dhcpClientPort = [...]uint16{68, 546}
	dhcpServerPort = [...]uint16{67, 547}

	// The sources of a client without a lease. No router forwards from them.
	dhcpClients = [...]netip.Prefix{netip.MustParsePrefix("0.0.0.0/32"), linkLocal[1]}

	allDHCPv6Servers = netip.MustParsePrefix("ff02::1:2/128")
)

// dhcpRules send the DHCP packets of a hook to dhcpChains.
func (f family) dhcpRules(hook nft.Hook, t Target) []nft.Rule {
	if !t.AllowDHCP {
		return nil
	}

	rule := func(id string, from, to [2]uint16, rest ...nft.Expr) nft.Rule {
		isFrom := []nft.Expr{nft.SrcPort(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U16(from[f.Index]))}
		match := nft.Concat(f.matchUDPTo(to), isFrom, f.Match(), rest)
		return nft.Rule{ID: id + f.Suffix, Exprs: append(match, nft.Jump(chainDHCPSource+f.Suffix))}
	}

	var onLink []nft.Expr
	if hook == nft.Forward {
		onLink = []nft.Expr{
			nft.LoadMeta(nft.IIfName, nft.R0), nft.LoadMeta(nft.OIfName, nft.R4), nft.InSet(SetBridges, nft.R0),
		}
	}

	request := rule("dhcp-request", dhcpClientPort, dhcpServerPort, onLink...)
	if hook == nft.Input && !t.InsidePods() { // a pod must not configure its node
		return []nft.Rule{request}
	}

	all := []nft.Rule{request, rule("dhcp-reply", dhcpServerPort, dhcpClientPort, onLink...)}
	if f.IPFamily == nft.IPv4 {
		return all
	}

	// A DHCPv6 server may reply from any port (RFC 8415, 7.2). No router forwards between link-local addresses.
	reply := nft.Concat(f.matchUDPTo(dhcpClientPort), f.Match(), onLink,
		nft.ComparePrefix(f.SrcAddr, nft.Eq, linkLocal[f.Index]),
		nft.ComparePrefix(f.DstAddr, nft.Eq, linkLocal[f.Index]))
	return append(all, nft.Rule{ID: "dhcp-link-local-reply", Exprs: append(reply, nft.Accept)})
}

func (f family) matchUDPTo(port [2]uint16) []nft.Expr {
	return append(nft.MatchProto(nft.ProtoUDP),
		nft.DstPort(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U16(port[f.Index])))
}

// dhcpChains accept a packet if both of its addresses are known to be on the link. To share a bridge is not enough,
// since a router on it would carry the packet further.
func (f family) dhcpChains(t Target) []nft.Chain {
	if !t.AllowDHCP {
		return nil
	}

	add := func(c *nft.Chain, id string, verdict *nft.Verdict, matches ...[]nft.Expr) {
		c.Rules = append(c.Rules, nft.Rule{ID: id, Exprs: append(nft.Concat(matches...), verdict)})
	}
	isIn := func(set string, addr func(nft.Reg) nft.Expr) []nft.Expr {
		return []nft.Expr{addr(rAddr), nft.InSet(set+f.Suffix, rAddr)}
	}
	isOn := func(link nft.MetaKey, addr func(nft.Reg) nft.Expr) []nft.Expr {
		return []nft.Expr{nft.LoadMeta(link, nft.R0), addr(nft.R4), nft.InSet(SetOnLink+f.Suffix, nft.R0)}
	}

	source, dest := nft.Chain{Name: chainDHCPSource + f.Suffix}, nft.Chain{Name: chainDHCPDest + f.Suffix}
	if f.IPFamily == nft.IPv4 {
		add(&dest, "broadcast", nft.Accept,
			[]nft.Expr{nft.DstAddrType(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(nft.AddrBroadcast))})
	} else {
		add(&dest, "servers", nft.Accept, nft.ComparePrefix(f.DstAddr, nft.Eq, allDHCPv6Servers))
		add(&dest, "link-local", nft.Accept, nft.ComparePrefix(f.DstAddr, nft.Eq, linkLocal[f.Index]))
	}

	if t.InsidePods() { // one address is the pod's own
		toNode := isIn(SetNode, f.DstAddr)
		add(&dest, SetNode, nft.Accept, f.matchUDPTo(dhcpServerPort), toNode) // it may be the gateway itself
		add(&dest, "from-link", nft.Accept, isOn(nft.IIfName, f.SrcAddr))
		add(&dest, "reply-to-node", nft.Return, toNode) // a pod must not configure its node
		add(&dest, "to-link", nft.Accept, isOn(nft.OIfName, f.DstAddr))
		dest.Name = source.Name
		return []nft.Chain{dest}
	}

	next := nft.Goto(dest.Name)
	add(&source, "client", next, nft.ComparePrefix(f.SrcAddr, nft.Eq, dhcpClients[f.Index]))
	add(&source, "pod", next, f.matchLocalSource(), f.matchGenuineSource())
	add(&source, "from-link", next, isOn(nft.IIfName, f.SrcAddr))

	add(&dest, "host", nft.Accept, nft.MatchLocal(nft.DstAddrType))
	add(&dest, "to-link", nft.Accept, isOn(nft.OIfName, f.DstAddr))

	return []nft.Chain{source, dest}
}
