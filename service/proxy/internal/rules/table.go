package rules

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// dropInvalidRules drop packets from local endpoints and pod networks that conntrack finds invalid, mostly for being
// out of window. They would reach the client untranslated, and its reset for the unknown connection would break the
// real one.
func (f *Family) dropInvalidRules() []nft.Rule {
	return []nft.Rule{
		{ID: "endpoint" + f.Suffix, Exprs: nft.Concat(f.Match(), []nft.Expr{
			f.SrcAddr(nft.R0), f.SrcAddr(f.Words), nft.InSet("hairpin"+f.Suffix, nft.R0), nft.Count, nft.Drop,
		})},
		{ID: "pod" + f.Suffix, Exprs: nft.Concat(f.Match(), []nft.Expr{f.SrcAddr(nft.R0), nft.InSet("inside"+f.Suffix, nft.R0), nft.Count, nft.Drop})},
	}
}

// invalidFromChain is where invalid packets go. Those that cannot break a connection pass: a handshake or a ping is
// invalid if its other direction takes another route. With Options.Liberal all pass, as with kube-proxy.
func invalidFromChain(opts Options) nft.Chain {
	chain := nft.Chain{Name: "invalid-from"}
	if !opts.Liberal {
		chain.Rules = nft.Concat([]nft.Rule{
			{ID: "handshake", Exprs: append(compareFlags(flagSYN, nft.Ne), nft.Accept)},
			{ID: "icmp", Exprs: append(nft.MatchProto(nft.ProtoICMP), nft.Accept)},
			{ID: "icmp6", Exprs: append(nft.MatchProto(nft.ProtoICMPv6), nft.Accept)},
		}, V4.dropInvalidRules(), V6.dropInvalidRules())
	}

	return chain
}

// dispatchRules send a new connection to the chain of its frontend's class, or reject or drop it.
func (f *Family) dispatchRules() []nft.Rule {
	key := nft.Concat(f.Match(), f.loadFrontendKey(nft.R0))
	known := nft.InSet("ports"+f.Suffix, nft.R0) // also counts the connection
	toClass := nft.Concat([]nft.Expr{nft.MapGet("services"+f.Suffix, nft.R0, f.valueReg)},
		nft.Move(f.valueReg, nft.R15, nft.Mark),
		[]nft.Expr{nft.VerdictMap("classes", nft.R15)})
	rules := []nft.Rule{
		{ID: "choose" + f.Suffix, Exprs: nft.Concat(key, []nft.Expr{known}, toClass)},
		{ID: "refused" + f.Suffix, Exprs: nft.Concat(f.Match(), f.loadFrontendKey(nft.R0), []nft.Expr{
			nft.InSet("refused"+f.Suffix, nft.R0), nft.Goto("refuse"),
		})},
		{ID: "retry" + f.Suffix, Exprs: nft.Concat(key, toClass)},
		{ID: "missed" + f.Suffix, Exprs: nft.Concat(f.Match(), f.loadFrontendKey(nft.R0), []nft.Expr{
			nft.InSet("ports"+f.Suffix, nft.R0), nft.Count, nft.Drop,
		})},
	}
	if f.Base != nil {
		return rules
	}

	rejectUnknownPort := func(set string) nft.Rule {
		return nft.Rule{ID: "unknown-" + set + f.Suffix, Exprs: nft.Concat(f.Match(), []nft.Expr{
			f.DstAddr(nft.R0), nft.InSet(set+f.Suffix, nft.R0), nft.Goto("refuse"),
		})}
	}

	return append(rules, rejectUnknownPort("vips"), f.skipForeignRule(f.loadFrontendKey(nft.R0)),
		rejectUnknownPort("virtual"))
}

// skipForeignRule exempts another proxy's frontends from the rules for the ranges of VIPs. loadKey loads the frontend
// at R0.
func (f *Family) skipForeignRule(loadKey []nft.Expr) nft.Rule {
	return nft.Rule{
		ID:    "foreign" + f.Suffix,
		Exprs: nft.Concat(f.Match(), loadKey, []nft.Expr{nft.InSet("foreign"+f.Suffix, nft.R0), nft.Accept}),
	}
}

// externalClientRule sends external clients to the external variant, if the frontend has one.
func (f *Family) externalClientRule() nft.Rule {
	return nft.Rule{ID: "outside" + f.Suffix, Exprs: nft.Concat(f.Match(), f.loadFrontendKey(nft.R0), []nft.Expr{
		nft.InSet("known"+f.Suffix, nft.R0),
		f.SrcAddr(f.Words + 2), nft.NotInSet("inside"+f.Base.Suffix, f.Words+2), nft.Goto("outside" + f.Suffix),
	})}
}

// sourceRangeRule drops clients outside a frontend's source ranges. It runs before translation.
func (f *Family) sourceRangeRule() nft.Rule {
	return nft.Rule{ID: "ranges" + f.Suffix, Exprs: nft.Concat(f.Match(), f.loadFrontendKey(nft.R0), []nft.Expr{
		nft.InSet("ranged"+f.Suffix, nft.R0),
		f.SrcAddr(f.Words + 2), nft.NotInSet("ranges"+f.Suffix, nft.R0), nft.Count, nft.Drop,
	})}
}

// InvalidInputChain guards the connections whose client is the node, or is masqueraded by it. An invalid reply is not
// translated back, so it is addressed to the node, which would answer with a reset.
const InvalidInputChain = "invalid-here"

