package netpolicy

import (
	"context"
	"fmt"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// enforceUpTo is commitUpTo, and also brings the established flows in line.
func (e *Enforcer) enforceUpTo(ctx context.Context, seq uint64) error {
	if err := e.commitUpTo(ctx, seq); err != nil {
		return err
	}

	err := e.judgeFlows(ctx, false)
	if err != nil {
		e.mu.Lock()
		e.stats.Failures++
		e.mu.Unlock()
	}
	return err
}

// commitUpTo writes the current desired state to the kernel, unless another caller has already committed seq.
// Concurrent callers thus share one transaction.
func (e *Enforcer) commitUpTo(ctx context.Context, seq uint64) error {
	if e.isApplied(seq) { // avoid waiting for the table's lock
		return nil
	}

	if err := e.owner.Lock(ctx); err != nil {
		return err
	}
	defer e.owner.Unlock()

	if e.isApplied(seq) {
		return nil
	}

	e.mu.Lock()
	now := e.desiredSeq
	if e.policies == nil { // Forget was called before the first policies
		e.mu.Unlock()
		return nil
	}

	inputsChanged := e.inputsChanged
	base, pods := e.policies, e.pinnedPods()
	e.inputsChanged = false
	e.mu.Unlock()

	p := e.overlayPinsAndNames(base, pods, inputsChanged)
	err := e.writeToKernel(ctx, p)
	if err == nil { // before appliedSeq lets other callers return, with the errors of the links
		e.recordCoverage()
	}

	e.mu.Lock()
	if err != nil {
		e.inputsChanged, e.base = true, nil
		e.stats.Failures++
		e.mu.Unlock()
		return err
	}

	if e.applied == nil {
		close(e.firstCommit)
	}

	e.queueFlowWork(e.unapplied)
	e.unapplied = flowWork{}

	e.applied, e.base = p, base
	if len(pods) > 0 {
		e.base = nil
	}

	e.appliedSeq = max(e.appliedSeq, now)
	e.stats.Policies, e.stats.Elements = p.Len(), elementsOf(e).total
	if inputsChanged { // otherwise Follow may have recorded a later revision
		e.stats.Revision = p.rev
	}
	e.mu.Unlock()

	return nil
}

// isApplied reports whether the change with this sequence number is in force.
func (e *Enforcer) isApplied(count uint64) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.appliedSeq >= count
}

// overlayPinsAndNames returns base plus pods and the cached domain names. If possible it updates the last overlay, so
// that the cost is proportional to the change.
func (e *Enforcer) overlayPinsAndNames(base *Policies, pods []clusterparts.Pod, inputsChanged bool) *Policies {
	e.mu.Lock()
	overlay, from := e.applied, e.base
	e.mu.Unlock()

	if inputsChanged && from != nil && len(pods) == 0 {
		if state, ok := snapshotOf(overlay).rebaseDomains(*snapshotOf(from), *snapshotOf(base)); ok {
			overlay, inputsChanged = &Policies{state: &state, rev: base.rev, synced: base.synced}, false
		}
	}

	e.mu.Lock()
	named := map[domainAddr]bool{}
	if inputsChanged {
		overlay = base
		for x := range e.names.entries {
			named[x] = true
		}
	} else {
		pods = nil // the overlay already has them
		for _, x := range e.changedNames {
			named[x] = e.names.isCached(x) || snapshotOf(base).hasDomainAddr(x.domain, x.addr)
		}
	}

	e.changedNames = nil
	e.mu.Unlock()
	return overlay.withOverlay(pods, named)
}

// writeToKernel makes the table enforce p. The caller holds the table's lock.
func (e *Enforcer) writeToKernel(ctx context.Context, p *Policies) error {
	localChanges, err := e.advanceLocalPods(ctx, p)
	if err != nil {
		return fmt.Errorf("netpolicy: applying: %w", err)
	}

	var d *nft.Delta
	want := e.desiredPlan
	if e.elements == nil || e.owner.NeedsSync() {
		var plan *nft.Plan
		plan, e.elements = snapshotOf(p).compileUnsorted(rules.Target(e.target), e.sourceCheck)
		e.noteChange(p)
		e.past.drainChanges()
		e.past.fillSets(plan)
		e.local.fillSets(plan)
		want = sync.OnceValue(func() *nft.Plan { return sortPlan(plan) })
		if missing, _ := e.owner.Conn.TableMissing(ctx); missing && !e.owner.NeedsSync() {
			if elementsOf(e).coverage.pods > 0 {
				e.owner.AdoptConnections(ctx)
			}

			// Only a comparison needs the order.
			d = nft.Diff(nil, plan)
		}
	} else {
		d = &nft.Delta{Table: e.cfg.Table, EpochMap: elementsOf(e).epochMap()}
		d.Elements, d.Steps = elementsOf(e).advanceInSteps(*snapshotOf(p))
		e.noteChange(p)
		localChanges = append(localChanges, e.past.drainChanges()...)
		d.Elements = append(d.Elements, localChanges...)
		if d.Steps != nil {
			d.Steps[switchingStep] = append(d.Steps[switchingStep], localChanges...)
		}
	}

	result, err := e.owner.Update(ctx, d, want)
	if err != nil {
		return fmt.Errorf("netpolicy: applying: %w", err)
	}

	e.countCommit(result)
	return nil
}

// countCommit adds a successful write to the statistics.
func (e *Enforcer) countCommit(result nft.Result) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if result.Repaired {
		e.stats.Repairs++
	}

	d := result.Delta
	if d.Empty() {
		return
	}

	e.stats.Commits++
	for i := range d.Elements {
		e.stats.Changed += uint64(len(d.Elements[i].Add) + len(d.Elements[i].Del))
	}
}
