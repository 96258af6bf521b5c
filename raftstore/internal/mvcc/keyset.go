package mvcc

import (
	"slices"
	"sort"
	"strings"
)

// KeySet has spans in ascending order, which do not overlap.
type KeySet []Span

// NewKeySet returns the union of some spans, and reuses their slice.
func NewKeySet(spans []Span) KeySet {
	slices.SortFunc(spans, func(a, b Span) int { return strings.Compare(a.Lo, b.Lo) })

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

	return slices.ContainsFunc(other, func(sp Span) bool {
		i := sort.Search(len(s), func(i int) bool { return s[i].Inf || s[i].Hi > sp.Lo })
		return i < len(s) && s[i].Overlaps(sp)
	})
}
