package netpolicy

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// elementIndex tracks the kernel's set elements for one snapshot. It finds the changes for another snapshot in time
// proportional to their difference.
type elementIndex struct {
	target         rules.Target
	state          snapshot // the snapshot that the elements reflect
	total          int      // number of elements
	guarded        map[contentID]int
	inUse          map[contentID]*policyClass // classes with guarded pods
	members        map[contentID]map[contentID]*identity
	withNamedPorts map[contentID]*identity
	classesByGroup map[contentID]map[contentID]bool // classes in use, by the groups that their rules select
	// classes in use with a rule for which namesPortOfAnyPeer holds.
	namedPortClasses map[contentID]bool
	pairs            map[contentID]map[contentID]pairOutcome // by class, then identity
	ports            map[contentID]*sharedPortSet
	portIDs          map[string]contentID
	idle             map[contentID]bool // port sets that may have no references left
	changes          changeRecorder
	coverage         coverage
	inPod            *inPodIndex
	described        map[contentID]*identity // the identities in rules.SetGroups
	closing          map[contentID]bool      // classes in use for which closesMachine holds
	listed           map[netip.Addr]bool     // see updateListedAddresses; nil while no class needs them
}

// newElementIndex returns the index of an empty snapshot.
func newElementIndex(t rules.Target) *elementIndex {
	tb := &elementIndex{
		target:           t,
		guarded:          map[contentID]int{},
		inUse:            map[contentID]*policyClass{},
		members:          map[contentID]map[contentID]*identity{},
		withNamedPorts:   map[contentID]*identity{},
		classesByGroup:   map[contentID]map[contentID]bool{},
		namedPortClasses: map[contentID]bool{},
		pairs:            map[contentID]map[contentID]pairOutcome{},
		ports:            map[contentID]*sharedPortSet{},
		portIDs:          map[string]contentID{},
		idle:             map[contentID]bool{},
		inPod:            newInPodIndex(t),
		described:        map[contentID]*identity{},
		closing:          map[contentID]bool{},
	}

	tb.changes = changeRecorder{sets: map[string]*setChanges{}, fresh: true}
	for _, s := range rules.Sets() {
		tb.changes.sets[s.Name] = &setChanges{shape: s, added: s.Elements}
	}

	var prefixes []netip.Prefix
	for _, p := range t.PodPrefixes {
		prefixes = append(prefixes, p.Masked())
	}

	slices.SortFunc(prefixes, netip.Prefix.Compare)
	for _, p := range outermostPrefixes(prefixes) {
		tb.changes.addElement(rules.SetPods+nft.FamilyOf(p.Addr()).Suffix,
			addressRangeElement(p.Addr(), lastAddrOfPrefix(p), ""))
	}

	return tb
}

// epochMap returns the map whose epoch every change of elements must advance.
func (t *elementIndex) epochMap() *nft.Set { return &t.changes.sets[rules.SetEpoch].shape }

// policiesOfCounter returns the policies of a class, given its key in the set of denial counters.
func (t *elementIndex) policiesOfCounter(key string) ([]RuleRef, bool) {
	c := t.inUse[contentID(binary.NativeEndian.Uint32([]byte(key)))]
	if c == nil {
		return nil, false
	}
	return c.policyRefs(), true
}

// advanceTo updates the index to s, and returns the elements to add and delete.
func (t *elementIndex) advanceTo(s snapshot) []nft.ElementDelta {
	old := t.state
	t.state = s

	before := map[contentID]int{} // previous values of t.guarded, where they change
	old.addrs.Diff(&s.addrs, func(a ipKey, x *addressInfo, had bool, y *addressInfo, has bool) {
		if had && has && x.pod == y.pod && x.ident.id == y.ident.id {
			return
		}
		if had {
			t.updateAddress(netip.Addr(a), x, -1, before)
		}
		if has {
			t.updateAddress(netip.Addr(a), y, 1, before)
		}
	})

	t.updateNodeAddresses(&old)
	if old.blocks != s.blocks {
		t.updateBlocks(old.blocks, s.blocks)
	}

	// A class is stale if it has changed, or has come into or gone out of use.
	stale := map[contentID]bool{} // classes to recompute completely
	for n, count := range before {
		if (count == 0) != (t.guarded[n] == 0) {
			stale[n] = true
		}
	}

	removed, added := t.updateIdentities(&old.idents, &s.idents)
	old.classes.Diff(&s.classes,
		func(n contentID, x refCounted[*policyClass], had bool, y refCounted[*policyClass], has bool) {
			if !had || !has || !x.v.equal(y.v) || !slices.Equal(x.v.policies, y.v.policies) {
				stale[n] = true
			}
		})

	if t.changes.fresh {
		t.reservePairs()
	}
	for n := range stale {
		t.recomputeClass(n)
		t.setClosing(n, t.inUse[n] != nil && t.inUse[n].closesMachine())
	}
	t.updateListedAddresses(&old)

	// In the other classes, only the outcomes for removed and added identities change.
	for _, x := range removed {
		for n := range t.classesMentioning(x) {
			if !stale[n] {
				t.setOutcome(n, x.id, pairOutcome{})
			}
		}
	}

	for _, x := range added {
		if t.changes.fresh { // every class was stale
			break
		}
		for n := range t.classesMentioning(x) {
			if !stale[n] {
				t.setOutcome(n, x.id, t.identityOutcome(t.inUse[n], x))
			}
		}
	}

	for _, x := range slices.Concat(removed, added) {
		t.describeIdentity(x.id)
	}

	t.sweepPortSets()
	deltas := t.changes.drainDeltas()
	for _, d := range deltas {
		t.total += len(d.Add) - len(d.Del)
	}

	return deltas
}

