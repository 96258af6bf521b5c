package netpolicy

import (
	"context"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// The kernel walks its whole table for each listing, whatever the filter. These are the costs of a listing, in units of
// passing over one flow, which takes 0.4 µs.
const (
	costOfBuckets    = 25_000
	costOfListedFlow = 7
)

// visitFlows visits at least the flows of w, some perhaps twice, by the cheapest listings. If w is nil, it visits all.
func (e *Enforcer) visitFlows(ctx context.Context, w *flowWork, visit func(conntrack.Flow)) error {
	count, isKnown := e.owner.CountFlows()
	if isKnown && count == 0 {
		return nil
	}

	var filters map[conntrack.Filter]bool
	if w != nil && !w.all {
		var isRare [len(nft.IPFamilies)]bool
		if count > costOfBuckets {
			isRare = e.owner.RareFlowFamilies()
		}
		filters = w.filters(isRare)
	}

	if len(filters) == 0 || (len(filters)-1)*(costOfBuckets+count) > costOfListedFlow*count {
		return e.owner.Conntrack.VisitFlows(ctx, nil, visit)
	}

	for f := range filters {
		if err := e.owner.Conntrack.VisitFlows(ctx, &f, visit); err != nil {
			return err
		}
	}
	return nil
}

// filters returns one filter for each end of w, or for a whole family if that has few flows.
func (w *flowWork) filters(isRare [len(nft.IPFamilies)]bool) map[conntrack.Filter]bool {
	filters := map[conntrack.Filter]bool{}
	add := func(a netip.Addr, d directionIndex) {
		switch at := netip.AddrPortFrom(a, 0); {
		case isRare[nft.FamilyOf(a).Index], a.Is6() && !conntrack.FiltersIPv6():
			filters[conntrack.Filter{IPv6: a.Is6()}] = true
		case d == dirEgress:
			filters[conntrack.Filter{Src: at}] = true
		default:
			filters[conntrack.Filter{Reply: conntrack.Tuple{Src: at}}] = true
		}
	}

	for end := range w.ends {
		add(end.addr, end.direction)
	}
	for a := range w.inherited {
		add(a, dirEgress)
		add(a, dirIngress)
	}
	return filters
}
