package netpolicy

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/netpolicy/internal/links"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// advanceLocalPods updates e.local for p, and returns the changes of its elements. The caller holds the table's lock.
func (e *Enforcer) advanceLocalPods(ctx context.Context, p *Policies) ([]nft.ElementDelta, error) {
	t := rules.Target(e.target)
	if t.InsidePods() { // the link and the flows end with the namespace, so only its routes matter
		if e.local == nil {
			e.local = &localPods{links: newPodLinks(false), owners: newAddressOwners()}
		}
		if e.linkWatcher.Changed() {
			e.readLinks()
		}
		return e.local.links.update(&t), nil
	}

	if e.local == nil {
		owners, err := e.readOwners(ctx, p)
		if err != nil {
			return nil, fmt.Errorf("reading the owners of addresses: %w", err)
		}
		e.local = &localPods{seen: &Policies{}, links: newPodLinks(len(t.PodLinks) > 0), owners: owners}
	}

	l := e.local
	if !slices.Equal(l.links.prefixes, t.PodPrefixes) {
		l.links.prefixes = t.PodPrefixes
		l.links.recount()
	}

	gained := l.advanceTo(p, &t)
	if e.linkWatcher.Changed() || gained && l.links.topology.Volatile {
		e.readLinks()
	}

	if len(l.owners.last) >= l.owners.pruneAt+len(l.links.addrs) {
		if flows, err := e.owner.Conntrack.AllFlows(ctx); err == nil { // otherwise at the next commit
			l.owners.prune(flows, func(a netip.Addr) bool { return p.isGuardedAt(e.target, a) })
		}
	}

	return append(l.links.update(&t), l.owners.drainChanges()...), nil
}

// readOwners returns what an earlier process has left in the table. first are the first policies of this one.
func (e *Enforcer) readOwners(ctx context.Context, first *Policies) (*addressOwners, error) {
	table, err := e.owner.Conn.ReadLayout(ctx)
	if err != nil {
		return nil, err
	}

	owners := newAddressOwners()
	for _, f := range nft.IPFamilies {
		// stored: v0.5.0. Its table has no owners, but tells which addresses have lost their pods since.
		set := cmp.Or(table.Set(rules.SetOwners+f.Suffix), table.Set(rules.SetSelf+f.Suffix))
		if set == nil {
			continue
		}

		elements, err := e.owner.Conn.ReadElements(ctx, set)
		if err != nil {
			return nil, err
		}

		for _, x := range elements {
			a, ok := netip.AddrFromSlice([]byte(x.Key[:min(len(x.Key), int(f.AddrLen()))]))
			if ok && len(x.Data) == len(released) {
				owners.last[a] = x.Data
			} else if ok && !first.isGuardedAt(e.target, a) {
				owners.last[a] = released
			}
		}
	}

	return owners, nil
}

// deleteInheritedFlows deletes the flows of the addresses that have passed to another pod. The caller holds the table's
// lock, and the new pods' rules are in force.
func (e *Enforcer) deleteInheritedFlows(ctx context.Context) error {
	if e.local == nil || len(e.local.owners.inherited) == 0 {
		return nil
	}

	inherited := e.local.owners.inherited
	if e.cfg.DryRun {
		clear(inherited)
		return nil
	}

	flows, err := e.owner.Conntrack.AllFlows(ctx)
	for _, f := range flows {
		if err == nil && (inherited[f.Orig.Src.Addr()] || inherited[f.Reply.Src.Addr()]) {
			err = e.owner.Conntrack.Delete(ctx, f)
		}
	}
	if err != nil {
		return fmt.Errorf("netpolicy: deleting the flows of former pods: %w", err)
	}

	clear(inherited)
	return nil
}

// readLinks keeps the previous links after a failure, which is reported as a problem of the host: the policies must
// take effect regardless. The caller holds the table's lock.
func (e *Enforcer) readLinks() {
	l := e.local.links
	topology, err := e.linkWatcher.Read()
	if err == nil {
		l.topology = topology
	}

	l.readErr = err
	l.recount()
}

// watchLinks keeps the table in step with the namespace's links and routes, until Close.
func (e *Enforcer) watchLinks() (err error) {
	e.linkWatcher, err = links.Open(e.cfg.NetNS, e.owner.FilteredBridges)
	if err != nil {
		return err
	}
	e.owner.AddCloser(e.linkWatcher)

	ctx, end, err := e.owner.BeginCall(context.Background())
	if err != nil {
		return err
	}

	go func() {
		defer end()
		if e.owner.Revision.Wait(ctx, 0) == nil {
			e.followLinks(ctx)
		}
	}()

	return nil
}

func (e *Enforcer) followLinks(ctx context.Context) {
	for timeout := recheckAfterEvent; ; {
		waitCtx, cancel := context.WithTimeout(ctx, timeout)
		hasEvent := e.linkWatcher.Wait(waitCtx) == nil
		cancel()

		pause, inGrace, err := e.refreshLinks(ctx)
		timeout = e.owner.HostCheckInterval()
		if hasEvent || inGrace {
			timeout = recheckAfterEvent
		}

		if err != nil && ctx.Err() == nil {
			e.owner.Log.Error("netpolicy: updating the links of pods failed", "table", e.cfg.Table, "error", err)
			pause, timeout = time.Second, 0
		}

		if !retry.Sleep(ctx, pause) || ctx.Err() != nil {
			return
		}
	}
}

// refreshLinks returns how long to pause, so that constant changes take only a part of a core, and whether
// blankGrace is running, whose end has no event.
func (e *Enforcer) refreshLinks(ctx context.Context) (pause time.Duration, inGrace bool, _ error) {
	err := e.owner.Do(ctx, func(ctx context.Context) error {
		if e.elements == nil { // a commit is about to follow, or has failed
			pause = 100 * time.Millisecond
			return nil
		}
		if !e.linkWatcher.Changed() && e.local.links.isSettled() && !e.linksUnwritten {
			return nil
		}

		start := time.Now()
		e.readLinks()
		pause = 4 * time.Since(start)
		if e.local.links.readErr != nil {
			pause = time.Second
		}

		t := rules.Target(e.target)
		d := &nft.Delta{Table: e.cfg.Table, EpochMap: elementsOf(e).epochMap(), Elements: e.local.links.update(&t)}
		inGrace = e.local.links.inGrace
		if !d.Empty() || e.linksUnwritten {
			result, err := e.owner.Update(ctx, d, e.desiredPlan)
			e.linksUnwritten = err != nil
			if err != nil {
				return err
			}
			e.countCommit(result)
		}

		e.recordCoverage()
		return nil
	})

	return pause, inGrace, err
}
