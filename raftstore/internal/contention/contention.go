// Package contention orders optimistic transactions that conflict, so that none starves. Queue orders the callers of
// one node or client, and Rivals orders nodes and clients. Both only delay attempts, so no result depends on them.
package contention

import (
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/sorting"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// MaxWait is the longest time for which one attempt holds up others.
const MaxWait = 3 * time.Second

// Footprint is what an attempt has touched, and so what the next attempt is likely to touch.
type Footprint struct{ Reads, Writes KeySet }

// KeySet has spans in ascending order, which do not overlap.
type KeySet []mvcc.Span

// NewKeySet returns the union of some spans, and reuses their slice.
func NewKeySet(spans []mvcc.Span) KeySet {
	sorting.Func(spans, func(a, b mvcc.Span) int { return strings.Compare(a.Lo, b.Lo) })

	set := spans[:0]
	for _, sp := range spans {
		switch last := len(set) - 1; {
		case !sp.Contains(sp.Lo): // empty
		case last >= 0 && set[last].Contains(sp.Lo):
			set[last].Hi, set[last].Inf = max(set[last].Hi, sp.Hi), set[last].Inf || sp.Inf
		default:
			set = append(set, sp)
		}
	}
	return set
}

// Overlaps reports whether two sets have a key in common.
func (s KeySet) Overlaps(other KeySet) bool {
	if len(s) < len(other) {
		s, other = other, s
	}

	return slices.ContainsFunc(other, func(sp mvcc.Span) bool {
		i := sort.Search(len(s), func(i int) bool { return s[i].Inf || s[i].Hi > sp.Lo })
		return i < len(s) && s[i].Overlaps(sp)
	})
}
