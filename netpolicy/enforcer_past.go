package netpolicy

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// readPast takes the facts from the table of an earlier process, which may be nil, and adds what has happened since.
// first are the first policies of this process.
func (e *Enforcer) readPast(ctx context.Context, table *nft.Plan, first *Policies, owners *addressOwners) error {
	s, t := snapshotOf(first), rules.Target(e.target)
	e.cuts.formerPods = map[netip.Addr]bool{}
	for a := range owners.last {
		if !s.isGuardedAt(&t, a) {
			e.cuts.formerPods[a] = true
		}
	}

	facts := map[netip.Addr][]fact{}
	err := e.readAddrs(ctx, table, rules.SetPast, func(a netip.Addr, x nft.Element) {
		if rest := x.Key[a.BitLen()/8:]; len(rest) == 8 {
			facts[a] = append(facts[a], fact(binary.BigEndian.Uint64([]byte(rest))))
		}
	})
	if err != nil {
		return err
	}

	e.past.load(facts)
	e.past.removeEverywhere(func(a netip.Addr, f fact) bool { return f.isOfOwner() && s.isKnown(a) })
	for a, names := range s.domainsByAddr.All() {
		for _, name := range names {
			addPastName(&e.past, domainAddr{name, netip.Addr(a)}, 0, s)
		}
	}

	if table.Set(rules.SetGroups) != nil {
		return readDepartures(ctx, e, table, s)
	}

	// Removing this fact takes a transaction, so it is set only if there is something to guess.
	wasEnforcing := rules.EndsRevokedFlows(table)
	if wasEnforcing || len(s.groupsByNameFact()) > 0 {
		e.past.update(unjudgedAddr, nil, factUnjudged)
	}
	if !wasEnforcing {
		return nil
	}

	// compat: v0.8.0. Its table has no facts, but tells which pods had policies.
	for d := range numDirections {
		for tier := range numTiers {
			err := e.readAddrs(ctx, table, rules.ClassSet(d, tier), func(a netip.Addr, _ nft.Element) {
				e.past.update(a, nil, factUnjudged+fact(d))
			})
			if err != nil {
				return err
			}
		}
	}

	return nil
}

// readDepartures records the pods and nodes that the table has, and s has not.
func readDepartures(ctx context.Context, e *Enforcer, table *nft.Plan, s *snapshot) error {
	if e.owner.HasNoFlows() {
		return nil
	}

	identities := map[netip.Addr]string{}
	err := e.readAddrs(ctx, table, rules.SetIdentity, func(a netip.Addr, x nft.Element) {
		if len(x.Data) >= 4 && !s.isKnown(a) {
			identities[a] = x.Data[len(x.Data)-4:]
		}
	})
	if err != nil || len(identities) == 0 {
		return err
	}

	elements, err := e.owner.Conn.ReadElements(ctx, table.Set(rules.SetGroups))
	if err != nil {
		return err
	}

	groups := decodeGroups(elements, s)
	for a, ident := range identities {
		recordDeparture(e, a, groups[ident], s)
	}
	return nil
}

// recordDeparture records the groups and ports of the pod or node that has left a.
func recordDeparture(e *Enforcer, a netip.Addr, groups []contentID, s *snapshot) {
	var facts []fact
	for _, n := range groups {
		// Blocks follow from the address, and names have their own facts.
		if g, ok := s.groups.Get(n); !ok || g.v.block == nil && g.v.domain == "" {
			facts = append(facts, fact(n))
		}
	}

	if len(facts) > 0 {
		e.past.update(a, nil, facts...)
		e.cuts.pruneLater()
	}
}

// writePast writes the facts and owners that no commit has taken along. A packet reads at most one of their elements
// for each direction, so the epoch stays.
func (e *Enforcer) writePast(ctx context.Context) error { return e.owner.Do(ctx, e.writePastLocked) }

// writePastLocked is writePast for a caller that holds the table's lock.
func (e *Enforcer) writePastLocked(ctx context.Context) error {
	if e.elements == nil || e.owner.NeedsSync() { // the next commit writes everything
		return nil
	}

	// Close must not cancel this, since it takes drained facts for written.
	changes := slices.Concat(e.past.drainChanges(), e.local.owners.drainChanges())
	d := &nft.Delta{Table: e.cfg.Table, Elements: changes}
	result, err := e.owner.Update(context.WithoutCancel(ctx), d, e.desiredPlan)
	if err != nil {
		return fmt.Errorf("writing the past of addresses: %w", err)
	}

	if result.Repaired {
		e.countCommit(result)
	}
	return nil
}

// prunePast forgets the facts, owners and cuts that no flow needs. The caller holds e.cuts.lock, and p is in force.
func (e *Enforcer) prunePast(ctx context.Context, p *Policies) error {
	e.past.beginPrune()
	hasFlow, stillCut := map[netip.Addr]bool{}, map[conntrack.Tuple]bool{}
	err := e.visitFlows(ctx, nil, func(f conntrack.Flow) {
		for _, a := range endsOf(&f) {
			hasFlow[a] = true
		}
		if e.cuts.flows[f.Orig] != nil {
			stillCut[f.Orig] = true
		}
	})
	if err != nil {
		return err
	}

	maps.DeleteFunc(e.cuts.flows, func(t conntrack.Tuple, _ *cutFlow) bool { return !stillCut[t] })

	// A name that has not expired may yet get a flow, and this process may not live to see it expire.
	isCached := map[netip.Addr]bool{}
	e.mu.Lock()
	for x := range e.names.entries {
		isCached[x.addr] = true
	}
	e.mu.Unlock()

	// Verify would take a pruned owner for drift if it got the lock before the write.
	return e.owner.Do(ctx, func(ctx context.Context) error {
		before, now, t := snapshotOf(p), snapshotOf(e.noted), rules.Target(e.target)
		e.past.prune(func(a netip.Addr) bool { return hasFlow[a] || isCached[a] || now.domainsByAddr.Has(ipKey(a)) })
		e.local.owners.prune(hasFlow, func(a netip.Addr) bool {
			return before.isGuardedAt(&t, a) || now.isGuardedAt(&t, a)
		})
		return e.writePastLocked(ctx)
	})
}
