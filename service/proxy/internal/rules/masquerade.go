package rules

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// masqueradeDispatchRules send connections to frontends to the masqueradeChains.
func (f *Family) masqueradeDispatchRules() []nft.Rule {
	vip := func(set string) nft.Rule {
		return nft.Rule{ID: set + f.Suffix, Exprs: nft.Concat(f.Match(), []nft.Expr{
			f.OriginalDstAddr(nft.R0), nft.InSet(set+f.Suffix, nft.R0), nft.Goto("to-vip" + f.Suffix),
		})}
	}

	return []nft.Rule{
		{ID: "published" + f.Suffix, Exprs: nft.Concat(f.Match(), f.loadOriginalKey(), []nft.Expr{
			nft.InSet("published"+f.Suffix, nft.R0), nft.Goto("to-published" + f.Suffix),
		})},
		vip("vips"), vip("virtual"),
	}
}

// mayBeRemote names the set of endpoints whose node is unknown, and the rules that masquerade them.
const mayBeRemote = "unplaced"

// loopbackIndex is the index of lo in every network namespace.
const loopbackIndex = 1

// masqueradeChains masquerade connections whose replies would otherwise bypass this node's translation.
func (f *Family) masqueradeChains(podNetworks []netip.Prefix) []nft.Chain {
	common := []nft.Rule{
		// Hairpin: an endpoint that reaches itself through the frontend would deliver its reply locally.
		{ID: "hairpin", Exprs: nft.Concat(f.Match(), []nft.Expr{
			f.SrcAddr(nft.R0), f.DstAddr(f.Words), nft.InSet("hairpin"+f.Suffix, nft.R0), nft.Masquerade,
		})},
		// The source of the node's own connections was chosen for the route to the frontend, not to the endpoint. They
		// have no input interface, which is the cheaper test; before Linux 5.7 no packet has one in this hook.
		{ID: "own", Exprs: nft.Concat(f.Match(), []nft.Expr{
			nft.LoadMeta(nft.IIf, nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(0)),
			nft.SrcAddrType(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(nft.AddrLocal)),
			nft.LoadMeta(nft.OIf, nft.R0), nft.Compare(nft.Ne, nft.R0, nft.U32(loopbackIndex)),
			nft.Masquerade,
		})},
	}

	// An endpoint on another node would reply directly to the client. Pods need no masquerading for VIPs, which their
	// own node translates.
	elsewhere := []nft.Expr{
		f.DstAddr(nft.R0),
		f.DstAddr(f.Words),
		nft.NotInSet("hairpin"+f.Suffix, nft.R0),
		nft.Masquerade,
	}

	unplaced := append(f.loadOriginalKey(),
		f.DstAddr(f.Words+2), nft.InSet(mayBeRemote+f.Suffix, nft.R0), nft.Masquerade)

	toVIP := nft.Chain{
		Name:  "to-vip" + f.Suffix,
		Rules: append([]nft.Rule{f.skipForeignRule(f.loadOriginalKey())}, common...),
	}
	if slices.ContainsFunc(podNetworks, func(p netip.Prefix) bool { return FamilyOf(p.Addr()) == f }) {
		outside := []nft.Expr{f.SrcAddr(nft.R0), nft.NotInSet("inside"+f.Suffix, nft.R0)}
		toVIP.Rules = append(toVIP.Rules, nft.Rule{
			ID:    "from-outside",
			Exprs: nft.Concat(f.Match(), outside, elsewhere),
		}, nft.Rule{ID: mayBeRemote, Exprs: nft.Concat(f.Match(), outside, unplaced)})
	}

	return []nft.Chain{
		toVIP,
		{Name: "to-published" + f.Suffix, Rules: append(slices.Clip(common),
			nft.Rule{ID: "elsewhere", Exprs: nft.Concat(f.Match(), elsewhere)},
			nft.Rule{ID: mayBeRemote, Exprs: nft.Concat(f.Match(), unplaced)},
		)},
	}
}
