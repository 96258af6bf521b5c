package schema

import (
	"net/netip"
	"slices"
)

// These bound the fields of state.NodeAttributes with the same names, of which all nodes may have to hear.
const (
	MaxFurtherAddrs  = 256
	MaxFurtherRanges = 128
)

// IsFurtherAddr reports whether an address may be among them: it means the same on all machines.
func IsFurtherAddr(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }

// IsFurtherRange reports whether a policy can name a range.
func IsFurtherRange(p netip.Prefix) bool { return p.IsValid() && p == p.Masked() && !p.Addr().Is4In6() }

// Cover returns at most limit sorted ranges that contain all the given ones. Only where those do not fit otherwise are
// the closest ones joined with the addresses between them, and isExact is then false. limit must be at least 2, for the
// two families.
func Cover(ranges []netip.Prefix, limit int) (cover []netip.Prefix, isExact bool) {
	// This order puts a range before those that it contains.
	for _, next := range slices.SortedFunc(slices.Values(ranges), netip.Prefix.Compare) {
		cover = appendRange(cover, next)
	}

	isExact = len(cover) <= limit
	for hostBits := 1; len(cover) > limit && hostBits <= 128; hostBits++ {
		cover = joinNeighbours(cover, hostBits, len(cover)-limit)
	}

	return cover, isExact
}

// appendRange leaves out a range that is covered already, and joins the two halves of a range.
func appendRange(sorted []netip.Prefix, next netip.Prefix) []netip.Prefix {
	for len(sorted) > 0 {
		last := sorted[len(sorted)-1]
		if last.Overlaps(next) {
			return sorted
		}

		whole, _ := last.Addr().Prefix(last.Bits() - 1) // the zero value contains nothing
		if last.Bits() != next.Bits() || !whole.Contains(next.Addr()) {
			break
		}
		sorted, next = sorted[:len(sorted)-1], whole
	}

	return append(sorted, next)
}

// joinNeighbours joins up to excess pairs that lie in one range with so many host bits. No pair lies in a smaller one.
func joinNeighbours(sorted []netip.Prefix, hostBits, excess int) (joined []netip.Prefix) {
	for i := 0; i < len(sorted); i++ {
		next := sorted[i]
		whole, _ := next.Addr().Prefix(next.Addr().BitLen() - hostBits) // the zero value contains nothing
		if excess > 0 && i+1 < len(sorted) && whole.Contains(sorted[i+1].Addr()) {
			next = whole
			excess--
			i++
		}

		joined = append(joined, next)
	}

	return joined
}
