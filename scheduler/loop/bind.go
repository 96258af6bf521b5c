package loop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/scheduler"
)

// assumption is a placement that is committed to the State but not yet reported by the Pods watch. The loop's mu guards
// the fields that change.
type assumption struct {
	node    string
	planned scheduler.Pod            // the value that the placement was made for
	volumes []scheduler.VolumeChoice // to provide first

	fitsAt     uint64 // the loop's disturbances when the pod was last known to fit
	hasChanged bool   // the watch has reported another value; the room may have been given away meanwhile

	offeredAt  time.Time // the end of the last call of Provide that may have had an effect, or zero
	isProvided bool      // such a call has succeeded
	isInDoubt  bool      // a call may have bound the pod, so its room is not free
	isStored   bool      // a call has bound it
	isFailing  bool      // the calls have failed for ConfirmWithin, and none is under way
	evictedAt  time.Time // when Evict has succeeded for the pod, or zero
}

// bindCall is a call of Bind or CommitBindings, which is repeated until the watch shows its outcome.
type bindCall struct {
	binds         []Binding
	tries         int
	err           error // of the last try
	awaitsStorage bool  // it has failed, but a release would free volumes that may be provided
	endedAt       time.Time
	firstEndedAt  time.Time
}

// planBatch plans a batch from the queue and commits it to the State. more means that further pods may be ready. The
// caller holds mu.
func (l *loop) planBatch(now time.Time) (calls []*bindCall, more bool, err error) {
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
		l.unseenStorage[storageKey{claim: c.Claim}] = true
		l.unseenStorage[storageKey{volume: c.Volume}] = c.Volume != ""
	}

	l.recordVictims(&plan)

	calls = l.groupIntoCalls(l.assumePlacements(&plan, dropped, now))
	l.calls += len(calls)

	l.requeueUnplaced(batch, &plan, now)
	return calls, true, err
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
	for gang := range l.heldMembers {
		if !unsettled()[gang] {
			l.resumeMembers(gang)
		}
	}

	for len(batch) < l.cfg.Batch-l.calls {
		ref, ok := l.queue.Next(now)
		if !ok {
			break
		}

		// The other members may yet fail, and leave this one bound alone.
		if gang := gangOf(l.seen[ref]); gang != "" && l.assumed[ref] == nil && unsettled()[gang] {
			l.queue.Retry(ref, now)
			if l.heldMembers[gang] == nil {
				l.heldMembers[gang] = map[scheduler.PodRef]bool{}
			}
			l.heldMembers[gang][ref] = true
			continue
		}

		batch = append(batch, ref)
	}

	return batch
}

// resumeMembers ends the backoff of the members that have waited for their gang's call, or lower priorities would pass.
func (l *loop) resumeMembers(gang string) {
	for ref := range l.heldMembers[gang] {
		if pod, found := l.seen[ref]; found && waitsForNode(&pod) && l.assumed[ref] == nil {
			l.queue.Add(ref, pod.Priority, true)
		}
	}
	delete(l.heldMembers, gang)
}

