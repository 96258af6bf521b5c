package rules

import (
	"github.com/clusterparts/clusterparts/internal/nft"
)

// SourceCheck is where a node checks that a packet from a pod's address arrived on the interface that the route to the
// pod uses.
type SourceCheck uint8

// The places of the check.
const (
	WithPolicies SourceCheck = iota // in the forward and input hooks
	InPrerouting                    // costs every packet another hook
)

// SourceCheckFor returns the cheapest check that a kernel has. Before Linux 5.19, only prerouting can look up the
// reverse path.
func SourceCheckFor(kernel nft.KernelVersion) SourceCheck {
	if kernel.OlderThan(nft.KernelVersion{5, 19}) {
		return InPrerouting
	}
	return WithPolicies
}

const chainSpoofed = "egress-" + ruleSpoofed

// sourceCheckChain returns the base chain for InPrerouting. It exempts the same packets as the other base chains.
func sourceCheckChain() nft.Chain {
	c := nft.Chain{
		Name:     "prerouting",
		Type:     nft.Filter,
		Hook:     nft.Prerouting,
		Priority: nft.PriorityPolicy,
		Rules: []nft.Rule{
			{
				ID:    "established",
				Exprs: append(nft.MatchCtBits(nft.CtState, nft.StateEstablished|nft.StateRelated), nft.Accept),
			}},
	}

	for _, ip := range nft.IPFamilies {
		f := family{ip, InPrerouting}
		if ip == nft.IPv6 {
			c.Rules = append(c.Rules, acceptDiscovery)
		}
		c.Rules = append(c.Rules, nft.Rule{
			ID:    "source" + f.Suffix,
			Exprs: nft.Concat(f.Match(), f.matchLocalSource(), f.denySpoofed()),
		})
	}

	return c
}

// matchLocalSource matches packets from the address of a guarded pod.
func (f family) matchLocalSource() []nft.Expr {
	return []nft.Expr{f.SrcAddr(rAddr), f.SrcAddr(rAddr + f.Words), nft.InSet(SetSelf+f.Suffix, rAddr)}
}

// denySpoofed sends packets that fail the check to the chain that drops them.
func (f family) denySpoofed() []nft.Expr {
	return []nft.Expr{
		nft.ReversePath(nft.R0),
		nft.Compare(nft.Eq, nft.R0, nft.U32(0)),
		nft.Jump(chainSpoofed + f.Suffix),
	}
}

// matchGenuineSource matches forwarded packets that pass the check, or have passed it.
func (f family) matchGenuineSource() []nft.Expr {
	if f.sourceCheck == InPrerouting {
		return nil
	}
	return []nft.Expr{nft.ReversePath(nft.R0), nft.Compare(nft.Ne, nft.R0, nft.U32(0))}
}
