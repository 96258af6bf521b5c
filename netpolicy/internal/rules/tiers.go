package rules

import (
	"github.com/clusterparts/clusterparts/internal/nft"
)

// podAddr loads the address of the pod whose policies apply in a direction.
func (f family) podAddr(d Direction) func(nft.Reg) nft.Expr {
	if d == Ingress {
		return f.DstAddr
	}
	return f.SrcAddr
}

// Registers. Each lookup writes its result where the next key needs it, the last field of a key first: see mapGetPair.
const (
	rIdent  = nft.R2 // identity, class: the key of pairs
	rClass  = nft.R3
	rPorts  = nft.R5 // set of ports, protocol, port: the key of ports
	rProto  = nft.R6
	rPort   = nft.R7
	rAddr   = nft.R8  // an address, or two in a row
	rFound  = nft.R13 // the value from a map
	rPassed = nft.R14 // its first number, for SetTiers
)

// mapGetPair looks up two numbers, and writes the second to the register to and the first to the one before. It is a
// cheaper nft.MapGetIntoKey: the map's value starts with an unused 0, so the lookup's destination starts at a register
// that no key uses, and nft lists the numbers as marks.
func mapGetPair(m string, key, to nft.Reg) []nft.Expr {
	return []nft.Expr{nft.Mark(to), nft.MapGet(m, key, to-2)}
}

// matchFirstOfPair runs a mapGetPair into the register to, and matches if the first number is n.
func matchFirstOfPair(n uint32, to nft.Reg, lookup []nft.Expr) []nft.Expr {
	return nft.Concat([]nft.Expr{nft.Mark(to - 1)}, lookup, []nft.Expr{nft.Compare(nft.Eq, to-1, nft.U32(n))})
}

// directionChains returns the chains that evaluate one direction for a local pod, and the rule that enters them. Each
// tier has a chain that evaluates it and one that drops; a packet enters only the tiers in which its pod has policies.
// An allowed packet returns, because the other direction must allow it too.
func (f family) directionChains(d Direction, t Target) (enter nft.Rule, chains []nft.Chain) {
	own := f.podAddr(d)
	chain := func(what string) string { return directionName(d) + what + f.Suffix }
	class := func(t Tier) []nft.Expr { return f.loadClass(d, t) }

	to := func(t Tier, what string) nft.Rule {
		return nft.Rule{
			ID: chain("-" + what),
			Exprs: []nft.Expr{
				own(rAddr),
				nft.MapGet(ClassSet(d, t)+f.Suffix, rAddr, rFound),
				nft.Goto(chain("-" + what)),
			},
		}
	}

	denied := func(tier Tier, what string) nft.Chain {
		return nft.Chain{Name: chain("-" + what + "-denied"), Rules: append([]nft.Rule{
			f.unansweredFlowRule(d),
			{ID: "class", Exprs: appendExprs(class(tier), nft.InSet(SetDenied, rClass))}, // its element counts
		}, denyRules(ruleDenied, directionName(d), t)...)}
	}

	const admin, policy, baseline = "admin", "policy", "baseline"
	tiers := []nft.Rule{to(Admin, admin), to(Standard, policy), to(Baseline, baseline)}
	chains = []nft.Chain{
		{Name: chain("-next"), Rules: tiers[1:]},
		{Name: chain("-policy"), Rules: f.standardTierRules(d, class(Standard), chain("-policy-denied"))},
		denied(Admin, admin), denied(Standard, policy), denied(Baseline, baseline),
		{Name: chain(LogLimited), Rules: denyRules(ruleLimited, directionName(d)+LogLimited, t)},
	}

	chains = append(chains, f.orderedTierChains(d, admin, class(Admin), nft.Goto(chain("-next")))...)
	chains = append(chains, f.orderedTierChains(d, baseline, class(Baseline), nft.Return)...)
	if d == Ingress {
		return nft.Rule{
			ID:    chain(""),
			Exprs: []nft.Expr{nft.Jump(chain(""))},
		}, append(chains, nft.Chain{Name: chain(""), Rules: tiers})
	}

	enter = nft.Rule{ID: chain(""), Exprs: append(f.matchLocalSource(), nft.Jump(chain("")))}
	if t.InsidePods() {
		return enter, append(chains, nft.Chain{Name: chain(""), Rules: tiers})
	}
	if f.sourceCheck == WithPolicies {
		tiers = nft.Concat([]nft.Rule{{ID: "source", Exprs: f.denySpoofed()}}, tiers)
	}

	chains = append(chains, nft.Chain{Name: chain(""), Rules: tiers}, nft.Chain{
		Name:  chainSpoofed + f.Suffix,
		Rules: denyRules(ruleSpoofed, LogSpoofed, t),
	})
	return enter, chains
}