// listUnsettledGangs returns the gangs with a member whose binding by CommitBindings the watch has not confirmed. It
// never will if the member was made pending again at once, since a watch may skip a value.
func (l *loop) listUnsettledGangs() map[string]bool {
	gangs := map[string]bool{}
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
func (l *loop) groupIntoCalls(binds []Binding) (calls []*bindCall) {
	callOfGang := map[string]*bindCall{}
	for _, b := range binds {
		gang := gangOf(b.assumption.planned)
		if callOfGang[gang] == nil || gang == "" || l.cfg.CommitBindings == nil {
			callOfGang[gang] = &bindCall{}
			calls = append(calls, callOfGang[gang])
		}
		callOfGang[gang].binds = append(callOfGang[gang].binds, b)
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

// bindPods makes one try of a call, and records the outcome.
func (l *loop) bindPods(ctx context.Context, call *bindCall, binds []Binding) {
	pod, node := binds[0].Pod.String(), binds[0].Node
	if call.tries == 1 && call.err == nil {
		l.cfg.Logger.Warn("binding not confirmed", "pod", pod, "node", node)
	}

	err := l.storeBindings(ctx, binds)
	if ctx.Err() != nil {
		return
	}
	if errors.Is(err, ErrOutdated) && call.tries == 0 {
		if rest := l.releasePreemptedMembers(binds); len(rest) < len(binds) {
			l.bindPods(ctx, call, rest)
			return
		}
	}
	if err != nil && (!errors.Is(err, ErrOutdated) || call.tries == 2) { // by then the room has been idle for a while
		l.cfg.Logger.Warn("pod not bound", "pod", pod, "node", node, "error", err)
	}

	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	call.tries, call.err, call.endedAt, call.firstEndedAt = call.tries+1, err, now, cmp.Or(call.firstEndedAt, now)
	call.awaitsStorage = err != nil && slices.ContainsFunc(binds, func(b Binding) bool { return b.awaitsStorage(err) })
	for _, b := range binds {
		switch a := b.assumption; {
		case b.isSettled():
		case err == nil:
			a.isInDoubt, a.isStored = true, true
			l.queue.Done(b.Pod)
		case errors.Is(err, clusterparts.ErrNotWritten) && !a.isInDoubt:
			if !call.awaitsStorage {
				l.releasePlacement(b.Placement, now)
			}
		default:
			a.isInDoubt, a.isFailing = true, now.Sub(call.firstEndedAt) >= l.cfg.ConfirmWithin
			l.reviewNode(b.Node)
		}
	}

	l.scheduleRepeat(call, now)
}

// isSettled reports whether the pod is confirmed, deleted or released. The caller holds mu.
func (b Binding) isSettled() bool { return b.loop.assumed[b.Pod] != b.assumption }

// scheduleRepeat has a call repeated for its pods that are not settled. The caller holds mu.
func (l *loop) scheduleRepeat(call *bindCall, now time.Time) {
	delay := l.cfg.ConfirmWithin
	if call.err != nil && !l.isLeftToAwaitPods(call) {
		first := cmp.Or(l.cfg.Queue.Backoff, 100*time.Millisecond)
		delay = retry.Delay(first, cmp.Or(l.cfg.Queue.MaxBackoff, max(first, delay)), call.tries-1)
	}
	if slices.ContainsFunc(call.binds, func(b Binding) bool { return !b.isSettled() }) {
		key := strconv.FormatUint(l.repeats.seq, 10)
		l.unsettled[key] = call
		l.repeats.schedule(key, now.Add(delay))
	}
}

// isLeftToAwaitPods reports whether AwaitPods can tell the outcome of a call that is not worth repeating.
func (l *loop) isLeftToAwaitPods(call *bindCall) bool {
	isFinal := call.err == nil || errors.Is(call.err, clusterparts.ErrNotWritten) && !call.awaitsStorage
	return isFinal && l.cfg.AwaitPods != nil
}

// repeatCalls follows up the calls that are due. The caller holds mu.
func (l *loop) repeatCalls(ctx context.Context, now time.Time) {
	for l.calls < l.cfg.Batch {
		key, isDue := l.repeats.takeDue(now)
		if !isDue {
			return
		}

		call := l.unsettled[key]
		delete(l.unsettled, key)
		call.binds = slices.DeleteFunc(call.binds, Binding.isSettled)
		if len(call.binds) > 0 && l.isLeftToAwaitPods(call) {
			l.wg.Go(func() { l.afterWatch(ctx, call.endedAt, func() { l.releaseUnsettled(call.binds...) }) })
			continue
		}

		binds := slices.DeleteFunc(slices.Clone(call.binds), func(b Binding) bool { return !l.prepareRepeat(b, now) })
		if len(binds) == 0 {
			l.scheduleRepeat(call, now)
			continue
		}
		l.calls++
		l.startWorker(ctx, func() { l.bindPods(ctx, call, binds) })
	}
}

// prepareRepeat reports whether to repeat a binding now. It releases a pod that cannot be on its node any more.
func (l *loop) prepareRepeat(b Binding, now time.Time) bool {
	a, eviction := b.assumption, l.evicting[b.Pod]
	isEvicted := !a.evictedAt.IsZero()
	if isEvicted && now.Sub(a.evictedAt) >= l.cfg.ConfirmWithin {
		l.releaseUnsettled(b)
		return false
	}
	if isEvicted || eviction != nil && eviction.retryAt.IsZero() {
		return false
	}

	if pod := l.seen[b.Pod]; a.isInDoubt && l.cfg.AwaitPods == nil && pod.Pending() { // it has its room as it is now
		a.planned, a.hasChanged = pod, false
	}
	a.isFailing = false
	return true
}

// releaseUnsettled releases the pods whose calls have had no effect after all. The caller holds mu.
func (l *loop) releaseUnsettled(binds ...Binding) {
	for _, b := range binds {
		if !b.isSettled() {
			l.releasePlacement(b.Placement, time.Now())
		}
	}
	l.wakeScheduler()
}

// releasePreemptedMembers takes the victims out of an outdated call, unless it has no other pods, and returns the rest.
// Their preemptor may need the rest of the gang for its affinity. If all were placed again, it would preempt again.
func (l *loop) releasePreemptedMembers(binds []Binding) (rest []Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()

	var victims []Binding
	for _, b := range binds {
		if _, isVictim := l.victims[b.Pod]; isVictim && !b.isSettled() {
			victims = append(victims, b)
		} else {
			rest = append(rest, b)
		}
	}
	if len(rest) == 0 || len(victims) == 0 {
		return binds
	}

	l.releaseUnsettled(victims...)
	return rest
}

func (l *loop) storeBindings(ctx context.Context, binds []Binding) error {
	for _, b := range binds { // the call may have waited long for a worker
		if err := b.check(nil); err != nil {
			return err
		}
	}

	for _, b := range binds {
		if err := l.provideVolumes(ctx, b); err != nil {
			return fmt.Errorf("providing volumes: %w; for the pod, %w", err, clusterparts.ErrNotWritten)
		}
	}

	if l.cfg.CommitBindings != nil {
		return l.cfg.CommitBindings(ctx, slices.Clone(binds))
	}
	return l.cfg.Bind(ctx, binds[0].Placement)
}

func (l *loop) provideVolumes(ctx context.Context, b Binding) error {
	a := b.assumption
	if len(a.volumes) == 0 || a.isProvided {
		return nil
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if b.isSettled() || a.hasChanged { // another claim may have its volumes by now
		return outdatedError("pod", b.Pod.String())
	}

	l.countOffers(a.volumes, 1)
	l.mu.Unlock()
	err := l.cfg.Provide(ctx, a.volumes)
	l.mu.Lock()

	if errors.Is(err, clusterparts.ErrNotWritten) {
		l.countOffers(a.volumes, -1)
		return err
	}

	a.offeredAt = time.Now()
	l.wg.Go(func() {
		retry.Sleep(ctx, l.cfg.ConfirmWithin)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.countOffers(a.volumes, -1)
	})
	if err != nil {
		return err
	}

	a.isProvided = true
	for _, c := range a.volumes {
		delete(l.unprovided, c.Claim)
	}
	return nil
}

// volumeOffer counts the calls of Provide that may have bound a volume to a claim.
type volumeOffer struct {
	claim string
	calls int
}

// countOffers adds a call of Provide (delta 1) or removes it (delta -1). The State alone would free the volumes when
// their pod leaves, although the call may yet bind them. The caller holds mu.
func (l *loop) countOffers(choices []scheduler.VolumeChoice, delta int) {
	for _, c := range choices {
		l.offers[c.Volume] = volumeOffer{c.Claim, l.offers[c.Volume].calls + delta}
		if l.offers[c.Volume].calls == 0 {
			delete(l.offers, c.Volume)
		}
		if v, found := l.volumes[c.Volume]; found && v.Claim == "" {
			_ = l.storeVolume(v) // this value has been accepted before
			l.wakeScheduler()
		}
	}
}

// storeVolume sets a volume in the State, reserved for the claim that it is offered to. The caller holds mu.
func (l *loop) storeVolume(v scheduler.Volume) error {
	v.Claim = cmp.Or(v.Claim, l.offers[v.Name].claim)
	return l.state.SetVolume(v)
}

// storageKey names a claim or a volume. One field is set.
type storageKey struct{ claim, volume string }

// awaitsStorage reports whether a release after err would make what may have been provided for a pod look available. An
// outdated placement waits only for ConfirmWithin, since a preemptor may need its room. The caller holds mu.
func (b Binding) awaitsStorage(err error) bool {
	l, a := b.loop, b.assumption
	if a.offeredAt.IsZero() || errors.Is(err, ErrOutdated) && time.Since(a.offeredAt) >= l.cfg.ConfirmWithin {
		return false
	}
	return slices.ContainsFunc(a.volumes, func(c scheduler.VolumeChoice) bool {
		return l.unseenStorage[storageKey{claim: c.Claim}] || l.unseenStorage[storageKey{volume: c.Volume}]
	})
}

// releasePlacement frees the room of a pod that was not bound, and retries the pod. The caller holds mu.
func (l *loop) releasePlacement(p scheduler.Placement, now time.Time) {
	delete(l.assumed, p.Pod)
	delete(l.evicting, p.Pod)
	l.state.Unbind(p)
	l.disturbances++                               // its gang may have counted on it
	if _, isVictim := l.victims[p.Pod]; isVictim { // its place is free without an eviction
		delete(l.victims, p.Pod)
		_ = l.state.SetPod(l.seen[p.Pod]) // this value has been accepted before
		l.reviewDrains()
	}
	l.refuteDisruption(l.disruptions[p.Pod])

	l.queue.Add(p.Pod, l.seen[p.Pod].Priority, false)
	l.queue.Retry(p.Pod, now)
}
