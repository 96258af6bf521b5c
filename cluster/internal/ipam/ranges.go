package ipam

import (
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// Covers reports whether one of the ranges holds all of a prefix.
func Covers(ranges []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Bits() <= p.Bits() && r.Overlaps(p) })
}

// FindStranded returns an address or a prefix that was taken from the ranges before, and is outside the ranges after.
func FindStranded(tx *raftstore.Tx, before, after []netip.Prefix) (stranded service.Claim, found bool) {
	// Reading all claims conflicts with every allocation, so it is only for ranges that shrink or move.
	if !slices.ContainsFunc(before, func(p netip.Prefix) bool { return !Covers(after, p) }) {
		return service.Claim{}, false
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
			return claim, true
		}
	}

	return service.Claim{}, false
}
