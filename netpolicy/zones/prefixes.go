package zones

import (
	"net/netip"
	"slices"
)

// addrSegment is the address range from an address up to the next segment. Its zone is none if no prefix covers it.
type addrSegment struct {
	from netip.Addr
	zone int
}

// zonePrefix is a prefix of a zone.
type zonePrefix struct {
	prefix netip.Prefix
	zone   int
}

// segmentPrefixes flattens one family's prefixes into segments, so that each address has the zone of its longest
// prefix.
func segmentPrefixes(claims []zonePrefix) []addrSegment {
	// A prefix comes after those that contain it.
	slices.SortFunc(claims, func(a, b zonePrefix) int { return a.prefix.Compare(b.prefix) })
	var segments []addrSegment
	var open []zonePrefix // a stack of nested prefixes
	put := func(from netip.Addr) {
		p := addrSegment{from, none}
		if len(open) > 0 {
			p.zone = open[len(open)-1].zone
		}

		if n := len(segments); n > 0 && segments[n-1].from == from {
			segments = segments[:n-1]
		}
		if n := len(segments); n == 0 || segments[n-1].zone != p.zone {
			segments = append(segments, p)
		}
	}

	leave := func(until netip.Addr) { // the zero address closes all
		for len(open) > 0 && !open[len(open)-1].prefix.Contains(until) {
			after := lastAddrInPrefix(open[len(open)-1].prefix).Next()
			open = open[:len(open)-1]
			if after.IsValid() {
				put(after)
			}
		}
	}

	for _, c := range claims {
		leave(c.prefix.Addr())
		open = append(open, c)
		put(c.prefix.Addr())
	}

	leave(netip.Addr{})
	return segments
}

func lastAddrInPrefix(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}
