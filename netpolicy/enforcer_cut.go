package netpolicy

import (
	"context"
	"fmt"
	"maps"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// cutForbiddenFlows marks the conntrack entries that p forbids, and unmarks those that it allows again. The table
// resets or drops packets of marked flows.
func (e *Enforcer) cutForbiddenFlows(ctx context.Context, p *Policies) error {
	flows, err := e.owner.Conntrack.AllFlows(ctx)
	if err != nil {
		return fmt.Errorf("netpolicy: cutting flows: %w", err)
	}

	p = e.withExpiredNames(p, flows)
	revoked := func(f conntrack.Flow) bool { return p.forbidsFlow(e.target, f) }
	var marked uint64
	if e.cfg.DryRun { // a mark would outlive the dry run
		would := map[conntrack.Tuple]bool{}
		for _, f := range flows {
			if revoked(f) {
				would[f.Orig] = true
				if !e.dryRunCuts[f.Orig] {
					marked++
				}
			}
		}

		e.dryRunCuts = would
	} else {
		marked, err = e.owner.Conntrack.MarkRevoked(ctx, flows, nft.MarkPolicyRevoked, revoked)
		if err != nil {
			return fmt.Errorf("netpolicy: cutting flows: %w", err)
		}
	}

	e.mu.Lock()
	e.stats.Cut += marked
	e.mu.Unlock()

	return nil
}

// withExpiredNames returns p plus the expired domain names whose addresses still have flows, so that expiry never cuts
// a flow.
func (e *Enforcer) withExpiredNames(p *Policies, flows []conntrack.Flow) *Policies {
	used := map[netip.Addr]bool{}
	for _, f := range flows {
		used[canonicalAddr(f.Reply.Src.Addr())] = true
	}

	e.mu.Lock()
	first := e.applied == nil
	maps.DeleteFunc(e.expiredNames, func(x domainAddr, _ bool) bool { return !used[x.addr] })
	expired := maps.Clone(e.expiredNames)
	e.mu.Unlock()

	if domains := snapshotOf(p).domainPatterns(); first && len(domains) > 0 {
		// The names that an earlier process resolved are lost, so its flows may have used any name that a rule
		// mentions.
		for _, f := range flows {
			for i := 0; i < len(domains) && p.forbidsFlow(e.target, f); i++ {
				expired[domainAddr{domains[i], canonicalAddr(f.Reply.Src.Addr())}] = true
			}
		}
		e.mu.Lock()
		maps.Copy(e.expiredNames, expired)
		e.mu.Unlock()
	}

	return p.withOverlay(nil, expired)
}

// forbidsFlow reports whether the policies of a guarded end forbid f. Like the first packet, it is evaluated by its
// original source and its destination after DNAT, which is the source of the replies.
func (p *Policies) forbidsFlow(t Target, f conntrack.Flow) bool {
	flow := Flow{Src: f.Orig.Src, Dst: f.Reply.Src, Proto: protocolOfNumber(f.Orig.Proto), Service: true}
	d := p.Allowed(flow)
	return !d.Egress.Allows() && p.isGuardedAt(t, flow.Src.Addr()) ||
		!d.Ingress.Allows() && p.isGuardedAt(t, flow.Dst.Addr())
}

// isGuardedAt reports whether t enforces the policies of the pod at a.
func (p *Policies) isGuardedAt(t Target, a netip.Addr) bool {
	pod, ok := snapshotOf(p).podByAddress(canonicalAddr(a))
	at := rules.Target(t)
	return ok && at.Guards(&pod)
}