// unansweredFlowRule spares a UDP flow that only the past of its peer allows, such as a name that has expired.
//
// Conntrack calls each datagram new until there is a reply, but it confirms an entry only once a packet has passed. So
// such a flow was allowed, and it is revoked like an established one when it no longer is.
func (f family) unansweredFlowRule(d Direction) nft.Rule {
	peer := f.podAddr(1 - d)
	exprs := nft.Concat(nft.MatchCtBits(nft.CtStatus, nft.StatusConfirmed), nft.MatchProto(nft.ProtoUDP),
		nft.MatchNoCtBits(nft.CtMark, nft.MarkPolicyRevoked),
		[]nft.Expr{peer(rAddr), nft.InSet(SetFormer+f.Suffix, rAddr)})
	if d == Ingress { // a guarded pod's first datagram to its own namespace is confirmed before the input hook
		exprs = append(exprs, peer(rAddr), peer(rAddr+f.Words), nft.NotInSet(SetSelf+f.Suffix, rAddr))
	}
	return nft.Rule{ID: "unanswered", Exprs: append(exprs, nft.Return)}
}

// loadClass loads the class of the pod whose policies apply in a direction.
func (f family) loadClass(d Direction, t Tier) []nft.Expr {
	return appendExprs([]nft.Expr{f.podAddr(d)(rAddr)}, mapGetPair(ClassSet(d, t)+f.Suffix, rAddr, rClass)...)
}

// fastPathRule accepts the most common allowed connection in a single rule: the source is a pod without egress
// policies, and the destination has only NetworkPolicies, which allow that pod on a single port. The epoch must be
// recorded; other packets continue with the rules after it.
func (f family) fastPathRule() nft.Rule {
	return nft.Rule{ID: ruleFastPath, Exprs: nft.Concat(
		matchFirstOfPair(0, rClass, f.loadClass(Ingress, Standard)),
		matchFirstOfPair(0, rIdent, f.peerLookups(Ingress)[0].ident),
		f.matchGenuineSource(),
		matchAllowedPort(SetPairs, SetPorts), finishAttempt, []nft.Expr{nft.Count, nft.Accept})}
}

// The ways to identify the peer, as suffixes of rule IDs and chains.
const (
	peerPod   = "-pod"
	peerBlock = "-block"
	peerAny   = "-anyone"
)

// peerLookup is one way to load the identity of the other end of a connection.
type peerLookup struct {
	name  string
	ident []nft.Expr
}

// peerLookups returns the ways to identify the peer, the most specific first.
func (f family) peerLookups(d Direction) []peerLookup {
	peer := f.podAddr(1 - d)
	return []peerLookup{
		{peerPod, appendExprs([]nft.Expr{peer(rAddr)}, mapGetPair(SetIdentity+f.Suffix, rAddr, rIdent)...)},
		{peerBlock, appendExprs([]nft.Expr{peer(rAddr)}, mapGetPair(SetBlock+f.Suffix, rAddr, rIdent)...)},
		{peerAny, []nft.Expr{nft.Mark(rIdent), nft.LoadData(rIdent-1, nft.U32(0)+nft.U32(AnyIdentity))}},
	}
}

// portLookups has single ports first, because ranges cost the kernel far more.
var portLookups = [...]struct{ name, id string }{{SetPorts, ""}, {SetRanges, "-range"}}

// matchAllowedPort matches if the packet's port is in the set of ports that the map pairs has for identity and class.
//
// For a protocol without ports, the two bytes at the port's offset are used. Such protocols occur only in ranges that
// cover all values.
func matchAllowedPort(pairs, ports string) []nft.Expr {
	return appendExprs(mapGetPair(pairs, rIdent, rPorts), matchPortSet(ports)...)
}

