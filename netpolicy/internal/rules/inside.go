package rules

import (
	"github.com/clusterparts/clusterparts/internal/nft"
)

// Enforcement inside the network namespace of one or a few pods: the output hook evaluates egress and the input hook
// ingress. Everything else works as on a node that forwards for its pods.

// insidePodChains returns the family's output and input chains, and the chain that drops packets of addresses that no
// pod has.
func (f family) insidePodChains(out, in nft.Rule, t Target) []nft.Chain {
	// The output hook still reports the interface from before the destination was translated.
	local := nft.MatchLocal(nft.DstAddrType)

	translated := nft.MatchCtBits(nft.CtStatus, nft.StatusDNAT)
	untranslated := nft.MatchNoCtBits(nft.CtStatus, nft.StatusDNAT)
	chain := func(name string, stays, redirected []nft.Expr, d Direction, evaluate nft.Rule) nft.Chain {
		c := nft.Chain{Name: name + f.Suffix, Rules: f.dhcpRules(nft.Output, t)} // the same in both hooks
		if f.IPFamily == nft.IPv6 {
			c.Rules = nft.Concat(c.Rules, []nft.Rule{acceptDiscovery}, acceptMLD)
		}

		c.Rules = append(c.Rules,
			nft.Rule{ID: "stays", Exprs: append(nft.Concat(stays, untranslated), nft.Accept)},
			// A pod that reaches itself through a service is subject to its policies.
			nft.Rule{ID: "redirected", Exprs: append(nft.Concat(translated, redirected),
				f.SrcAddr(rAddr), f.DstAddr(rAddr+f.Words), nft.NotInSet(SetSelf+f.Suffix, rAddr), nft.Accept)})

		own := f.podAddr(d)
		c.Rules = append(c.Rules, nft.Rule{ID: chainStranger, Exprs: []nft.Expr{own(rAddr), own(rAddr + f.Words),
			nft.NotInSet(SetSelf+f.Suffix, rAddr), nft.Jump(chainStranger + f.Suffix)}})
		if d == Ingress {
			c.Rules = append(c.Rules, nft.Rule{
				ID:    SetNode,
				Exprs: []nft.Expr{f.SrcAddr(rAddr), nft.InSet(SetNode+f.Suffix, rAddr), nft.Accept},
			})
		}

		c.Rules = append(c.Rules, attemptRules(t, evaluate)...)
		return c
	}

	return []nft.Chain{
		chain(ChainOutput, nft.MatchLoopback(nft.OIfName), local, Egress, out),
		chain(ChainInput, nft.MatchLoopback(nft.IIfName), nft.MatchLoopback(nft.IIfName), Ingress, in),
		f.strangerChain(t),
	}
}

// acceptMLD accept multicast listener discovery (RFC 2710, 3810). Behind a snooping bridge, neighbour discovery needs
// it.
var acceptMLD = []nft.Rule{acceptICMPv6("listeners", 130, 132), acceptICMPv6("listeners-2", 143, 143)}

// acceptReset accepts the TCP reset that ends a revoked flow: inside a pod, that packet passes through these rules too.
var acceptReset = nft.Rule{ID: "reset", Exprs: append(nft.MatchProto(nft.ProtoTCP),
	nft.LoadPayload(nft.TransportHeader, 13, 1, nft.R0), nft.MaskBits(nft.R0, nft.R0, "\x04", "\x00"),
	nft.Compare(nft.Ne, nft.R0, "\x00"), nft.Accept)}
