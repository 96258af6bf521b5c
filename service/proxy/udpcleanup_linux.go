package proxy

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
)

// conntrackTimeout limits the listing and deletion of flows, which normally take milliseconds.
const conntrackTimeout = 10 * time.Second

// udpCleanup is the set of frontend addresses that may have stale UDP flows. Conntrack sends all packets of a flow
// where the first one went, so a client that keeps its source port would follow a stale entry forever. For other
// protocols see attemptCleanup.
//
// An address stays in the set until its flows have been checked. Its endpoints are not stored, because they may change
// before then.
type udpCleanup map[netip.AddrPort]struct{}

func (s udpCleanup) scheduleAddr(a netip.AddrPort) { s[a] = struct{}{} }

// conntrackFilters returns the narrowest single filter for each family that matches all addresses. The kernel walks its
// whole table for every dump, and filters by protocol and port only within a family.
func (s udpCleanup) conntrackFilters() (all []conntrack.Filter) {
	for _, ipv6 := range [2]bool{false, true} {
		f := conntrack.Filter{IPv6: ipv6}
		for a := range s {
			if a.Addr().Is6() != ipv6 {
				continue
			}
			if f.Proto == 0 {
				f.Proto, f.Dst = conntrack.UDP, a
			}

			addr, port := f.Dst.Addr(), f.Dst.Port()
			if addr != a.Addr() {
				addr = netip.Addr{}
			}
			if port != a.Port() {
				port = 0
			}

			f.Dst = netip.AddrPortFrom(addr, port)
		}

		if f.Proto != 0 {
			all = append(all, f)
		}
	}

	return all
}

// deleteStaleFlows deletes the flows whose endpoint is not in the sorted list that serving returns for their address,
// and counts them. It empties the set unless it fails.
func (s udpCleanup) deleteStaleFlows(
	ctx context.Context, ct *conntrack.Conn, serving func(netip.AddrPort) []netip.AddrPort,
) (n uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, conntrackTimeout)
	defer cancel()

	for _, filter := range s.conntrackFilters() {
		all, err := ct.Flows(ctx, filter)
		if err != nil {
			return n, err
		}

		for _, f := range all {
			if _, suspect := s[f.Orig.Dst]; !suspect {
				continue
			}
			if _, serves := slices.BinarySearchFunc(serving(f.Orig.Dst), f.Reply.Src, netip.AddrPort.Compare); serves {
				continue
			}
			if err := ct.Delete(ctx, f); err != nil {
				return n, err
			}

			n++
		}
	}

	clear(s)
	return n, nil
}

// scheduleAllUDP schedules all UDP frontends for cleanup, because flows that began while rules were missing are
// untranslated.
func (p *nftablesPlane) scheduleAllUDP(r *ruleset) {
	for k, l := range r.frontends {
		if k.proto == clusterparts.UDP && l.adopted == nil && !l.foreign {
			p.cleanup.scheduleAddr(k.addr)
		}
	}
}

// cleanUpUDP deletes stale UDP flows before the change returns, so that a client's next packet reaches an endpoint.
func (p *nftablesPlane) cleanUpUDP(ctx context.Context, old, new []*frontendLayout) {
	for i := range new {
		o, n := old[i], new[i]
		switch {
		case n == nil:
			if o.proto == clusterparts.UDP {
				p.cleanup.scheduleAddr(o.addr)
			}
		case n.proto != clusterparts.UDP:
		case n.foreign && (o == nil || len(o.slots) == 0): // the flows are the other proxy's
		case o == nil, len(o.slots) == 0 || len(n.slots) == 0, !isSortedSubset(o.serving, n.serving):
			p.cleanup.scheduleAddr(n.addr)
		}
	}

	// The rules have changed already, so finish even if ctx is cancelled.
	n, err := p.cleanup.deleteStaleFlows(context.WithoutCancel(ctx), p.owner.Conntrack,
		func(a netip.AddrPort) []netip.AddrPort {
			if l := p.rules.frontends[frontendKey{proto: clusterparts.UDP, addr: a}]; l != nil {
				return l.serving
			}
			return nil
		})

	p.flowsDeleted.Add(n)
	if err != nil { // retried with the next change
		p.owner.Log.Warn("proxy: cannot delete stale UDP flows", "error", err)
	}
}

func isSortedSubset(a, b []netip.AddrPort) bool {
	return !slices.ContainsFunc(a, func(x netip.AddrPort) bool { return !hasSorted(b, x) })
}