func matchPortSet(ports string) []nft.Expr {
	return []nft.Expr{nft.LoadMeta(nft.L4Proto, rProto), nft.DstPort(rPort), nft.InSet(ports, rPorts)}
}

// standardTierRules accept what any NetworkPolicy rule allows, and a pod that reaches itself through a service. A
// failed lookup ends its rule, so each rule is one way to be allowed.
func (f family) standardTierRules(d Direction, class []nft.Expr, denied string) (rules []nft.Rule) {
	for _, ports := range portLookups {
		for _, o := range f.peerLookups(d) {
			rules = append(rules, nft.Rule{ID: ruleAllowed + o.name + ports.id,
				Exprs: appendExprs(nft.Concat(class, o.ident, matchAllowedPort(SetPairs, ports.name)), nft.Count,
					nft.Return)})
		}
	}

	rules = append(rules, nft.Rule{
		ID:    SetSelf,
		Exprs: []nft.Expr{f.SrcAddr(rAddr), f.DstAddr(rAddr + f.Words), nft.InSet(SetSelf+f.Suffix, rAddr), nft.Return},
	})
	for _, o := range f.peerLookups(d) {
		rules = append(rules, rateLimitRules(appendExprs(class, o.ident...), o.name,
			directionName(d)+LogLimited+f.Suffix)...)
	}

	return append(rules, nft.Rule{ID: "rest", Exprs: denyUnlessChanged(denied)})
}

// orderedTierChains evaluate the Admin or Baseline tier. The most specific identity of the peer that has an entry
// decides: the packet is accepted, passed on to next, or denied. Most peers have no entry for any port, and are passed
// on at once.
func (f family) orderedTierChains(d Direction, tier string, class []nft.Expr, next *nft.Verdict) []nft.Chain {
	chain := func(what string) string { return directionName(d) + "-" + tier + what + f.Suffix }
	peers := f.peerLookups(d)
	pod, anyPeer := peers[0].ident, peers[len(peers)-1].ident
	found := nft.MapGet(SetTiers, rIdent, rFound)
	noEntry := []nft.Expr{nft.NotInSet(SetTierMatches, rIdent)}
	passesAllPorts := []nft.Expr{nft.Mark(rPassed), found, nft.Compare(nft.Eq, rPassed, nft.U32(EveryPort))}

	enter := nft.Chain{Name: chain(""), Rules: []nft.Rule{
		{ID: "unspoken", Exprs: appendExprs(nft.Concat(class, anyPeer, noEntry, pod, noEntry), next)}}}
	var chains []nft.Chain
	for _, o := range peers {
		if d == Ingress && o.name == peerBlock {
			continue // ingress rules of these tiers name pods alone
		}

		loadKey := appendExprs(class, o.ident...)
		rules := []nft.Rule{{ID: "next", Exprs: appendExprs(appendExprs(loadKey, passesAllPorts...), next)}}
		if o.name == peerAny {
			enter.Rules, rules = append(enter.Rules, rules...), nil
		}

		enter.Rules = append(enter.Rules, nft.Rule{
			ID:    "as" + o.name,
			Exprs: appendExprs(loadKey, found, nft.Goto(chain(o.name))),
		})

		passed := nft.Concat(loadKey, []nft.Expr{found}, nft.Move(rPassed, rPorts, nft.Mark))
		for _, ports := range portLookups {
			rules = append(rules,
				nft.Rule{
					ID: ruleAllowed + ports.id,
					Exprs: appendExprs(appendExprs(loadKey, matchAllowedPort(SetTiers, ports.name)...), nft.Count,
						nft.Return),
				},
				nft.Rule{
					ID:    "next" + ports.id + "-some",
					Exprs: appendExprs(appendExprs(passed, matchPortSet(ports.name)...), next),
				})
		}

		rules = append(rules, rateLimitRules(loadKey, "", directionName(d)+LogLimited+f.Suffix)...)
		chains = append(chains, nft.Chain{
			Name:  chain(o.name),
			Rules: append(rules, nft.Rule{ID: "rest", Exprs: denyUnlessChanged(chain("-denied"))}),
		})
	}

	return append(chains, enter)
}
