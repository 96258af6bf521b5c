package rules

import (
	"net/netip"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Policies know a pod by its listed addresses, but a pod has more: link-local ones, those of the other family or from
// a router, and broadcast and multicast groups. These rules know such packets by the link that they use.

// LinkSets returns the sets that confine DHCP to its link, without elements.
func LinkSets() (sets []nft.Set) {
	for _, f := range nft.IPFamilies {
		key := []nft.Type{nft.TypeIfName, f.AddrType}
		sets = append(sets, nft.Set{Name: SetOnLink + f.Suffix, Key: key, Interval: true})
	}
	return append(sets, nft.Set{Name: SetBridges, Key: []nft.Type{nft.TypeIfName, nft.TypeIfName}})
}

// linkLocal is by family.
var linkLocal = [...]netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}

// linkOf is the link on the pod's side of a packet.
var linkOf = [Directions]nft.MetaKey{Ingress: nft.OIfName, Egress: nft.IIfName}

func (f family) unlistedChainName(d Direction) string {
	return directionName(d) + "-unlisted" + f.Suffix
}

// unlistedRule sends packets whose source (Egress) or destination (Ingress) is no guarded pod to unlistedChain.
func (f family) unlistedRule(d Direction) nft.Rule {
	own, chain := f.podAddr(d), f.unlistedChainName(d)
	return nft.Rule{ID: chain, Exprs: []nft.Expr{
		own(rAddr), own(rAddr + f.Words), nft.NotInSet(SetSelf+f.Suffix, rAddr), nft.Jump(chain),
	}}
}

// unlistedChain drops the packets of unlistedRule that come from (Egress) or go to (Ingress) one of Target.PodLinks.
func (f family) unlistedChain(d Direction, t Target) nft.Chain {
	c := nft.Chain{Name: f.unlistedChainName(d)}
	add := func(id string, verdict *nft.Verdict, matches ...[]nft.Expr) {
		c.Rules = append(c.Rules, nft.Rule{ID: id, Exprs: append(nft.Concat(matches...), verdict)})
	}

	deny := nft.Goto(chainStranger + f.Suffix)
	if f.IPFamily == nft.IPv6 {
		toGroup := nft.ComparePrefix(f.DstAddr, nft.Eq, netip.MustParsePrefix("ff00::/8"))
		add("listeners", nft.Return, matchICMPv6(130, 132), toGroup)
		add("listeners-2", nft.Return, matchICMPv6(143, 143), toGroup)
	}

	for i, pattern := range t.PodLinks {
		add("named-"+strconv.Itoa(i), deny, matchLinkName(linkOf[d], pattern))
	}
	return c
}

// namedLinkChains check the source of every packet from Target.PodLinks. They run before conntrack, so that a forged
// packet cannot pass as part of another pod's connection.
func namedLinkChains(t Target) []nft.Chain {
	if len(t.PodLinks) == 0 {
		return nil
	}

	forged := nft.Chain{Name: "forged", Rules: []nft.Rule{acceptDiscovery}}
	forged.Rules = append(forged.Rules, denyRules(ruleSpoofed, LogSpoofed, t)...)

	sources := nft.Chain{Name: "sources", Type: nft.Filter, Hook: nft.Prerouting, Priority: nft.PriorityRaw}
	for i, pattern := range t.PodLinks {
		sources.Rules = append(sources.Rules, nft.Rule{
			ID: "named-" + strconv.Itoa(i),
			Exprs: append(matchLinkName(nft.IIfName, pattern),
				nft.ReversePath(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(0)), nft.Goto(forged.Name)),
		})
	}

	return []nft.Chain{sources, forged}
}

// matchLinkName matches a name, or the beginning of one and '*'.
func matchLinkName(link nft.MetaKey, pattern string) []nft.Expr {
	name, isPrefix := strings.CutSuffix(pattern, "*")
	if !isPrefix {
		name = string(nft.Bytes(nil).IfName(name))
	}
	return []nft.Expr{nft.LoadMeta(link, nft.R0), nft.Compare(nft.Eq, nft.R0, name)}
}
