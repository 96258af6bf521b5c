package loop

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/scheduler"
)

// assumption is a placement that is committed to the State but not yet reported by the Pods watch. The loop's mu guards
// the fields that change.
type assumption struct {
	node    string
	planned scheduler.Pod            // the value that the placement was made for
	volumes []scheduler.VolumeChoice // to provide first

	fitsAt     uint64    // the loop's disturbances when the pod was last known to fit
	hasChanged bool      // the watch has reported another value; the room may have been given away meanwhile
	deadline   time.Time // zero until Bind has returned
}

// planBatch plans a batch from the queue and commits it to the State. more means that further pods may be ready. The
// caller holds mu.
func (l *loop) planBatch(now time.Time) (binds [][]Binding, more bool, err error) {
	batch := l.takeBatch(now)
	if len(batch) == 0 {
		return nil, false, nil
	}

	plan := l.state.Plan(batch, l.planOptions(now))
	dropped, err := l.state.Commit(plan)
	if err != nil { // not expected: the plan comes from this State
		dropped = nil
		for _, b := range plan.Bind {
			dropped = append(dropped, scheduler.Dropped{Placement: b, Err: err})
		}
	}
	defer func() { l.queue.Event(l.state.Changed()) }() // the new bindings may satisfy the affinity of waiting pods

	for _, c := range plan.Volumes {
		l.unprovided[c.Claim] = c
	}

	l.recordVictims(&plan)

	binds = l.groupIntoCalls(l.assumePlacements(&plan, dropped, now))
	l.calls += len(binds)

	l.requeueUnplaced(batch, &plan, now)
	return binds, true, err
}

func (l *loop) planOptions(now time.Time) scheduler.PlanOptions {
	return scheduler.PlanOptions{
		Preempt: l.cfg.Preempt, EvictIncompleteGangs: l.cfg.EvictIncompleteGangs && l.cfg.canEvict(), Now: now,
	}
}

// releaseReservations ends the nominations that cannot be used, without waiting for their pods' backoff. No victim is
// evicted for those. The caller holds mu.
func (l *loop) releaseReservations(now time.Time) {
	plan := l.state.Plan([]scheduler.PodRef{}, l.planOptions(now))
	if len(plan.Release) == 0 {
		return
	}

	_, _ = l.state.Commit(plan) // the plan comes from this State, and binds nothing
	l.queue.Event(l.state.Changed())
	l.wakeScheduler()
}

// takeBatch takes as many ready pods from the queue as may be bound now, beside the calls that are under way.
func (l *loop) takeBatch(now time.Time) (batch []scheduler.PodRef) {
	unsettled := sync.OnceValue(l.listUnsettledGangs)
	for len(batch) < l.cfg.Batch-l.calls {
		ref, ok := l.queue.Next(now)
		if !ok {
			break
		}

		// The other members may yet fail, and leave this one bound alone.
		if gang := gangOf(l.seen[ref]); gang != "" && l.assumed[ref] == nil && unsettled()[gang] {
			l.queue.Retry(ref, now)
			continue
		}

		batch = append(batch, ref)
	}

	return batch
}

// listUnsettledGangs returns the gangs with a member whose binding by CommitBindings the watch has not confirmed. It
// never will if the member was made pending again at once, since a watch may skip a value.
func (l *loop) listUnsettledGangs() map[string]bool {
	gangs := maps.Clone(l.bindingGangs)
	if l.cfg.CommitBindings != nil {
		for _, a := range l.assumed {
			gangs[gangOf(a.planned)] = true
		}
	}
	return gangs
}

// assumePlacements returns a binding for each placement that was committed, and counts its pod as bound until the watch
// confirms that. The pods of dropped placements are retried.
func (l *loop) assumePlacements(plan *scheduler.Plan, dropped []scheduler.Dropped, now time.Time) (binds []Binding) {
	out := map[scheduler.PodRef]bool{}
	for _, d := range dropped {
		out[d.Pod] = true
	}

	for _, b := range plan.Bind {
		if out[b.Pod] {
			l.queue.Retry(b.Pod, now)
			continue
		}

		a := &assumption{node: b.Node, planned: l.seen[b.Pod], fitsAt: l.disturbances}
		for _, name := range a.planned.Claims {
			if c, owed := l.unprovided[b.Pod.Namespace+"/"+name]; owed {
				a.volumes = append(a.volumes, c)
			}
		}

		l.assumed[b.Pod] = a
		delete(l.unreported, b.Pod)
		binds = append(binds, Binding{Placement: b, loop: l, assumption: a})
	}

	return binds
}

