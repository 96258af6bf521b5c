package zones

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// IDs of the rules whose counters Enforcer.Counters reads.
const (
	ruleUntracked = "untracked"
	ruleUnknown   = "unknown" // the input interface is in no zone
	ruleNowhere   = "nowhere" // the destination is in no zone
	ruleSpoofed   = "spoofed"
	ruleLimited   = "limited"
)

// Registers do not outlive a rule, so the last result (the number of a zone, class or outcome) is carried from rule to
// rule in the packet's priority. Accepting a packet resets it to 0. The nft tool can express every step, so a ruleset
// that was saved and loaded again decides the same way.

// Registers for the result of a lookup, and for the start of the next key.
const (
	rFound = nft.R0
	rKey   = nft.R4
)

// loadCarried loads the carried number as a key.
var loadCarried = nft.LoadMeta(nft.Priority, rKey)

// carriedIntervalKey loads a key for an interval set: the carried number, then other fields.
func carriedIntervalKey(others ...nft.Expr) []nft.Expr {
	return append([]nft.Expr{loadCarried, nft.ToNetworkOrder(rKey)}, others...)
}

// lookupAndCarry looks up the key at rKey and carries the result. A miss ends the rule.
func lookupAndCarry(set string, key ...nft.Expr) []nft.Expr {
	return append(key, nft.MapGet(set, rKey, rFound), nft.SetMeta(nft.Priority, rFound))
}

// actionVerdicts maps actions to verdicts. The chains are not named accept and reject, because these are keywords of
// nft.
var actionVerdicts = map[Action]*nft.Verdict{
	Accept: nft.Goto("accepted"), Drop: nft.Drop, Reject: nft.Goto("rejected"), Masquerade: nft.Goto("masqueraded"),
}

func logChainName(a Action) string { return "log-" + string(a) }

// zoneLookupRules find the zone of the source or destination: by pod address, else by longest prefix, else by
// interface. The first rule that finds it continues with then.
func zoneLookupRules(
	addr func(*nft.IPFamily, nft.Reg) nft.Expr, iface nft.MetaKey, then ...nft.Expr,
) (rules []nft.Rule) {
	for _, set := range []string{setPods, setPrefixes} {
		for _, f := range nft.IPFamilies {
			rules = append(rules, nft.Rule{
				ID:    set + f.Suffix,
				Exprs: slices.Concat(f.Match(), lookupAndCarry(set+f.Suffix, addr(f, rKey)), then),
			})
		}
	}

	return append(rules, nft.Rule{
		ID:    setInterfaces,
		Exprs: append(lookupAndCarry(setInterfaces, nft.LoadMeta(iface, rKey)), then...),
	})
}

// sourceZoneRules finds the zone of a packet's source.
func sourceZoneRules(then *nft.Verdict) []nft.Rule {
	return zoneLookupRules((*nft.IPFamily).SrcAddr, nft.IIfName, then)
}

// fromZoneChain returns the chain for packets from one zone. It finds the destination zone, and from that the class.
func fromZoneChain(name, zone, judged string) nft.Chain {
	return nft.Chain{Name: name, Rules: append(zoneLookupRules((*nft.IPFamily).DstAddr, nft.OIfName,
		append(lookupAndCarry(setClasses+zone, loadCarried), nft.Goto(judged))...), dropNoZone)}
}

var dropNoZone = nft.Rule{ID: ruleNowhere, Exprs: []nft.Expr{nft.Count, nft.Drop}}

// outcomeChain looks up the outcome for the class, protocol and original port, and applies its verdict.
func outcomeChain(name, verdicts string) nft.Chain {
	c := nft.Chain{Name: name}
	addRule := func(id string, match []nft.Expr, port nft.Expr) {
		c.Rules = append(c.Rules, nft.Rule{
			ID: id,
			Exprs: slices.Concat(match,
				lookupAndCarry(setPorts, carriedIntervalKey(nft.LoadMeta(nft.L4Proto, rKey+1), port)...),
				[]nft.Expr{loadCarried, nft.VerdictMap(verdicts, rKey)}),
		})
	}

	// nft can load a key with "ct original proto-dst" only after a protocol match
	for _, p := range []byte{nft.ProtoTCP, nft.ProtoUDP, nft.ProtoSCTP, nft.ProtoICMP, nft.ProtoICMPv6} {
		addRule(fmt.Sprint("protocol-", p), nft.MatchProto(p), nft.LoadCt(nft.CtDstPort, rKey+2))
	}

	addRule("other", nil, nft.DstPort(rKey+2)) // any value will do: rules cover other protocols whole
	c.Rules = append(c.Rules, dropNoZone)
	return c
}

// commonChains returns the chains that every firewall has.
func commonChains() []nft.Chain {
	return slices.Concat(incomingChains(), outgoingChains(), verdictChains(), translationChains(), logChains())
}