// invalidResetChain guards the same connections if the endpoint is in no set: it drops the node's reset, which belongs
// to no tracked connection. Resets that refuse or abort a connection also have the ACK flag, and pass.
func invalidResetChain() nft.Chain {
	const flagsOffset, onlyRST = 13, "\x04"
	return nft.Chain{
		Name:     "invalid-reset",
		Type:     nft.Filter,
		Hook:     nft.Output,
		Priority: nft.PriorityInvalid,
		Rules: []nft.Rule{
			{
				ID: "reset",
				Exprs: nft.Concat(nft.MatchCtBits(nft.CtState, nft.StateInvalid), nft.MatchProto(nft.ProtoTCP),
					[]nft.Expr{
						nft.LoadPayload(nft.TransportHeader, flagsOffset, 1, nft.R0),
						nft.Compare(nft.Eq, nft.R0, onlyRST),
						nft.Count,
						nft.Drop,
					}),
			},
		},
	}
}

// RequiredLayout returns the part of Table that an existing table must have to be updated in place. Tables of earlier
// releases differ in the rest, on which none of their elements depend.
func RequiredLayout(name string) *nft.Plan {
	isOptional := func(name string) bool {
		return strings.HasPrefix(name, "foreign") || strings.HasPrefix(name, mayBeRemote)
	}

	p := Table(name, nil, Options{})
	p.Sets = slices.DeleteFunc(p.Sets, func(s nft.Set) bool { return isOptional(s.Name) })
	p.Chains = slices.DeleteFunc(p.Chains, func(c nft.Chain) bool {
		return strings.HasPrefix(c.Name, "invalid-") || strings.HasPrefix(c.Name, "to-vip")
	})

	for i := range p.Chains {
		c := &p.Chains[i]
		c.Rules = slices.DeleteFunc(c.Rules, func(r nft.Rule) bool { return isOptional(r.ID) })
	}

	return p
}

// Options select the optional rules of Table.
type Options struct {
	Liberal      bool // the host has nf_conntrack_tcp_be_liberal, so no packet is invalid for being out of window
	ResetRemoved bool // flows with MarkRemoved are reset
}

// Table returns the table without frontends, and without the elements for podNetworks.
func Table(name string, podNetworks []netip.Prefix, opts Options) *nft.Plan {
	verdict := []nft.Type{nft.TypeVerdict}
	classes := nft.Set{Name: "classes", Key: []nft.Type{nft.TypeMark}, Data: verdict}
	keepers := nft.Set{Name: "keepers", Key: []nft.Type{nft.TypeMark}, Data: verdict}

	sets := []nft.Set(nil)
	for _, f := range Families {
		sets = append(sets, f.setDefinitions()...)
	}

	inside := nft.Concat(V4.dispatchRules(), V6.dispatchRules())
	remember := []nft.Rule{V4.recordAffinityRule(), V6.recordAffinityRule()}
	ranged := []nft.Rule{V4.sourceRangeRule(), V6.sourceRangeRule()}
	plan := &nft.Plan{
		Table: name,
		Sets:  append(sets, classes, keepers),
		Chains: append(append(V4.masqueradeChains(podNetworks), V6.masqueradeChains(podNetworks)...), []nft.Chain{
			{Name: "refuse", Rules: []nft.Rule{
				{ID: "tcp", Exprs: append(nft.MatchProto(nft.ProtoTCP), nft.RejectTCPReset)},
				{ID: "rest", Exprs: []nft.Expr{nft.RejectUnreachable}},
			}},
			{Name: "prerouting", Type: nft.Nat, Hook: nft.Prerouting, Priority: nft.PriorityDNAT,
				Rules: nft.Concat(ranged, []nft.Rule{V4External.externalClientRule(), V6External.externalClientRule()},
					inside)},
			{Name: "outside" + V4External.Suffix, Rules: V4External.dispatchRules()},
			{Name: "outside" + V6External.Suffix, Rules: V6External.dispatchRules()},
			{Name: "output", Type: nft.Nat, Hook: nft.Output, Priority: nft.PriorityDNAT, Rules: nft.Concat(ranged, inside)},
			invalidFromChain(opts),
			{Name: "invalid", Type: nft.Filter, Hook: nft.Forward, Priority: nft.PriorityInvalid, Rules: []nft.Rule{
				// Sees every forwarded packet.
				{
					ID: "state",
					Exprs: nft.Concat(nft.MatchCtBits(nft.CtState, nft.StateInvalid),
						[]nft.Expr{nft.Goto("invalid-from")}),
				},
			}},
			{
				Name:     InvalidInputChain,
				Type:     nft.Filter,
				Hook:     nft.Input,
				Priority: nft.PriorityInvalid,
				Rules: []nft.Rule{
					{
						ID: "state",
						Exprs: nft.Concat(nft.MatchCtBits(nft.CtState, nft.StateInvalid), nft.MatchProto(nft.ProtoTCP),
							[]nft.Expr{nft.Goto("invalid-from")}),
					},
				},
			},
			invalidResetChain(),
			// These translate nothing. They have type nat in order to see only the first packet of a connection.
			{Name: "remember-here", Type: nft.Nat, Hook: nft.Input, Priority: nft.PriorityAffinity, Rules: remember},
			{Name: "remember", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PriorityAffinity, Rules: remember},
			{Name: "postrouting", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT,
				Rules: nft.Concat(V4.masqueradeDispatchRules(), V6.masqueradeDispatchRules())},
		}...),
	}

	if opts.ResetRemoved {
		plan.Chains = append(plan.Chains, resetChains()...)
	}

	return plan
}
