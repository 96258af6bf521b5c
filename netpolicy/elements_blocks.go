package netpolicy

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// The kernel does not change the interval maps of IP blocks at the same moment as the epoch and the other sets. So they
// only change in ways that alter no verdict. Addresses whose identity changes move to a temporary identity that has the
// outcomes of their old one. The transaction that switches the policies gives it the outcomes of their new one, to
// which they then move.

// temporaryIDs lists, by identity, the temporary identities that have its outcomes.
type temporaryIDs map[contentID][]contentID

// switchingStep is the index of the step that switches the policies.
const switchingStep = 2

// advanceInSteps is advanceTo for a table that is in force. It also returns the nft.Delta.Steps, if the change needs
// any.
func (t *elementIndex) advanceInSteps(s snapshot) (change []nft.ElementDelta, steps [][]nft.ElementDelta) {
	old := t.state
	if old.blocks == s.blocks {
		return t.advanceTo(s), nil
	}

	between, ofOld, ofNew := temporaryBlockMap(&old, &s)
	before := t.copyOutcomes(ofOld)

	change = t.advanceTo(s)
	if len(ofOld) == 0 {
		return change, nil
	}

	after := t.copyOutcomes(ofNew)
	blocks := between.elementsBySet()
	swap := slices.DeleteFunc(slices.Clone(change), func(d nft.ElementDelta) bool {
		_, ok := blocks[d.Set.Name]
		return ok
	})

	return change, [][]nft.ElementDelta{
		t.diffSets(nil, before),
		t.diffSets(old.blocks.elementsBySet(), blocks),
		append(swap, t.diffSets(before, after)...),
		t.diffSets(blocks, s.blocks.elementsBySet()),
		t.diffSets(after, nil),
	}
}

// temporaryBlockMap returns a map with a temporary identity for each pair of an old and a different new one.
func temporaryBlockMap(old, now *snapshot) (between *blockMap, ofOld, ofNew temporaryIDs) {
	between, ofOld, ofNew = &blockMap{}, temporaryIDs{}, temporaryIDs{}
	byPair, last := map[[2]contentID]*identity{}, contentID(rules.AnyIdentity)
	identityOf := func(a netip.Addr) *identity {
		was, is := old.blocks.identityOf(a), now.blocks.identityOf(a)
		if was.id == is.id {
			return is
		}

		pair := [2]contentID{was.id, is.id}
		if byPair[pair] == nil {
			last = unusedIdentityAfter(last, old, now)
			byPair[pair] = &identity{id: last}
			ofOld[was.id], ofNew[is.id] = append(ofOld[was.id], last), append(ofNew[is.id], last)
		}

		return byPair[pair]
	}

	for family, spans := range []*[]addressSpan{&between.v4, &between.v6} {
		all := slices.Concat(old.blocks.familySpans(family), now.blocks.familySpans(family))
		slices.SortFunc(all, func(x, y addressSpan) int { return x.from.Compare(y.from) })
		for _, s := range slices.CompactFunc(all, func(x, y addressSpan) bool { return x.from == y.from }) {
			*spans = append(*spans, addressSpan{s.from, identityOf(s.from)})
		}
	}

	return between, ofOld, ofNew
}

func unusedIdentityAfter(n contentID, old, now *snapshot) contentID {
	for {
		n++
		_, had := old.idents.Get(n)
		if _, has := now.idents.Get(n); !had && !has {
			return n
		}
	}
}

// copyOutcomes returns, sorted and by set, the elements that give temporary identities the current outcomes of their
// originals.
func (t *elementIndex) copyOutcomes(ids temporaryIDs) map[string][]nft.Element {
	sets := map[string][]nft.Element{}
	for class, outcomes := range t.pairs {
		if len(ids) < len(outcomes) { // either may be large, so walk the smaller
			for peer := range ids {
				copyOutcome(sets, class, peer, outcomes[peer], ids[peer])
			}
			continue
		}
		for peer, o := range outcomes {
			copyOutcome(sets, class, peer, o, ids[peer])
		}
	}

	for _, es := range sets {
		nft.SortElements(es)
	}

	return sets
}

func copyOutcome(sets map[string][]nft.Element, class, peer contentID, o pairOutcome, to []contentID) {
	if peer == emptyIdentity.id { // it has no outcomes; those under its ID are for any peer
		return
	}

	for _, n := range to {
		add := func(set, data string) {
			sets[set] = append(sets[set], nft.Element{Key: encodeID(n) + encodeID(class), Data: data})
		}
		if o.passed != 0 || o.allowed != 0 {
			add(o.mapName(), encodeIDPair(o.passed, o.allowed))
		}
		if o.limited != 0 {
			add(rules.SetLimited, encodeID(o.limited))
		}
	}
}

func (o *blockMap) elementsBySet() map[string][]nft.Element {
	sets := map[string][]nft.Element{}
	for i, es := range o.intervalElements() {
		sets[rules.SetBlock+nft.IPFamilies[i].Suffix] = es
	}
	return sets
}

// diffSets compares sorted elements, given by the name of their set.
func (t *elementIndex) diffSets(old, now map[string][]nft.Element) (deltas []nft.ElementDelta) {
	for name, s := range t.changes.sets {
		if del, add := nft.DiffElements(old[name], now[name]); len(del)+len(add) > 0 {
			deltas = append(deltas, nft.ElementDelta{Set: &s.shape, Del: del, Add: add})
		}
	}
	return deltas
}