// groupIntoCalls gives each binding a call of its own, except that CommitBindings gets a gang at once.
func (l *loop) groupIntoCalls(binds []Binding) (calls [][]Binding) {
	callOfGang := map[string]int{}
	for i, b := range binds {
		if gang := gangOf(b.assumption.planned); gang != "" && l.cfg.CommitBindings != nil {
			if call, exists := callOfGang[gang]; exists {
				calls[call] = append(calls[call], b)
				continue
			}
			callOfGang[gang], l.bindingGangs[gang] = len(calls), true
		}

		calls = append(calls, binds[i:i+1:i+1])
	}

	return calls
}

// gangOf returns the key of a pod's gang, or "".
func gangOf(p scheduler.Pod) string {
	if p.Gang == "" {
		return ""
	}
	return p.Namespace + "/" + p.Gang
}

// requeueUnplaced reports to the queue the outcome of each pod of the batch that the plan has not placed.
func (l *loop) requeueUnplaced(batch []scheduler.PodRef, plan *scheduler.Plan, now time.Time) {
	handled := map[scheduler.PodRef]bool{}
	for _, b := range plan.Bind {
		handled[b.Pod] = true
	}

	for ref, why := range plan.Unplaced {
		handled[ref] = true
		l.queue.Failed(ref, why, now)
		if l.cfg.Pending != nil {
			l.unreported[ref] = why
			chans.Signal(l.diagnosesReady)
		}
	}

	for _, ref := range batch {
		// A pod that was placed with its gang stays in flight, so that a failed call can retry it.
		if !handled[ref] && l.assumed[ref] == nil { // no longer pending
			l.queue.Delete(ref)
		}
	}
}

// bindPods makes one call of Bind or CommitBindings, and records the outcome.
func (l *loop) bindPods(ctx context.Context, binds []Binding) {
	err := l.storeBindings(ctx, binds)
	if errors.Is(err, ErrOutdated) && ctx.Err() == nil {
		if rest := l.releasePreemptedMembers(binds); len(rest) < len(binds) {
			l.bindPods(ctx, rest)
			return
		}
	}
	if ctx.Err() != nil {
		return
	}
	if err != nil && !errors.Is(err, ErrOutdated) {
		l.cfg.Logger.Warn("pod not bound", "pod", binds[0].Pod.String(), "node", binds[0].Node, "error", err)
	}

	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	delete(l.bindingGangs, gangOf(binds[0].assumption.planned))
	for _, b := range binds {
		switch {
		case l.assumed[b.Pod] != b.assumption: // already confirmed by the watch, or deleted
		case err == nil:
			b.assumption.deadline = now.Add(l.cfg.ConfirmWithin)
			l.expireBy(b.assumption.deadline)
			l.queue.Done(b.Pod)
		default:
			l.releasePlacement(b.Placement, now)
		}
	}

	if err != nil {
		l.queue.Event(l.state.Changed())
	}
}

// releasePreemptedMembers takes the victims out of an outdated call, unless it has no other pods, and returns the rest.
// Their preemptor may need the rest of the gang for its affinity. If all were placed again, it would preempt again.
func (l *loop) releasePreemptedMembers(binds []Binding) (rest []Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()

	isVictim := func(b Binding) bool {
		_, isVictim := l.victims[b.Pod]
		return isVictim && l.assumed[b.Pod] == b.assumption
	}
	rest = slices.DeleteFunc(slices.Clone(binds), isVictim)
	if len(rest) == 0 || len(rest) == len(binds) {
		return binds
	}

	for _, b := range binds {
		if isVictim(b) {
			l.releasePlacement(b.Placement, time.Now())
		}
	}
	l.queue.Event(l.state.Changed())
	l.wakeScheduler()
	return rest
}