// incomingChains find the source zone of forwarded and received packets, and drop the packets that are spoofed.
func incomingChains() []nft.Chain {
	via := carriedIntervalKey(nft.LoadMeta(nft.IIfName, rKey+1))
	spoofed := nft.Rule{ID: ruleSpoofed, Exprs: []nft.Expr{nft.Count, nft.Drop}}
	own := nft.Rule{ID: "own", Exprs: append(nft.MatchLoopback(nft.IIfName), nft.Accept)}

	return []nft.Chain{
		filterBaseChain("forward", nft.Forward, nil, knownInterfaceRules("forwarded")...),
		{Name: "forwarded", Rules: sourceZoneRules(nft.Goto("forwarded-via"))},
		{Name: "forwarded-via", Rules: []nft.Rule{
			{ID: "lawful", Exprs: append(slices.Clip(via), nft.VerdictMap(setForwarded, rKey))},
			spoofed,
		}},

		filterBaseChain("input", nft.Input, []nft.Rule{own}, knownInterfaceRules("received")...),
		{Name: "received", Rules: sourceZoneRules(nft.Goto("received-via"))},
		{Name: "received-via", Rules: []nft.Rule{
			{ID: "lawful", Exprs: append(lookupAndCarry(setReceived, via...), nft.Goto("judged"))},
			spoofed,
		}},
	}
}

// outgoingChains filter the packets that this machine sends.
func outgoingChains() []nft.Chain {
	own := nft.Rule{ID: "own", Exprs: append(nft.MatchLocal(nft.DstAddrType), nft.Accept)}

	// The first packet of a connection from this machine that another program has translated.
	translated := slices.Concat(
		nft.MatchCtBits(nft.CtState, nft.StateNew),
		nft.MatchCtBits(nft.CtStatus, nft.StatusDNAT),
	)
	sentLate := slices.Concat(translated, nft.MatchLocal(nft.SrcAddrType), []nft.Expr{nft.Goto("translated")})

	return []nft.Chain{
		// A translated packet has a new route, but this hook still reports the old interface, so it is filtered in
		// postrouting.
		filterBaseChain("output", nft.Output, []nft.Rule{own},
			nft.Rule{ID: "translated", Exprs: append(translated, nft.Accept)},
			nft.Rule{ID: "sent", Exprs: []nft.Expr{nft.Goto("sent")}}),
		fromZoneChain("sent", Host, "judged"),

		{Name: "leave", Type: nft.Filter, Hook: nft.Postrouting, Priority: nft.PriorityPostPolicy, Rules: []nft.Rule{
			{ID: "translated", Exprs: sentLate},
		}},
		{Name: "translated", Rules: []nft.Rule{own, {ID: "sent", Exprs: []nft.Expr{nft.Goto("sent-late")}}}},
		fromZoneChain("sent-late", Host, "judged-late"),
	}
}

// verdictChains look up the outcome for a packet, and carry it out.
func verdictChains() []nft.Chain {
	// The resets, which this machine sends.
	resets := nft.Rule{ID: "told", Exprs: append(nft.MatchCtBits(nft.CtState, nft.StateRelated), nft.Accept)}

	return []nft.Chain{
		outcomeChain("judged", setOutcomes),
		outcomeChain("judged-late", setLate),
		{Name: "revoked", Rules: append([]nft.Rule{resets}, nft.RevokedFlowRules()...)},
		{Name: "accepted", Rules: []nft.Rule{{ID: "accept", Exprs: []nft.Expr{
			nft.LoadData(rFound, nft.U32(0)),
			nft.SetMeta(nft.Priority, rFound),
			nft.Accept,
		}}}},
		{Name: "rejected", Rules: []nft.Rule{
			{ID: "tcp", Exprs: append(nft.MatchProto(nft.ProtoTCP), nft.RejectTCPReset)},
			{ID: "other", Exprs: []nft.Expr{nft.RejectProhibited}},
		}},
		{Name: "masqueraded", Rules: []nft.Rule{{ID: "mark", Exprs: []nft.Expr{
			nft.LoadCt(nft.CtMark, nft.R0),
			nft.MaskBits(nft.R0, nft.R0, nft.U32(^nft.MarkZonesMasquerade), nft.U32(nft.MarkZonesMasquerade)),
			nft.SetCt(nft.CtMark, nft.R0),
			actionVerdicts[Accept],
		}}}},
	}
}

// translationChains masquerade the connections that are marked for it, and forward ports.
func translationChains() []nft.Chain {
	masquerade := nft.Rule{
		ID:    "masquerade",
		Exprs: slices.Concat(nft.MatchCtBits(nft.CtMark, nft.MarkZonesMasquerade), []nft.Expr{nft.Masquerade}),
	}

	notLocal := []nft.Expr{nft.DstAddrType(rFound), nft.Compare(nft.Ne, rFound, nft.U32(nft.AddrLocal))}
	arriving := []nft.Rule{{ID: "elsewhere", Exprs: append(notLocal, nft.Accept)}}
	arriving = append(arriving, sourceZoneRules(nft.Goto("forwards"))...)

	return []nft.Chain{
		{Name: "leaving", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT, Rules: []nft.Rule{
			masquerade,
		}},
		{Name: "arriving", Type: nft.Nat, Hook: nft.Prerouting, Priority: nft.PriorityForward, Rules: arriving},
		{Name: "forwards", Rules: portForwardRules()},
	}
}

