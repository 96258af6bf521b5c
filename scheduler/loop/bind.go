package loop

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/scheduler"
)

// assumption is a placement that is committed to the State but not yet reported by the Pods watch.
type assumption struct {
	node     string
	deadline time.Time // zero until Bind has returned
}

// binding is a placement with the volume bindings that must be provided first.
type binding struct {
	scheduler.Placement
	volumes []scheduler.VolumeChoice
}

// planBatch plans a batch from the queue and commits it to the State. more means that further pods may be ready. The
// caller holds mu.
func (l *loop) planBatch(now time.Time) (binds []binding, more bool, err error) {
	batch := l.takeBatch(now)
	if len(batch) == 0 {
		return nil, false, nil
	}

	plan := l.state.Plan(batch, scheduler.PlanOptions{Preempt: l.cfg.Preempt, Now: now})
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

	for _, e := range plan.Evict {
		l.victims[e.Pod] = e.For
		l.wakeScheduler()
	}

	binds = l.assumePlacements(&plan, dropped, now)
	l.requeueUnplaced(batch, &plan, now)
	return binds, true, err
}

// takeBatch takes as many ready pods from the queue as may be bound now, beside the calls that are under way.
func (l *loop) takeBatch(now time.Time) (batch []scheduler.PodRef) {
	for len(batch) < l.cfg.Batch-l.calls {
		ref, ok := l.queue.Next(now)
		if !ok {
			break
		}
		batch = append(batch, ref)
	}

	return batch
}

// assumePlacements returns a binding for each placement that was committed, and counts its pod as bound until the watch
// confirms that. The pods of dropped placements are retried.
func (l *loop) assumePlacements(plan *scheduler.Plan, dropped []scheduler.Dropped, now time.Time) (binds []binding) {
	out := map[scheduler.PodRef]bool{}
	for _, d := range dropped {
		out[d.Pod] = true
	}

	for _, b := range plan.Bind {
		if out[b.Pod] {
			l.queue.Retry(b.Pod, now)
			continue
		}

		l.assumed[b.Pod] = assumption{node: b.Node}
		delete(l.unreported, b.Pod)
		l.calls++

		bound := binding{Placement: b}
		for _, name := range l.seen[b.Pod].Claims {
			if c, owed := l.unprovided[b.Pod.Namespace+"/"+name]; owed {
				bound.volumes = append(bound.volumes, c)
			}
		}

		binds = append(binds, bound)
	}

	return binds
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
		if !handled[ref] { // no longer pending
			l.queue.Delete(ref)
		}
	}
}

func (l *loop) bindPod(ctx context.Context, b binding) {
	var err error
	if len(b.volumes) > 0 {
		if err = l.cfg.Provide(ctx, b.volumes); err == nil {
			for _, c := range b.volumes {
				l.markProvided(c.Claim)
			}
		}
	}

	if err == nil {
		err = l.cfg.Bind(ctx, b.Placement)
	}
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		l.cfg.Logger.Warn("pod not bound", "pod", b.Pod.String(), "node", b.Node, "error", err)
	}

	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	a, assumed := l.assumed[b.Pod]
	if !assumed || a.node != b.Node || !a.deadline.IsZero() {
		return // already confirmed by the watch, or deleted
	}

	if err == nil {
		l.assumed[b.Pod] = assumption{node: b.Node, deadline: now.Add(l.cfg.ConfirmWithin)}
		l.expireBy(now.Add(l.cfg.ConfirmWithin))
		l.queue.Done(b.Pod)
		return
	}

	delete(l.assumed, b.Pod)
	l.state.Unbind(b.Placement)
	if _, isVictim := l.victims[b.Pod]; isVictim { // its place is free without an eviction
		delete(l.victims, b.Pod)
		_ = l.state.SetPod(l.seen[b.Pod]) // this value has been accepted before
	}

	l.queue.Retry(b.Pod, now)
	l.queue.Event(l.state.Changed())
}

// markProvided records that a claim no longer needs a call of Provide.
func (l *loop) markProvided(claim string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.unprovided, claim)
}

// expireAssumptions drops and returns the placements that were not confirmed in time. Their pods revert to the last
// observed value. The caller holds mu.
func (l *loop) expireAssumptions(now time.Time) (expired []scheduler.Placement) {
	defer func() { l.queue.Event(l.state.Changed()) }()
	if l.nextExpiry.IsZero() || now.Before(l.nextExpiry) {
		return nil
	}

	l.nextExpiry = time.Time{}
	for ref, a := range l.assumed {
		if a.deadline.IsZero() || now.Before(a.deadline) {
			l.expireBy(a.deadline)
			continue
		}
		delete(l.assumed, ref)
		delete(l.victims, ref)
		expired = append(expired, scheduler.Placement{Pod: ref, Node: a.node})
		_ = l.storeObservedPod(l.seen[ref], true, false) // this value has been accepted before
	}

	return expired
}

func (l *loop) expireBy(deadline time.Time) {
	if !deadline.IsZero() && (l.nextExpiry.IsZero() || deadline.Before(l.nextExpiry)) {
		l.nextExpiry = deadline
	}
}
