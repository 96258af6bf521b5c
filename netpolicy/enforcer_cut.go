package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

const (
	// cutDelay is how long Follow puts off a cut for a Sync. A program need not call Sync after each change.
	cutDelay = time.Second
	// pruneDelay is how long facts and cuts are kept before it is checked that a flow needs them.
	pruneDelay = time.Minute
)

// cutState is what an Enforcer knows about established flows.
type cutState struct {
	// lock is full while flows are judged. It is apart from the table's lock, so that no commit waits for a listing,
	// and it is taken first.
	lock  chan struct{}
	flows map[conntrack.Tuple]*cutFlow // the flows that are cut, or would be; some may have ended

	formerPods map[netip.Addr]bool // addresses that only an earlier process has guarded; set by readPast
	routes     *rtnetlink.Conn     // nil unless flows are cut on a node

	wake             chan struct{}
	pruneTimer       *time.Timer
	isPruneScheduled atomic.Bool
}

type cutFlow struct {
	conntrack.Flow
	isForeign  bool                // another process or table has cut it, so no guess revives it
	wasGuarded [numDirections]bool // by end, at any time since it was cut
}

func (c *cutState) wakeUp() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *cutState) pruneLater() {
	if !c.isPruneScheduled.Swap(true) {
		c.pruneTimer.Reset(pruneDelay)
	}
}

// startJudging starts to do the work that no caller waits for, until Close.
func (e *Enforcer) startJudging() (err error) {
	c := &e.cuts
	c.lock, c.wake = make(chan struct{}, 1), make(chan struct{}, 1)
	c.flows, c.pruneTimer = map[conntrack.Tuple]*cutFlow{}, time.NewTimer(math.MaxInt64)

	if !e.cfg.KeepEstablished && len(e.cfg.Pods) == 0 {
		c.routes, err = rtnetlink.Dial(e.cfg.NetNS)
		if err != nil {
			return err
		}
		e.owner.AddCloser(c.routes)
	}

	ctx, end, err := e.owner.BeginCall(context.Background())
	if err != nil {
		return err
	}

	go func() {
		defer end()
		defer c.pruneTimer.Stop()
		e.judgeInBackground(ctx)
	}()
	return nil
}

func (e *Enforcer) judgeInBackground(ctx context.Context) {
	for {
		var isPruneDue bool
		select {
		case <-ctx.Done():
			return
		case <-e.cuts.wake:
			isPruneDue = e.past.needsPrune()
		case <-e.cuts.pruneTimer.C:
			isPruneDue = e.cuts.isPruneScheduled.Swap(false)
		}

		e.mu.Lock()
		e.flowWork.needsPrune = e.flowWork.needsPrune || isPruneDue
		e.mu.Unlock()

		start := time.Now()
		err := e.judgeFlows(ctx, true)
		if err == nil && e.past.hasUnwritten() {
			err = e.writePast(ctx)
		}

		// Constant changes take only a part of a core.
		pause := min(max(10*time.Since(start), 50*time.Millisecond), time.Second)
		if err != nil && ctx.Err() == nil {
			e.owner.Log.Error("netpolicy: judging established flows failed", "table", e.cfg.Table, "error", err)
			pause = time.Second
		}
		retry.Sleep(ctx, pause)
	}
}

// queueFlowWork also wakes the background, since the caller that has caused w may not wait. The caller holds e.mu.
func (e *Enforcer) queueFlowWork(w flowWork) {
	e.flowWork.merge(w)
	if w.needsListing() || w.needsPrune || e.past.needsPrune() {
		e.cuts.wakeUp()
	}
}

// completePolicies declares that no change is missing from the policies, and makes the cut that was put off, if any.
func (e *Enforcer) completePolicies(ctx context.Context) error {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	e.mu.Lock()
	e.isPartial = false
	e.mu.Unlock()

	return e.judgeFlows(ctx, false)
}

