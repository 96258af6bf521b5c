package netpolicy

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// limitedInterval is a port interval that a rate-limited rule accepts.
type limitedInterval struct {
	portInterval
	by *compiledRule
}

// sortedLimitedRules returns the rules that have a limit, highest first: in the standard tier the most permissive rule
// decides.
func sortedLimitedRules(rules []*compiledRule) (list []*compiledRule) {
	for _, r := range rules {
		if r.limit > 0 {
			list = append(list, r)
		}
	}
	slices.SortStableFunc(list, func(a, b *compiledRule) int { return cmp.Compare(b.limit, a.limit) })
	return list
}

// updateLimitList replaces the limit list of the (identity, class) pair in e.Key.
func (t *elementIndex) updateLimitList(e nft.Element, old, now contentID) {
	if old != 0 {
		e.Data = encodeID(old)
		t.changes.deleteElement(rules.SetLimited, e)
		t.countPortSetRef(old, -1)
	}

	if now != 0 {
		e.Data = encodeID(now)
		t.changes.addElement(rules.SetLimited, e)
		t.countPortSetRef(now, 1)
	}
}

// internLimitList returns the ID of a map from ports to token buckets, with one bucket per rule. It returns 0 for an
// empty list.
func (t *elementIndex) internLimitList(list []limitedInterval) contentID {
	if len(list) == 0 {
		return 0
	}

	h := idHasher{b: []byte("limits")}
	buckets := make([]contentID, len(list))
	for i, x := range list {
		r := x.by
		buckets[i] = t.internElements("bucket "+r.policy.key+" "+strconv.Itoa(int(r.direction))+" "+
			strconv.Itoa(r.index)+" "+strconv.Itoa(int(x.by.limit)), 0, func(n contentID) []nft.Element {
			return []nft.Element{{Key: encodeID(n), Data: nft.U32(x.by.limit)}}
		})
		h.writeUint32(x.lo)
		h.writeUint32(x.hi)
		h.writeUint32(uint32(buckets[i]))
	}

	return t.internElements(string(h.b), 0, func(n contentID) (all []nft.Element) {
		for i, x := range list {
			for _, e := range portElements(n, []portInterval{x.portInterval}) {
				e.Data = encodeID(buckets[i])
				all = append(all, e)
			}
		}
		return all
	}, buckets...)
}
