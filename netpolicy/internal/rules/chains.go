package rules

import (
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// family builds the rules for one IP family.
type family struct {
	*nft.IPFamily
	sourceCheck SourceCheck
}

// The base chains, and those for addresses in PodPrefixes (with the family's suffix).
const (
	ChainForward = "forward"
	ChainInput   = "input"
	ChainOutput  = "output"

	chainSource = "source"
	chainDest   = "destination"

	chainStranger = "stranger" // denies addresses that no pod has
)

// Chains returns the table's chains. They do not depend on the policies.
//
// The forward hook sees traffic from and to pods, and the input hook their egress to the node itself. The node's
// traffic to its pods passes the output hook, which has no rules: a node always reaches its pods, and no pod can
// impersonate it, because a pod's packets never pass that hook.
//
// Most packets belong to an established connection and leave at the first rule. The next rules branch by family, so
// that a new connection meets only relevant rules. Every expression costs time, and a connect pays for two packets.
func Chains(t Target, check SourceCheck) []nft.Chain {
	var all, regular []nft.Chain
	established := nft.MatchCtBits(nft.CtState, nft.StateEstablished|nft.StateRelated)

	base := func(name string, hook nft.Hook) {
		live := nft.Concat(established, nft.MatchNoCtBits(nft.CtMark, nft.MarkPolicyRevoked))
		regular = append(regular, establishedChain(name, hook, t, check))
		all = append(all, nft.Chain{
			Name:     name,
			Type:     nft.Filter,
			Hook:     hook,
			Priority: nft.PriorityPolicy,
			Rules: []nft.Rule{
				// Accepted connections, their replies, and related ICMP errors.
				{ID: "live", Exprs: append(live, nft.Accept)},
				{ID: "established", Exprs: appendExprs(established, nft.Goto(establishedChainName(name, t)))},
				{ID: "4", Exprs: appendExprs(nft.IPv4.Match(), nft.Goto(name+"4"))},
				{ID: "6", Exprs: []nft.Expr{nft.Goto(name + "6")}},
			},
		})
	}

	if t.InsidePods() {
		base(ChainOutput, nft.Output)
	} else {
		base(ChainForward, nft.Forward)
		all[0].Rules = slices.Insert(all[0].Rules, 1, earlyFastPathRule(check))
		if check == InPrerouting {
			all = append(all, sourceCheckChain())
		}
	}
	base(ChainInput, nft.Input)
	all = append(all, namedLinkChains(t)...)

	for _, ip := range nft.IPFamilies {
		f := family{ip, check}
		out, egress := f.directionChains(Egress, t)
		in, ingress := f.directionChains(Ingress, t)

		var entry []nft.Chain
		if t.InsidePods() {
			entry = f.insidePodChains(out, in, t)
		} else {
			entry = f.nodeChains(out, in, t)
		}
		regular = append(regular, f.withMatch(nft.Concat(entry, f.dhcpChains(t), egress, ingress))...)
	}

	return append(all, regular...)
}

// nodeChains returns the chains through which a node's new connections of this family pass. out and in are the rules
// that enter the chains for egress and ingress.
func (f family) nodeChains(out, in nft.Rule, t Target) []nft.Chain {
	forward := nft.Chain{Name: ChainForward + f.Suffix, Rules: f.dhcpRules(nft.Forward, t)}
	input := nft.Chain{Name: ChainInput + f.Suffix, Rules: f.dhcpRules(nft.Input, t)}
	if f.IPFamily == nft.IPv6 {
		forward.Rules = append(forward.Rules, acceptDiscovery)
		input.Rules = append(input.Rules, acceptDiscovery)
	}

	if len(t.PodPrefixes) > 0 {
		source := f.podPrefixRule(chainSource, f.SrcAddr)
		dest := f.podPrefixRule(chainDest, f.DstAddr)
		forward.Rules = append(forward.Rules, source, dest)
		input.Rules = append(input.Rules, source)
	}

	forward.Rules = append(forward.Rules, f.unlistedRule(Egress), f.unlistedRule(Ingress))
	input.Rules = append(input.Rules, f.unlistedRule(Egress))

	attempts := attemptRules(t, out, in)
	if f.IPFamily == nft.IPv6 {
		attempts = slices.Insert(attempts, 1, f.fastPathRule())
	}
	forward.Rules = append(forward.Rules, attempts...)

	toMachine, machine := f.machineChain()
	input.Rules = append(input.Rules, attemptRules(t, toMachine, out)...) // the node is no pod, so it has no ingress

	return []nft.Chain{
		forward,
		input,
		machine,
		unknownAddrChain(chainSource, f, f.SrcAddr, nft.SrcAddrType, t),
		unknownAddrChain(chainDest, f, f.DstAddr, nft.DstAddrType, t),
		f.unlistedChain(Egress, t),
		f.unlistedChain(Ingress, t),
		f.strangerChain(t),
	}
}

func (f family) strangerChain(t Target) nft.Chain {
	return nft.Chain{Name: chainStranger + f.Suffix, Rules: denyRules(ruleUnknown, ruleUnknown, t)}
}

// earlyFastPathRule is IPv4's fastPathRule as an attempt of its own, for the base chain. It may precede the checks of
// PodPrefixes, because it accepts only addresses that have an identity.
func earlyFastPathRule(check SourceCheck) nft.Rule {
	r := family{nft.IPv4, check}.fastPathRule()
	isNew := []nft.Expr{nft.LoadCt(nft.CtState, nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(nft.StateNew))}
	r.Exprs = nft.Concat(isNew, nft.IPv4.Match(), nft.RecordEpoch(SetEpoch, nft.R1), r.Exprs)
	return r
}

// withMatch prepends a match of the family to each rule that loads an address. The family is already known there, but
// nft lists each rule on its own, and could not load its listing otherwise.
func (f family) withMatch(chains []nft.Chain) []nft.Chain {
	for i := range chains {
		rules := slices.Clone(chains[i].Rules)
		for j, r := range rules {
			if slices.ContainsFunc(r.Exprs, func(e nft.Expr) bool {
				p, ok := e.(*nft.Payload)
				return ok && p.Base == nft.NetworkHeader
			}) && r.ID != acceptDiscovery.ID {
				rules[j].Exprs = nft.Concat(f.Match(), r.Exprs)
			}
		}

		chains[i].Rules = rules
	}

	return chains
}

// maxAttempts limits how often a packet is evaluated if the table changes each time. An attempt takes a microsecond or
// two.
const maxAttempts = 4

// attemptRules evaluate a packet by the given rules, and repeat that if the table changed meanwhile: a mix of old and
// new lookups could give a verdict that neither the old nor the new policies give.
func attemptRules(t Target, directions ...nft.Rule) (rules []nft.Rule) {
	for i := range maxAttempts {
		id := "-" + strconv.Itoa(i+1)
		rules = append(rules, nft.Rule{ID: "look" + id, Exprs: nft.RecordEpoch(SetEpoch, nft.R1)})
		for _, r := range directions {
			rules = append(rules, nft.Rule{ID: r.ID + id, Exprs: r.Exprs})
		}
		rules = append(rules, nft.Rule{ID: "done" + id, Exprs: appendExprs(finishAttempt, nft.Accept)})
	}

	if t.DryRun {
		return rules
	}

	return append(rules, nft.Rule{ID: "changing", Exprs: []nft.Expr{nft.Drop}})
}

// finishAttempt matches if the table has not changed during the attempt, and resets the packet's priority.
var finishAttempt = appendExprs(nft.MatchSameEpoch(SetEpoch, nft.R0), nft.SetMeta(nft.Priority, nft.R0))

// denyUnlessChanged goes to a chain that denies, unless the table has changed during the attempt. Such a packet returns
// at the end of its chain, and attemptRules evaluate it again.
func denyUnlessChanged(chain string) []nft.Expr {
	return appendExprs(nft.MatchSameEpoch(SetEpoch, nft.R0), nft.Goto(chain))
}

// appendExprs appends to a copy of list.
func appendExprs(list []nft.Expr, more ...nft.Expr) []nft.Expr {
	return append(list[:len(list):len(list)], more...)
}

// ChainOfCuts exists in each table that ends revoked flows, and not in that of a dry run.
const ChainOfCuts = ChainInput + "-established"

func establishedChainName(base string, t Target) string {
	if t.DryRun {
		return base + "-spared"
	}
	return base + "-established"
}

// EndsRevokedFlows reports whether a table that was read from the kernel is not that of a dry run.
func EndsRevokedFlows(table *nft.Plan) bool {
	// compat: v0.8.0. Its dry run has the chain too, but no rule that resets.
	c, reset := table.Chain(ChainOfCuts), nft.RevokedFlowRules()[0]
	return c != nil && slices.ContainsFunc(c.Rules, func(r nft.Rule) bool { return r.ID == reset.ID })
}

// establishedChain returns the chain for established connections that are revoked. It drops their packets, and resets
// TCP after HoldTime. It spares DHCP, and replies to the node itself, which always reaches its pods.
func establishedChain(name string, hook nft.Hook, t Target, check SourceCheck) nft.Chain {
	c := nft.Chain{Name: establishedChainName(name, t)}
	for _, ip := range nft.IPFamilies {
		c.Rules = append(c.Rules, family{ip, check}.dhcpRules(hook, t)...)
	}

	if hook == nft.Input && !t.InsidePods() {
		c.Rules = append(c.Rules, nft.Rule{
			ID:    "answer",
			Exprs: []nft.Expr{nft.LoadCt(nft.CtDirection, nft.R0), nft.Compare(nft.Eq, nft.R0, "\x01"), nft.Accept},
		})
	}

	if t.DryRun {
		c.Rules = append(c.Rules, nft.Rule{ID: nft.RevokedRuleID, Exprs: []nft.Expr{nft.Count, nft.Accept}})
		return c
	}

	c.Rules = append(c.Rules, nft.Rule{ID: nft.RevokedRuleID + "-held", Exprs: nft.Concat(
		[]nft.Expr{nft.LoadCt(nft.CtID, nft.R15)}, nft.Move(nft.R15, nft.R1, nft.Mark),
		[]nft.Expr{nft.InSet(SetHeld, nft.R1), nft.Count, nft.Drop})})

	if t.InsidePods() {
		c.Rules = append(c.Rules, acceptReset)
	}

	c.Rules = append(c.Rules, nft.RevokedFlowRules()...)
	return c
}

// acceptDiscovery accepts router and neighbour discovery (RFC 4861), which IPv6 cannot work without. Its hop limit
// proves that the packet has not left its link, so that a pod cannot use these types to reach others.
var acceptDiscovery = nft.Rule{ID: "discovery", Exprs: nft.Concat(nft.IPv6.Match(), matchICMPv6(133, 137), []nft.Expr{
	nft.LoadPayload(nft.NetworkHeader, 7, 1, nft.R0), nft.Compare(nft.Eq, nft.R0, "\xff"), nft.Accept,
})}

// acceptICMPv6 accepts a range of ICMPv6 types.
func acceptICMPv6(id string, first, last byte) nft.Rule {
	return nft.Rule{ID: id, Exprs: append(matchICMPv6(first, last), nft.Accept)}
}

func matchICMPv6(first, last byte) []nft.Expr {
	return append(nft.MatchProto(nft.ProtoICMPv6),
		nft.LoadPayload(nft.TransportHeader, 0, 1, nft.R0),
		nft.Compare(nft.Ge, nft.R0, string([]byte{first})), nft.Compare(nft.Le, nft.R0, string([]byte{last})))
}

// podPrefixRule sends packets with an address in PodPrefixes to the chain that checks that a pod has it.
func (f family) podPrefixRule(chain string, addr func(nft.Reg) nft.Expr) nft.Rule {
	return nft.Rule{
		ID:    chain + f.Suffix,
		Exprs: []nft.Expr{addr(rAddr), nft.InSet(SetPods+f.Suffix, rAddr), nft.Jump(chain + f.Suffix)},
	}
}

// unknownAddrChain drops packets from or to an address in PodPrefixes that belongs neither to a pod nor to this host.
func unknownAddrChain(name string, f family, addr, addrType func(nft.Reg) nft.Expr, t Target) nft.Chain {
	return nft.Chain{Name: name + f.Suffix, Rules: append([]nft.Rule{
		{ID: "known", Exprs: []nft.Expr{addr(rAddr), nft.MapGet(SetIdentity+f.Suffix, rAddr, rFound), nft.Return}},
		{ID: "host", Exprs: append(nft.MatchLocal(addrType), nft.Return)},
	}, denyRules(ruleUnknown, ruleUnknown, t)...)}
}

// denyRules returns the end of a chain that denies: it logs if configured, counts, and drops unless this is a dry run.
func denyRules(id, prefix string, t Target) []nft.Rule {
	end := nft.Drop
	if t.DryRun {
		end = nft.Return
	}
	rules := []nft.Rule{{ID: id, Exprs: []nft.Expr{nft.Count, end}}}
	if t.LogDenied {
		return append([]nft.Rule{nft.LogRule(prefix)}, rules...)
	}
	return rules
}