// judgeFlows brings the established flows in line with the last commit. Except in the background, it lists no flows
// just because a pod has come, since that happens all the time in a large cluster.
func (e *Enforcer) judgeFlows(ctx context.Context, isBackground bool) error {
	select {
	case e.cuts.lock <- struct{}{}:
		defer func() { <-e.cuts.lock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	e.mu.Lock()
	p, pending := e.applied, &e.flowWork
	isWhole := !e.isPartial && e.appliedSeq >= e.wholeSeq
	j := e.newJudgeLocked() // now, since the next commit may be half of a revision
	w := flowWork{inherited: pending.inherited}
	if isBackground { // pruning lists all flows, and no caller needs it
		w.needsPrune, pending.needsPrune = pending.needsPrune, false
	}
	if isWhole && (isBackground || pending.isUrgent || len(w.inherited) > 0) {
		w.all, w.ends, w.isUrgent = pending.all, pending.ends, pending.isUrgent
		pending.all, pending.ends, pending.isUrgent = false, nil, false
	}
	pending.inherited = nil
	if isWhole && pending.needsListing() {
		e.cuts.wakeUp()
	}
	e.mu.Unlock()

	if p == nil {
		return nil
	}

	var err error
	if w.needsListing() {
		err = e.cutForbiddenFlows(ctx, j, &w)
	}
	if err == nil { // only now, so that no inherited flow is revived
		err = e.reviveChangedFlows(ctx)
	}
	if err == nil && w.needsPrune {
		err = e.prunePast(ctx, p)
	}

	if err != nil {
		e.mu.Lock()
		e.flowWork.merge(w)
		e.mu.Unlock()

		e.cuts.wakeUp()
		return fmt.Errorf("netpolicy: judging established flows: %w", err)
	}

	e.owner.Revision.Set(p.rev)
	return nil
}

// newJudge returns a judge for the last commit.
func (e *Enforcer) newJudge() *flowJudge {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.newJudgeLocked()
}

func (e *Enforcer) newJudgeLocked() *flowJudge {
	return &flowJudge{policies: e.applied, target: rules.Target(e.target), past: &e.past}
}

// cutForbiddenFlows lists the flows of w, deletes the inherited ones, and judges the others. The caller holds
// e.cuts.lock.
func (e *Enforcer) cutForbiddenFlows(ctx context.Context, j *flowJudge, w *flowWork) error {
	var inherited []conntrack.Flow
	suspects := map[conntrack.Tuple]conntrack.Flow{}
	err := e.visitFlows(ctx, w, func(f conntrack.Flow) {
		switch {
		case hasEndIn(w.inherited, &f):
			inherited = append(inherited, f)
		case w.covers(&f) && (e.isCut(&f) || j.forbids(&f, true)):
			suspects[f.Orig] = f
		}
	})
	if err != nil {
		return err
	}

	for _, f := range inherited {
		if err := e.owner.Conntrack.Delete(ctx, f); err != nil {
			return fmt.Errorf("deleting the flows of former pods: %w", err)
		}
	}

	maps.DeleteFunc(e.cuts.flows, func(t conntrack.Tuple, c *cutFlow) bool {
		f, isListed := suspects[t]
		return hasEndIn(w.inherited, &c.Flow) || w.covers(&c.Flow) && !(isListed && f.ID == c.ID)
	})

	isUnjudged := w.all && slices.Contains(e.past.factsOf(unjudgedAddr), factUnjudged)
	if err := e.judgeSuspects(ctx, suspects, isUnjudged); err != nil || !isUnjudged {
		return err
	}

	e.past.removeEverywhere(func(_ netip.Addr, f fact) bool { return f.isUnjudged() })
	return e.writePast(ctx)
}

// isCut reports whether a listed flow is cut. A dry run sets no mark, since that would outlive it.
func (e *Enforcer) isCut(f *conntrack.Flow) bool {
	if e.cfg.DryRun {
		c := e.cuts.flows[f.Orig]
		return c != nil && c.ID == f.ID
	}
	return f.Mark&nft.MarkPolicyRevoked != 0
}

// judgeSuspects cuts or revives listed flows. It takes the latest policies, since a flow may be newer than those from
// before the listing.
func (e *Enforcer) judgeSuspects(ctx context.Context, flows map[conntrack.Tuple]conntrack.Flow, mayGuess bool) error {
	j := e.newJudge()
	var forbidden, allowed []*cutFlow
	for _, f := range flows {
		isCut, c := e.isCut(&f), e.cuts.flows[f.Orig]
		if c == nil || !isCut {
			c = &cutFlow{Flow: f, isForeign: isCut}
			for d, a := range endsOf(&f) {
				c.wasGuarded[d] = isCut && e.cuts.formerPods[a]
			}
		}
		if mayGuess && !isCut {
			j.guessPast(&f)
		}

		switch isForbidden := c.isForbiddenBy(j); {
		case isCut && !isForbidden:
			allowed = append(allowed, c)
			fallthrough
		case isCut:
			e.cuts.flows[f.Orig] = c
		case isForbidden:
			forbidden = append(forbidden, c)
		}
	}

	return errors.Join(e.cutFlows(ctx, forbidden), e.reviveFlows(ctx, j, allowed))
}

func (c *cutFlow) isForbiddenBy(j *flowJudge) bool {
	for d, isGuarded := range j.guardedEnds(&c.Flow) {
		c.wasGuarded[d] = c.wasGuarded[d] || isGuarded
	}
	return j.forbids(&c.Flow, !c.isForeign)
}

// cutFlows marks flows, so that the table drops their packets.
func (e *Enforcer) cutFlows(ctx context.Context, flows []*cutFlow) error {
	var count uint64
	defer func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.stats.Cut += count
	}()

	var holdErr error // it is no reason to let a forbidden flow pass
	isOfNode := map[netip.Addr]bool{}
	for some := range slices.Chunk(flows, 1000) { // that many fit one transaction
		if !e.cfg.DryRun && holdErr == nil {
			holdErr = e.holdResets(ctx, some)
		}

		for _, c := range some {
			e.cuts.flows[c.Orig] = c
			if !e.cfg.DryRun {
				const bit = nft.MarkPolicyRevoked
				if err := e.owner.Conntrack.SetMark(ctx, c.Orig, bit, bit); err != nil {
					return err
				}
			}

			if !c.IsClosed && !e.isOfNode(c.Orig.Src.Addr(), isOfNode) { // the rules spare the node's own flows
				count++
			}
		}
		e.cuts.pruneLater()
	}

	return holdErr
}

func (e *Enforcer) isOfNode(a netip.Addr, known map[netip.Addr]bool) bool {
	if _, ok := known[a]; !ok && e.cuts.routes != nil {
		route, err := e.cuts.routes.LookUpRoute(a)
		known[a] = err == nil && route.Type == rtnetlink.Local
	}
	return known[a]
}

// holdResets keeps the table from resetting these flows for rules.HoldTime.
func (e *Enforcer) holdResets(ctx context.Context, flows []*cutFlow) error {
	var ids []nft.Element
	for _, c := range flows {
		if c.Orig.Proto == conntrack.TCP {
			ids = append(ids, nft.Element{Key: string(nft.Bytes(nil).BigEndian(c.ID))})
		}
	}
	if len(ids) == 0 {
		return nil
	}

	return e.owner.Do(ctx, func(ctx context.Context) error {
		replace := func(old []nft.Element) error {
			change := nft.ElementDelta{Set: new(rules.HeldSet()), Del: old, Add: ids}
			return e.owner.Conn.Apply(ctx, &nft.Delta{Table: e.cfg.Table, Elements: []nft.ElementDelta{change}},
				e.desiredPlan)
		}

		// An element from an earlier cut keeps its expiry unless it is deleted, and deleting a missing one fails.
		err := replace(nil)
		if err == nil && replace(ids) != nil { // one has expired in between
			err = replace(nil)
		}
		if err != nil {
			return fmt.Errorf("putting off resets: %w", err)
		}
		return nil
	})
}

// reviveWithoutWaiting is reviveChangedFlows, which it leaves to the background while flows are being listed.
func (e *Enforcer) reviveWithoutWaiting(ctx context.Context) {
	select {
	case e.cuts.lock <- struct{}{}:
		err := e.reviveChangedFlows(ctx)
		<-e.cuts.lock
		if err == nil {
			return
		}
	default:
	}
	e.cuts.wakeUp()
}

// reviveChangedFlows judges the cut flows of the addresses that have changed, without a listing. The caller holds
// e.cuts.lock.
func (e *Enforcer) reviveChangedFlows(ctx context.Context) error {
	e.mu.Lock()
	changed, inherited, j := e.flowWork.changed, maps.Clone(e.flowWork.inherited), e.newJudgeLocked()
	e.flowWork.changed = nil
	e.mu.Unlock()

	if len(changed) == 0 || len(e.cuts.flows) == 0 {
		return nil
	}

	var allowed []*cutFlow
	for _, c := range e.cuts.flows {
		if hasEndIn(changed, &c.Flow) && !hasEndIn(inherited, &c.Flow) && !c.isForbiddenBy(j) {
			allowed = append(allowed, c)
		}
	}

	err := e.reviveFlows(ctx, j, allowed)
	if err != nil {
		e.mu.Lock()
		e.flowWork.merge(flowWork{changed: changed})
		e.mu.Unlock()
	}
	return err
}

// reviveFlows clears the marks of cut flows that j does not forbid.
//
// That takes more than j's silence: a pod may have gone with the policies that forbade its flow, and the mark may be
// that of another table. Then a TCP flow stays cut. Any other is deleted, so that all rules judge its next packet.
func (e *Enforcer) reviveFlows(ctx context.Context, j *flowJudge, flows []*cutFlow) error {
	if len(flows) == 0 {
		return nil
	}

	isMarkShared, err := e.owner.Conn.OtherTableHasChain(ctx, rules.ChainOfCuts)
	if err != nil {
		return fmt.Errorf("looking for other tables: %w", err)
	}

	for _, c := range flows {
		isGuarded := j.guardedEnds(&c.Flow)
		switch {
		case e.cfg.DryRun:
		case !isMarkShared && isGuarded == c.wasGuarded && slices.Contains(isGuarded[:], true):
			err = e.owner.Conntrack.SetMark(ctx, c.Orig, 0, nft.MarkPolicyRevoked)
		case c.Orig.Proto == conntrack.TCP:
			continue
		default:
			err = e.owner.Conntrack.Delete(ctx, c.Flow)
		}
		if err != nil {
			return err
		}
		delete(e.cuts.flows, c.Orig)
	}

	return nil
}
