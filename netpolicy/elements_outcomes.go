package netpolicy

import (
	"encoding/binary"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// pairOutcome is what a class decides for an identity. It holds the IDs of the ports passed to the next tier (0 in the
// standard tier), of the allowed ports (0: none), and of a limit list (0: none). If passed and allowed are both 0 there
// is no element, and the outcome for any peer applies.
type pairOutcome struct{ passed, allowed, limited contentID }

// mapName returns the kernel map for o. The standard tier, which has most elements, has a map of its own, because for
// each new element the kernel validates every rule that uses the map.
func (o pairOutcome) mapName() string {
	if o.passed == 0 {
		return rules.SetPairs
	}
	return rules.SetTiers
}

// mayDecide reports whether an ordered tier may decide a flow with peer, instead of just passing it on.
func (o pairOutcome) mayDecide(peer contentID) bool {
	return o.passed != 0 && (peer != rules.AnyIdentity || o.passed != rules.EveryPort)
}

// recomputeClass rebuilds all elements of a class, or removes them if it has no guarded pods.
func (t *elementIndex) recomputeClass(n contentID) {
	if old := t.inUse[n]; old != nil {
		for _, p := range old.policies {
			for _, g := range p.groups {
				delete(t.classesByGroup[g.id], n)
				if len(t.classesByGroup[g.id]) == 0 {
					delete(t.classesByGroup, g.id)
				}
			}
		}

		delete(t.namedPortClasses, n)
		delete(t.inUse, n)
		t.changes.deleteElement(rules.SetDenied, nft.Element{Key: encodeID(n)})
	}

	if t.guarded[n] == 0 {
		delete(t.guarded, n)
		for x := range t.pairs[n] {
			t.setOutcome(n, x, pairOutcome{})
		}
		return
	}

	c, _ := t.state.classes.Get(n)
	x := c.v
	t.inUse[n] = x
	t.changes.addElement(rules.SetDenied, nft.Element{Key: encodeID(n)})

	for _, p := range x.policies {
		for _, g := range p.groups {
			if t.classesByGroup[g.id] == nil {
				t.classesByGroup[g.id] = map[contentID]bool{}
			}
			t.classesByGroup[g.id][n] = true
		}
	}

	x.forEachRule(func(r *compiledRule) bool {
		if r.namesPortOfAnyPeer() {
			t.namedPortClasses[n] = true
		}
		return true
	})

	want := t.classOutcomes(x)
	for peer := range t.pairs[n] {
		if _, ok := want[peer]; !ok {
			t.setOutcome(n, peer, pairOutcome{})
		}
	}

	if t.pairs[n] == nil && len(want) > 0 {
		t.pairs[n] = want
		for peer, o := range want {
			t.replacePairElements(n, peer, pairOutcome{}, o)
		}
		return
	}

	for peer, o := range want {
		t.setOutcome(n, peer, o)
	}
}

// estimatePeers returns about how many identities the rules of x mention: too many if their groups overlap.
func (t *elementIndex) estimatePeers(x *policyClass) (n int) {
	x.forEachRule(func(r *compiledRule) bool {
		for _, g := range r.groupIDs {
			n += len(t.members[g])
		}
		return true
	})
	return min(n, t.state.idents.Len()) + 1
}

// reservePairs allocates the largest list of a full load once. Growing it step by step costs more than computing it.
func (t *elementIndex) reservePairs() {
	const maxReserved = 1 << 20
	n := 0
	for id := range t.guarded {
		if c, ok := t.state.classes.Get(id); ok && c.v.tier == standardTier {
			n += t.estimatePeers(c.v)
		}
	}
	t.changes.sets[rules.SetPairs].added = make([]nft.Element, 0, min(n, maxReserved))
}

// namesPortOfAnyPeer reports whether r matches egress to a named port of any peer. Such a rule singles out every
// identity with named ports.
func (r *compiledRule) namesPortOfAnyPeer() bool {
	return r.direction == dirEgress && r.anyPeer && len(r.portNames) > 0
}

// classOutcomes returns the outcome for each identity that the rules of x mention, and for any peer. Identities matched
// by the same rules share one evaluation.
func (t *elementIndex) classOutcomes(x *policyClass) map[contentID]pairOutcome {
	classRules, fit := t.matchRulesToPeers(x)

	want := make(map[contentID]pairOutcome, len(fit))
	known := map[string]pairOutcome{} // by the encoded list of rules
	var text []byte
	for peer, list := range fit {
		text = text[:0]
		for _, r := range list {
			text = binary.BigEndian.AppendUint32(text, r)
		}

		shared := x.direction == dirIngress || len(peer.ports) == 0 // named ports differ from peer to peer
		o, ok := known[string(text)]
		if !ok || !shared {
			matching := make([]*compiledRule, len(list))
			for i, r := range list {
				matching[i] = classRules[r]
			}
			o = t.outcomeOfRules(x, matching, peer)
			if shared {
				known[string(text)] = o
			}
		}

		if o != (pairOutcome{}) {
			want[peer.id] = o
		}
	}

	return want
}

// matchRulesToPeers returns the rules of x, and for each identity that they mention, and for any peer, the sorted
// indexes of the rules that decide its outcome.
func (t *elementIndex) matchRulesToPeers(x *policyClass) (classRules []*compiledRule, fit map[*identity][]uint32) {
	var general []uint32 // rules for any peer
	var alone []uint32   // the current rule; shared by the peers that no rule before it matches
	fit = make(map[*identity][]uint32, t.estimatePeers(x))
	add := func(peer *identity, r int) {
		if list := fit[peer]; len(list) == 0 {
			fit[peer] = alone
		} else if list[len(list)-1] != uint32(r) {
			fit[peer] = append(list, uint32(r))
		}
	}

	x.forEachRule(func(r *compiledRule) bool {
		n := len(classRules)
		classRules = append(classRules, r)
		alone = []uint32{uint32(n)}

		if r.anyPeer {
			general = append(general, uint32(n))
		}
		if r.namesPortOfAnyPeer() {
			for _, peer := range t.withNamedPorts {
				add(peer, n)
			}
		}
		for _, g := range r.groupIDs {
			for _, peer := range t.members[g] {
				add(peer, n)
			}
		}

		return true
	})

	all := general // in an ordered tier only the most specific outcome is used, so it must include these
	if x.tier == standardTier {
		all = slices.DeleteFunc(slices.Clone(general), func(r uint32) bool { return classRules[r].limit == 0 })
	}

	if len(all) > 0 {
		for peer, list := range fit {
			list = append(list, all...)
			slices.Sort(list)
			fit[peer] = slices.Compact(list)
		}
	}
	if x.tier != standardTier || len(general) > 0 {
		fit[&identity{id: rules.AnyIdentity}] = general
	}

	return classRules, fit
}

// identityOutcome is classOutcomes for a single identity.
func (t *elementIndex) identityOutcome(x *policyClass, peer *identity) pairOutcome {
	var matching []*compiledRule
	mentioned := false // by more than a rule for any peer
	x.forEachRule(func(r *compiledRule) bool {
		of := r.selectsIdentity(peer) || r.namesPortOfAnyPeer() && len(peer.ports) > 0
		mentioned = mentioned || of
		if of || r.anyPeer && (x.tier != standardTier || r.limit > 0) {
			matching = append(matching, r)
		}
		return true
	})

	if !mentioned {
		return pairOutcome{}
	}

	return t.outcomeOfRules(x, matching, peer)
}

// outcomeOfRules evaluates the rules of x that match peer.
func (t *elementIndex) outcomeOfRules(x *policyClass, rules []*compiledRule, peer *identity) pairOutcome {
	named := x.ports
	if x.direction == dirEgress {
		named = peer.ports
	}

	if x.tier == standardTier {
		var all []portInterval
		for _, r := range rules {
			if r.limit == 0 {
				all = append(all, r.portIntervals(named)...)
			}
		}
		_, _, limited := applyOrderedRules(sortedLimitedRules(rules), named)
		return pairOutcome{allowed: t.internNonEmptyPorts(mergeIntervals(all)), limited: t.internLimitList(limited)}
	}

	accepted, passed, limited := applyOrderedRules(rules, named)
	// An empty passed set needs an ID too.
	return pairOutcome{t.internPorts(passed), t.internNonEmptyPorts(accepted), t.internLimitList(limited)}
}

// setOutcome replaces the elements of a (class, identity) pair.
func (t *elementIndex) setOutcome(class, peer contentID, now pairOutcome) {
	old := t.pairs[class][peer]
	if old == now {
		return
	}

	if now != (pairOutcome{}) {
		if t.pairs[class] == nil {
			t.pairs[class] = map[contentID]pairOutcome{}
		}
		t.pairs[class][peer] = now
	} else {
		delete(t.pairs[class], peer)
		if len(t.pairs[class]) == 0 {
			delete(t.pairs, class)
		}
	}

	t.replacePairElements(class, peer, old, now)
}

func (t *elementIndex) replacePairElements(class, peer contentID, old, now pairOutcome) {
	e := nft.Element{Key: string(nft.Bytes(make([]byte, 0, 8)).Mark(uint32(peer)).Mark(uint32(class)))}
	if old.limited != now.limited {
		t.updateLimitList(e, old.limited, now.limited)
	}

	if old.passed != 0 || old.allowed != 0 {
		e.Data = t.referenceOutcome(old, -1)
		t.changes.deleteElement(old.mapName(), e)
	}

	if now.passed != 0 || now.allowed != 0 {
		e.Data = t.referenceOutcome(now, 1)
		t.changes.addElement(now.mapName(), e)
	}

	if t.inPod != nil && old == (pairOutcome{}) {
		t.countMention(peer, 1)
	} else if t.inPod != nil && now == (pairOutcome{}) {
		t.countMention(peer, -1)
	}

	e.Data = ""
	if was, is := old.mayDecide(peer), now.mayDecide(peer); was && !is {
		t.changes.deleteElement(rules.SetTierMatches, e)
	} else if is && !was {
		t.changes.addElement(rules.SetTierMatches, e)
	}
}

// referenceOutcome takes (by = 1) or drops (by = -1) references to the port sets of o, and returns its encoded map
// value.
func (t *elementIndex) referenceOutcome(o pairOutcome, by int) string {
	for _, n := range [...]contentID{o.passed, o.allowed} {
		if n == 0 {
			continue
		}
		t.countPortSetRef(n, by)
	}

	if o.passed == 0 {
		return t.ports[o.allowed].data
	}

	return encodeIDPair(o.passed, o.allowed)
}

// applyOrderedRules evaluates rules by first match. It returns the ports that are accepted, left to the next tier, and
// accepted up to a limit.
func applyOrderedRules(
	rules []*compiledRule, named []namedPort,
) (accepted, passed []portInterval, limited []limitedInterval) {
	rest := wholePortSpace
	for _, r := range rules {
		left := subtractIntervals(rest, r.portIntervals(named))
		switch fit := subtractIntervals(rest, left); {
		case r.action == Pass:
			passed = append(passed, fit...)
		case r.action == Accept && r.limit == 0:
			accepted = append(accepted, fit...)
		case r.action == Accept:
			for _, s := range fit {
				limited = append(limited, limitedInterval{s, r})
			}
		}

		rest = left
	}

	return mergeIntervals(accepted), mergeIntervals(append(passed, rest...)), limited
}
