package ipam

import (
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// Covers reports whether one of the ranges holds all of a prefix.
func Covers(ranges []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Bits() <= p.Bits() && r.Overlaps(p) })
}

// ListUncovered returns the prefixes that none of the ranges holds.
func ListUncovered(ranges, prefixes []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(prefixes), func(p netip.Prefix) bool { return Covers(ranges, p) })
}

// FindStranded returns the addresses and prefixes that were taken from the ranges before, and are outside the ranges
// after.
func FindStranded(tx *raftstore.Tx, before, after []netip.Prefix) (stranded []service.Claim) {
	// Reading all claims conflicts with every allocation, so it is only for ranges that shrink or move.
	if len(ListUncovered(after, before)) == 0 {
		return nil
	}

	for kv := range tx.Range(raftstore.Range{Prefix: schema.Addresses}) {
		var claim service.Claim
		if json.Unmarshal(kv.Value, &claim) != nil {
			continue
		}

		taken := claim.Prefix
		if claim.Addr.IsValid() {
			taken = netip.PrefixFrom(claim.Addr, claim.Addr.BitLen())
		}

		if Covers(before, taken) && !Covers(after, taken) {
			stranded = append(stranded, claim)
		}
	}

	return stranded
}
