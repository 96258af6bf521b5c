package netpolicy

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/netpolicy/internal/links"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// advanceLocalPods updates e.local for p, and returns the changes of its elements. The caller holds the table's lock.
func (e *Enforcer) advanceLocalPods(ctx context.Context, p *Policies) ([]nft.ElementDelta, error) {
	t := rules.Target(e.target)
	if e.local == nil {
		table, err := e.owner.Conn.ReadLayout(ctx)
		if err != nil {
			return nil, fmt.Errorf("reading the previous rules: %w", err)
		}

		owners := newAddressOwners()
		if !t.InsidePods() { // inside, the flows end with the namespace
			owners, err = e.readOwners(ctx, table, p)
		}
		if err != nil {
			return nil, fmt.Errorf("reading the owners of addresses: %w", err)
		}
		if err := e.readPast(ctx, table, p, owners); err != nil {
			return nil, fmt.Errorf("reading the past of addresses: %w", err)
		}
		e.local = &localPods{seen: &Policies{}, links: newPodLinks(e.linkWatcher), owners: owners}
	}

	l, changes := e.local, e.readLinks(e.local)
	if t.InsidePods() {
		return changes, nil
	}

	l.advanceTo(p, &t)
	return append(changes, l.owners.drainChanges()...), nil
}

// readOwners returns what an earlier process has left in the table. first are the first policies of this one.
func (e *Enforcer) readOwners(ctx context.Context, table *nft.Plan, first *Policies) (*addressOwners, error) {
	// stored: v0.5.0. Its table has no owners, but tells which addresses have lost their pods since.
	name := rules.SetOwners
	if table.Set(name+nft.IPv4.Suffix) == nil {
		name = rules.SetSelf
	}

	owners := newAddressOwners()
	return owners, e.readAddrs(ctx, table, name, func(a netip.Addr, x nft.Element) {
		if len(x.Data) == len(released) {
			owners.last[a] = x.Data
		} else if !snapshotOf(first).isGuardedAt(new(rules.Target(e.target)), a) {
			owners.last[a] = released
		}
	})
}

// readAddrs visits the elements of both families' sets of a name, whose keys begin with an address.
func (e *Enforcer) readAddrs(
	ctx context.Context, table *nft.Plan, name string, visit func(netip.Addr, nft.Element),
) error {
	for _, f := range nft.IPFamilies {
		set := table.Set(name + f.Suffix)
		if set == nil {
			continue
		}

		elements, err := e.owner.Conn.ReadElements(ctx, set)
		if err != nil {
			return err
		}

		for _, x := range elements {
			if a, ok := netip.AddrFromSlice([]byte(x.Key[:min(len(x.Key), int(f.AddrLen()))])); ok {
				visit(a, x)
			}
		}
	}

	return nil
}

// readLinks brings the links of l up to date, and returns the changes of their sets. The caller holds the table's lock.
func (e *Enforcer) readLinks(l *localPods) (changes []nft.ElementDelta) {
	t := rules.Target(e.target)
	if l.links.topology == nil || l.links.readErr != nil || e.linkWatcher.IsOutdated(l.links.topology) {
		l.links.readTopology(l.seen)
		if t.AllowDHCP {
			changes = l.links.updateSets(&t)
		}
	}

	if l.links.topology.HasBridge && !t.InsidePods() {
		sysctls, err := e.owner.BridgeSysctls()
		if err != nil {
			l.links.readErr = fmt.Errorf("reading the settings of bridges: %w", err)
		}
		l.links.isStale = l.links.isStale || sysctls != l.links.sysctls
		l.links.sysctls = sysctls
	}

	e.syncTagsTable(l.links, &t)
	return changes
}

// syncTagsTable keeps the table against nested VLAN tags while a named link is a bridge. The caller holds the table's
// lock.
func (e *Enforcer) syncTagsTable(l *podLinks, t *rules.Target) {
	isWanted := l.topology.HasBridge && !t.InsidePods() && !t.DryRun && l.hasNamedBridge(t)
	if !isWanted && l.readErr != nil { // the table of an earlier process may still be needed
		return
	}

	repaired, err := e.tagsTable.Sync(isWanted)
	if repaired {
		e.owner.Log.Warn("nftables table of bridges was changed by another program, and has been repaired",
			"by", "netpolicy", "table", e.cfg.Table)
		e.countCommit(nft.Result{Delta: &nft.Delta{}, Repaired: true})
	}
	if !isWanted { // a table that is left opens nothing, and the next call tries again
		err = nil
	}

	l.isStale = l.isStale || err != nil || l.tagsErr != nil
	l.tagsErr = err

	if isWanted && !e.repairsTags && e.cfg.VerifyEvery >= 0 {
		e.repairsTags = true
		e.repairTagsTable()
	}
}

// repairTagsTable starts to check the table each second, until Close. The owner's repair loop knows only its own table.
func (e *Enforcer) repairTagsTable() {
	ctx, end, err := e.owner.BeginCall(context.Background())
	if err != nil { // closed
		return
	}

	go func() {
		defer end()
		for retry.Sleep(ctx, time.Second) && e.owner.Lock(ctx) == nil {
			if e.elements != nil {
				e.syncTagsTable(e.local.links, new(rules.Target(e.target)))
				e.recordCoverage()
			}
			e.owner.Unlock()
		}
	}()
}

// watchLinks keeps the report and the table in step with the namespace's links and routes, until Close.
func (e *Enforcer) watchLinks() (err error) {
	t := rules.Target(e.target)
	e.linkWatcher, err = links.Open(e.cfg.NetNS, !t.InsidePods(), func(link *links.Link) bool {
		isSharedBridge := e.cfg.AllowUnlistedAddrs && link.Kind == links.Bridge
		return t.NamesLink(link.Name) || isSharedBridge || t.InsidePods() && t.AllowDHCP
	})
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
	for timeout := e.owner.HostCheckInterval(); ; {
		waitCtx, cancel := context.WithTimeout(ctx, timeout)
		_ = e.linkWatcher.Wait(waitCtx) // the timeout is for what causes no event, such as the sysctls
		cancel()

		pause, err := e.refreshLinks(ctx)
		timeout = e.owner.HostCheckInterval()
		if err != nil && ctx.Err() == nil {
			e.owner.Log.Error("netpolicy: updating the links of pods failed", "table", e.cfg.Table, "error", err)
			pause, timeout = time.Second, 0
		}

		if !retry.Sleep(ctx, pause) || ctx.Err() != nil {
			return
		}
	}
}

// refreshLinks returns how long to pause, so that constant changes take only a part of a core.
func (e *Enforcer) refreshLinks(ctx context.Context) (pause time.Duration, _ error) {
	err := e.owner.Do(ctx, func(ctx context.Context) error {
		if e.elements == nil { // a commit is about to follow, or has failed
			pause = 100 * time.Millisecond
			return nil
		}

		start := time.Now()
		d := &nft.Delta{Table: e.cfg.Table, EpochMap: elementsOf(e).epochMap(), Elements: e.readLinks(e.local)}
		pause = 4 * time.Since(start)
		if e.local.links.readErr != nil {
			pause = time.Second
		}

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

	return pause, err
}
