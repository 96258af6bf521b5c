package zones

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// revokeIfPending moves or ends the flows that the current firewall forwards elsewhere or forbids, if the table has
// changed since the last call. The caller holds the owner's lock.
func (e *Enforcer) revokeIfPending(ctx context.Context) error {
	if err := e.moveForwardedFlows(ctx); err != nil {
		return fmt.Errorf("netpolicy/zones: moving forwarded flows: %w", err)
	}

	if !e.revokePending || !e.cut {
		return nil
	}

	marked, err := e.markForbiddenFlows(ctx)
	e.mu.Lock()
	e.stats.Cut += marked
	e.mu.Unlock()

	if err != nil {
		return fmt.Errorf("netpolicy/zones: cutting flows: %w", err)
	}

	e.revokePending = false
	return nil
}

func (e *Enforcer) markForbiddenFlows(ctx context.Context) (marked uint64, err error) {
	flows, err := e.owner.Conntrack.AllFlows(ctx)
	if err != nil {
		return 0, err
	}

	to, err := cachedRouteLookup(e.routes)
	if err != nil {
		return 0, err
	}

	fw := e.fw.withPodIndex(e.pods)
	return e.owner.Conntrack.MarkRevoked(ctx, flows, nft.MarkZonesRevoked, func(f conntrack.Flow) bool {
		return fw.forbidsFlow(f, to)
	})
}

// forbidsFlow reports whether the rules forbid an established flow. Like its first packet, it is evaluated with the
// translated destination address (the source of replies) and the original port. Conntrack does not record interfaces,
// so the current routes to both ends supply them.
func (fw *Firewall) forbidsFlow(f conntrack.Flow, to func(netip.Addr) route) bool {
	src, dst := f.Orig.Src.Addr(), f.Reply.Src.Addr()
	there, back := to(dst), to(src)

	from, into := 0, 0
	if back.kind != addrLocal {
		from = fw.zoneOfEnd(src, back.via)
	}
	if there.kind == addrRemote || there.kind == addrGroup && from == 0 {
		into = fw.zoneOfEnd(dst, there.via)
	}
	if !there.known || !back.known || from == 0 && into == 0 {
		return false
	}

	if from == none || into == none {
		return true
	}

	port := uint32(f.Orig.Dst.Port()) | uint32(f.Orig.ICMP.Type)<<8 | uint32(f.Orig.ICMP.Code)
	rule := fw.firstMatchingRule(fw.pairs[from][into], uint32(f.Orig.Proto)<<16|port)
	return rule == none || fw.def.Rules[rule].Action != Accept
}