// logChains log a packet, and then carry out an action.
func logChains() (chains []nft.Chain) {
	for _, a := range []Action{Accept, Masquerade, Drop, Reject} {
		chains = append(chains, nft.Chain{Name: logChainName(a), Rules: []nft.Rule{
			nft.LogRule("zones " + string(a)),
			{ID: "then", Exprs: []nft.Expr{actionVerdicts[a]}},
		}})
	}

	return chains
}

// filterBaseChain returns a base chain that drops by default. The rules in own accept local traffic, tracked or not.
func filterBaseChain(name string, hook nft.Hook, own []nft.Rule, rules ...nft.Rule) nft.Chain {
	// IPv6 needs neighbour, router and multicast listener discovery, which conntrack does not track. An unchanged hop
	// limit proves that no router forwarded the packet (RFC 4861, 2710 and 3810).
	link := func(id string, hops, first, last byte) nft.Rule {
		matchByte := func(e nft.Expr, op nft.CmpOp, n byte) []nft.Expr {
			return []nft.Expr{e, nft.Compare(op, nft.R0, string([]byte{n}))}
		}
		typ := nft.LoadPayload(nft.TransportHeader, 0, 1, nft.R0)
		return nft.Rule{ID: id, Exprs: slices.Concat(nft.IPv6.Match(), nft.MatchProto(nft.ProtoICMPv6),
			matchByte(nft.LoadPayload(nft.NetworkHeader, 7, 1, nft.R0), nft.Eq, hops), matchByte(typ, nft.Ge, first),
			matchByte(typ, nft.Le, last), []nft.Expr{nft.Accept})}
	}

	return nft.Chain{
		Name:          name,
		Type:          nft.Filter,
		Hook:          hook,
		Priority:      nft.PriorityPolicy,
		DropByDefault: true,
		Rules: slices.Concat(
			// Accepted connections, their replies, and related ICMP errors.
			[]nft.Rule{
				{
					ID: "established",
					Exprs: slices.Concat(nft.MatchCtBits(nft.CtState, nft.StateEstablished|nft.StateRelated),
						nft.MatchNoCtBits(nft.CtMark, nft.MarkZonesRevoked), []nft.Expr{nft.Accept}),
				},
				{
					ID: "revoked",
					Exprs: append(nft.MatchCtBits(nft.CtState, nft.StateEstablished|nft.StateRelated),
						nft.Goto("revoked")),
				},
			}, own,
			[]nft.Rule{
				link("neighbours", 255, 133, 137),
				link("listeners", 1, 130, 132),
				link("listeners2", 1, 143, 143),
				// The original port of these packets is unknown.
				{
					ID: ruleUntracked,
					Exprs: append(nft.MatchCtBits(nft.CtState, nft.StateInvalid|nft.StateUntracked), nft.Count,
						nft.Drop),
				},
			},
			rules),
	}
}

// knownInterfaceRules drop packets whose input interface is in no zone, and send all others to chain.
func knownInterfaceRules(chain string) []nft.Rule {
	return []nft.Rule{
		{ID: "known", Exprs: append(lookupAndCarry(setInterfaces, nft.LoadMeta(nft.IIfName, rKey)), nft.Goto(chain))},
		{ID: ruleUnknown, Exprs: []nft.Expr{nft.Count, nft.Drop}},
	}
}

// portForwardRules translate the destination for Forward rules.
func portForwardRules() []nft.Rule {
	var rules []nft.Rule
	for _, f := range nft.IPFamilies {
		const to = nft.R8 // address, port
		rules = append(rules, nft.Rule{
			ID: "kept" + f.Suffix,
			Exprs: slices.Concat(f.Match(), carriedIntervalKey(nft.LoadMeta(nft.L4Proto, rKey+1), nft.DstPort(rKey+2)),
				[]nft.Expr{nft.MapGet(setForward+f.Suffix, rKey, to), f.DNATAddr(to)}),
		})

		for _, p := range []byte{nft.ProtoTCP, nft.ProtoUDP, nft.ProtoSCTP} {
			// nft accepts port translation only after a protocol match.
			rules = append(rules, nft.Rule{
				ID: fmt.Sprintf("shifted%s-%d", f.Suffix, p),
				Exprs: slices.Concat(f.Match(), nft.MatchProto(p), []nft.Expr{
					// nft can list the rule only if these registers were loaded before
					nft.LoadData(to, strings.Repeat("\x00", 4*int(f.Words))), nft.LoadData(to+f.Words, nft.U16(0)),
					loadCarried, nft.LoadMeta(nft.L4Proto, rKey+1), nft.DstPort(rKey + 2),
					nft.MapGet(setShifted+f.Suffix, rKey, to), f.DNAT(to, to+f.Words)}),
			})
		}
	}

	return rules
}