func (l *loop) storeBindings(ctx context.Context, binds []Binding) (err error) {
	for _, b := range binds { // the call may have waited long for a worker
		if err := b.checkObserved(); err != nil {
			return err
		}
	}

	expected := l.expectStorage(binds)
	var provided []scheduler.VolumeChoice
	defer func() {
		if err != nil { // releasing the pods frees their volumes, which must not look available
			l.awaitStorage(ctx, provided, expected)
		}
		for key := range expected {
			l.endExpectation(key)
		}
	}()

	for _, b := range binds {
		if err := l.provideVolumes(ctx, b.assumption.volumes); err != nil {
			return err
		}
		provided = append(provided, b.assumption.volumes...)
	}

	if l.cfg.CommitBindings != nil {
		return l.cfg.CommitBindings(ctx, slices.Clone(binds))
	}
	return l.cfg.Bind(ctx, binds[0].Placement)
}

func (l *loop) provideVolumes(ctx context.Context, volumes []scheduler.VolumeChoice) error {
	if len(volumes) == 0 {
		return nil
	}
	if err := l.cfg.Provide(ctx, volumes); err != nil {
		return err
	}

	for _, c := range volumes {
		l.markProvided(c.Claim)
	}
	return nil
}

// releasePlacement frees the room of a pod that was not bound, and retries the pod. The caller holds mu.
func (l *loop) releasePlacement(p scheduler.Placement, now time.Time) {
	delete(l.assumed, p.Pod)
	l.state.Unbind(p)
	l.disturbances++                               // its gang may have counted on it
	if _, isVictim := l.victims[p.Pod]; isVictim { // its place is free without an eviction
		delete(l.victims, p.Pod)
		_ = l.state.SetPod(l.seen[p.Pod]) // this value has been accepted before
	}

	l.queue.Add(p.Pod, l.seen[p.Pod].Priority, false)
	l.queue.Retry(p.Pod, now)
}

// markProvided records that a claim no longer needs a call of Provide.
func (l *loop) markProvided(claim string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.unprovided, claim)
}

// expireAssumptions drops and returns the placements that were not confirmed in time. Their pods revert to the last
// observed value. The caller holds mu.
func (l *loop) expireAssumptions(ctx context.Context, now time.Time) (expired []scheduler.Placement) {
	defer func() { l.queue.Event(l.state.Changed()) }()
	if l.nextExpiry.IsZero() || now.Before(l.nextExpiry) {
		return nil
	}

	dueBy := now
	if l.cfg.AwaitPods != nil {
		dueBy = l.awaitedAt
	}
	if dueBy.Before(l.nextExpiry) {
		l.startAwaitingPods(ctx, now)
		return nil
	}

	l.nextExpiry = time.Time{}
	for ref, a := range l.assumed {
		if a.deadline.IsZero() || dueBy.Before(a.deadline) {
			l.expireBy(a.deadline)
			continue
		}
		delete(l.assumed, ref)
		delete(l.victims, ref)
		l.disturbances++
		placement := scheduler.Placement{Pod: ref, Node: a.node}
		expired = append(expired, placement)
		l.state.Unbind(placement)                        // a preemptor keeps its reservation
		_ = l.storeObservedPod(l.seen[ref], true, false) // this value has been accepted before
	}

	return expired
}

// startAwaitingPods calls AwaitPods beside the planning, unless a call is under way. The caller holds mu.
func (l *loop) startAwaitingPods(ctx context.Context, now time.Time) {
	if l.isAwaiting {
		return
	}

	l.isAwaiting = true
	l.wg.Go(func() {
		if err := l.cfg.AwaitPods(ctx); err != nil && ctx.Err() == nil {
			l.cfg.Logger.Warn("pods not awaited", "error", err)
		}

		l.mu.Lock()
		l.isAwaiting, l.awaitedAt = false, now
		l.mu.Unlock()

		l.wakeScheduler()
	})
}

func (l *loop) expireBy(deadline time.Time) {
	if !deadline.IsZero() && (l.nextExpiry.IsZero() || deadline.Before(l.nextExpiry)) {
		l.nextExpiry = deadline
	}
}