// updateBlocks records the interval elements that differ between two maps of blocks.
func (t *elementIndex) updateBlocks(old, now *blockMap) {
	was, is := old.intervalElements(), now.intervalElements()
	for i, f := range nft.IPFamilies {
		del, add := nft.DiffElements(was[i], is[i])
		for _, e := range del {
			t.changes.deleteElement(rules.SetBlock+f.Suffix, e)
		}
		for _, e := range add {
			t.changes.addElement(rules.SetBlock+f.Suffix, e)
		}
	}
}

// updateAddress adds (by = 1) or removes (by = -1) the elements of an address.
func (t *elementIndex) updateAddress(a netip.Addr, ep *addressInfo, by int, before map[contentID]int) {
	put := t.changes.addOrDelete(by)
	if ep.pod == nil && slices.ContainsFunc(t.target.PodPrefixes, func(p netip.Prefix) bool { return p.Contains(a) }) {
		return // a domain name must not make an unknown pod address pass
	}

	suffix, key := nft.FamilyOf(a).Suffix, encodeAddrKey(a)
	here := ep.pod != nil && t.target.Guards(&ep.pod.pod)

	egress := contentID(0)
	if here && ep.pod.classes[dirEgress] != [numTiers]contentID{} {
		egress = rules.EgressRestricted
	}

	if t.inPod != nil {
		t.updateInPodPeer(a, ep.ident.id, by)
	} else {
		put(identityElement(a, egress, ep.ident.id))
	}

	if !here {
		return
	}

	t.coverage.countAddress(a, ep.pod, by)
	for d, classes := range ep.pod.classes {
		for tier, n := range classes {
			if n == 0 {
				continue
			}

			earlier := contentID(0)
			if tier > 0 {
				earlier = classes[tier-1]
			}

			put(rules.ClassSet(directionIndex(d), tierIndex(tier))+suffix, nft.Element{
				Key:  key,
				Data: encodeIDPair(earlier, n),
			})
			if _, known := before[n]; !known {
				before[n] = t.guarded[n]
			}

			t.guarded[n] += by
		}
	}

	put(rules.SetSelf+suffix, nft.Element{Key: key + key})
}

// updateIdentities updates the indexes of identities, and returns the difference.
func (t *elementIndex) updateIdentities(
	old, now *persistentMap[contentID, refCounted[*identity]],
) (removed, added []*identity) {
	old.Diff(now, func(_ contentID, x refCounted[*identity], had bool, y refCounted[*identity], has bool) {
		if had && has && x.v.equal(y.v) {
			return
		}
		if had {
			removed = append(removed, x.v)
		}
		if has {
			added = append(added, y.v)
		}
	})

	for _, x := range removed {
		delete(t.withNamedPorts, x.id)
		for _, g := range x.groups {
			delete(t.members[g], x.id)
			if len(t.members[g]) == 0 {
				delete(t.members, g)
			}
		}
	}

	for _, x := range added {
		if len(x.ports) > 0 {
			t.withNamedPorts[x.id] = x
		}
		for _, g := range x.groups {
			if t.members[g] == nil {
				t.members[g] = map[contentID]*identity{}
			}
			t.members[g][x.id] = x
		}
	}

	return removed, added
}

// classesMentioning returns the classes in use whose rules may single out x.
func (t *elementIndex) classesMentioning(x *identity) map[contentID]bool {
	classes := map[contentID]bool{}
	for _, g := range x.groups {
		for n := range t.classesByGroup[g] {
			classes[n] = true
		}
	}

	if len(x.ports) > 0 {
		for n := range t.namedPortClasses {
			classes[n] = true
		}
	}

	return classes
}

func encodeAddrKey(a netip.Addr) string { return string(nft.Bytes(nil).Addr(a)) }

func encodeID(n contentID) string { return nft.U32(uint32(n)) }

// encodeIDPair encodes a map value of two IDs, after the padding word that the rules' lookups expect.
func encodeIDPair(n, m contentID) string {
	return string(nft.Bytes(nil).Mark(0).Mark(uint32(n)).Mark(uint32(m)))
}

// addressRangeElement returns an element of an interval set.
func addressRangeElement(from, to netip.Addr, data string) nft.Element {
	e := nft.Element{Key: encodeAddrKey(from), Data: data}
	if from != to {
		e.End = encodeAddrKey(to)
	}
	return e
}

// intervalElements returns the spans that lie in some block, for IPv4 and IPv6.
func (o *blockMap) intervalElements() (list [2][]nft.Element) {
	if o == nil {
		return list
	}

	for i, spans := range [...][]addressSpan{o.v4, o.v6} {
		for k, s := range spans {
			if s.ident == emptyIdentity {
				continue
			}
			to := lastAddrOfPrefix(netip.PrefixFrom(s.from, 0))
			if k+1 < len(spans) {
				to = spans[k+1].from.Prev()
			}
			list[i] = append(list[i], addressRangeElement(s.from, to, encodeIDPair(0, s.ident.id)))
		}
	}

	return list
}
