package loop

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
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

	calls     int    // counts the calls that may bind the pod, or may have
	isCalling bool   // one of them is under way
	isStored  bool   // one of them has bound it
	isFailing bool   // they have failed for ConfirmWithin, and none is under way
	isClosing bool   // no call follows
	withheld  func() // applies the watch's last event, which may be older than a call; or nil
}

// isInDoubt reports whether a call that has returned may have bound the pod, so that its room is not free.
func (a *assumption) isInDoubt() bool { return a.calls > 1 || a.calls == 1 && !a.isCalling }

// bindCall is a call of Bind or CommitBindings, which is repeated until the watch shows its outcome.
type bindCall struct {
	binds        []Binding
	tries        int
	err          error // of the last try
	firstEndedAt time.Time
}

// planBatch plans a batch from the queue, commits it to the State, and starts its calls. The caller holds mu.
func (l *loop) planBatch(now time.Time) {
	batch := l.takeBatch(now)
	if len(batch) == 0 {
		return
	}

	plan := l.state.Plan(batch, l.planOptions(now))
	dropped, _ := l.state.Commit(plan) // only the plan of another State is an error
	for _, c := range plan.Volumes {
		l.choices[c.Claim] = &claimChoice{VolumeChoice: c}
	}

	l.recordVictims(&plan)
	for _, call := range l.assumePlacements(&plan, dropped, now) {
		l.tryCall(call, call.binds)
	}
	l.requeueUnplaced(&plan, now)
	chans.Signal(l.wake) // further pods may be ready
}

func (l *loop) planOptions(now time.Time) scheduler.PlanOptions {
	return scheduler.PlanOptions{
		Preempt: l.cfg.Preempt, EvictIncompleteGangs: l.cfg.EvictIncompleteGangs && l.cfg.canEvict(), Now: now,
	}
}

// releaseReservations ends the nominations that cannot be used, without waiting for their pods' backoff. No victim is
// evicted for those. The caller holds mu.
func (l *loop) releaseReservations(now time.Time) {
	if plan := l.state.Plan([]scheduler.PodRef{}, l.planOptions(now)); len(plan.Release) > 0 {
		_, _ = l.state.Commit(plan) // the plan comes from this State, and binds nothing
	}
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
		gang := gangOf(l.seen[ref])
		if gang != "" && l.cfg.CommitBindings != nil && l.assumed[ref] == nil && unsettled()[gang] {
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
		if pod, found := l.seen[ref]; found && pod.Pending() && l.assumed[ref] == nil {
			l.queue.Add(ref, pod.Priority, true)
		}
	}
	delete(l.heldMembers, gang)
}

// listUnsettledGangs returns the gangs with a member whose binding by CommitBindings the watch has not confirmed. It
// never will if the member was made pending again at once, since a watch may skip a value.
func (l *loop) listUnsettledGangs() map[string]bool {
	gangs := map[string]bool{}
	for _, a := range l.assumed {
		gangs[gangOf(a.planned)] = true
	}
	return gangs
}

// assumePlacements counts the pod of each placement that was committed as bound, until the watch confirms that. Each
// gets a call of its own, except that CommitBindings gets a gang at once. The pods of dropped placements are retried.
func (l *loop) assumePlacements(plan *scheduler.Plan, dropped []scheduler.Dropped, now time.Time) (calls []*bindCall) {
	callOfGang := map[string]*bindCall{}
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
			if c := l.choices[b.Pod.Namespace+"/"+name]; c != nil && !c.isProvided {
				a.volumes = append(a.volumes, c.VolumeChoice)
			}
		}

		l.assumed[b.Pod] = a
		delete(l.unreported, b.Pod)

		gang := gangOf(a.planned)
		if callOfGang[gang] == nil || gang == "" || l.cfg.CommitBindings == nil {
			callOfGang[gang] = &bindCall{}
			calls = append(calls, callOfGang[gang])
		}
		callOfGang[gang].binds = append(callOfGang[gang].binds, Binding{Placement: b, loop: l, assumption: a})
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

// requeueUnplaced reports to the queue the pods that a plan has not placed. The others stay in flight, so that a failed
// call can retry them.
func (l *loop) requeueUnplaced(plan *scheduler.Plan, now time.Time) {
	for ref, why := range plan.Unplaced {
		l.queue.Failed(ref, why, now)
		if l.cfg.Pending != nil {
			l.unreported[ref] = why
		}
	}
	if len(l.unreported) > 0 && !l.isReporting {
		l.isReporting = true
		l.wg.Go(l.reportPending)
	}
}

// tryCall starts one try of a call, for some of its pods. The caller holds mu.
func (l *loop) tryCall(call *bindCall, binds []Binding) {
	if call.tries == 1 && call.err == nil {
		l.cfg.Logger.Warn("binding not confirmed", "pod", binds[0].Pod.String(), "node", binds[0].Node)
	}
	for _, b := range binds {
		b.isFailing = false
		if pod := l.seen[b.Pod]; b.isInDoubt() && l.cfg.AwaitPods == nil && pod.Pending() {
			b.planned, b.hasChanged = pod, false // it has its room as it is now
		}
	}
	l.startCall(func() error { return l.storeBindings(binds) }, func(err error) { l.finishTry(call, binds, err) })
}

// finishTry records the outcome of a try. The caller holds mu.
func (l *loop) finishTry(call *bindCall, binds []Binding, err error) {
	for _, b := range binds {
		if b.isCalling && errors.Is(err, clusterparts.ErrNotWritten) {
			b.calls--
		}
		b.isCalling = false
	}

	if errors.Is(err, ErrOutdated) && call.tries == 0 && l.releasePreemptedMembers(call) {
		l.tryCall(call, call.binds)
		return
	}
	if err != nil && (!errors.Is(err, ErrOutdated) || call.tries == 2) { // by then the room has been idle for a while
		l.cfg.Logger.Warn("pod not bound", "pod", binds[0].Pod.String(), "node", binds[0].Node, "error", err)
	}

	call.tries, call.err, call.firstEndedAt = call.tries+1, err, cmp.Or(call.firstEndedAt, time.Now())
	awaitsStorage := err != nil && slices.ContainsFunc(binds, func(b Binding) bool { return b.awaitsStorage(err) })
	for _, b := range binds {
		switch {
		case b.isOver():
		case b.withheld != nil, b.calls == 0 && !awaitsStorage:
			l.closeAssumption(b.assumption)
		case err == nil:
			b.isStored = true
			l.queue.Done(b.Pod)
		case b.calls > 0:
			b.isFailing = time.Since(call.firstEndedAt) >= l.cfg.ConfirmWithin
			l.reviewNode(b.Node)
		}
	}

	isFinal := err == nil || errors.Is(err, clusterparts.ErrNotWritten) && !awaitsStorage
	l.scheduleRepeat(call, isFinal && l.cfg.AwaitPods != nil)
}

// isOver reports whether the pod needs no further call: it is confirmed, or its assumption ends. The caller holds mu.
func (b Binding) isOver() bool { return b.loop.assumed[b.Pod] != b.assumption || b.isClosing }

// scheduleRepeat has a call repeated for the pods that need it, unless AwaitPods can tell its outcome without another
// one. The caller holds mu.
func (l *loop) scheduleRepeat(call *bindCall, isLeftToAwaitPods bool) {
	delay := l.cfg.ConfirmWithin
	if call.err != nil && !isLeftToAwaitPods {
		first := cmp.Or(l.cfg.Queue.Backoff, 100*time.Millisecond)
		delay = retry.Delay(first, cmp.Or(l.cfg.Queue.MaxBackoff, max(first, delay)), call.tries-1)
	}

	call.binds = slices.DeleteFunc(call.binds, Binding.isOver)
	if len(call.binds) == 0 {
		return
	}
	l.followUp(delay, func() {
		var binds []Binding
		for _, b := range call.binds {
			switch eviction := l.evicting[b.Pod]; {
			case b.isOver(), eviction != nil && eviction.retryAt.IsZero(): // a call would race with Evict
			case isLeftToAwaitPods:
				l.closeAssumption(b.assumption)
			case call.err == nil && time.Now().Before(l.podsBarrier.lateUntil): // a call would need the next snapshot
			default:
				binds = append(binds, b)
			}
		}

		if len(binds) == 0 {
			l.scheduleRepeat(call, isLeftToAwaitPods)
		} else {
			l.tryCall(call, binds)
		}
	})
}

// releasePreemptedMembers takes the victims out of an outdated call, and reports whether other pods are to be tried
// without them. Their preemptor may need those for its affinity. If all were placed again, it would preempt again.
func (l *loop) releasePreemptedMembers(call *bindCall) bool {
	before := len(call.binds)
	call.binds = slices.DeleteFunc(slices.Clone(call.binds), func(b Binding) bool {
		_, isVictim := l.victims[b.Pod]
		if isVictim && before > 1 && !b.isOver() {
			l.closeAssumption(b.assumption)
			return true
		}
		return false
	})
	return 0 < len(call.binds) && len(call.binds) < before
}

func (l *loop) storeBindings(binds []Binding) error {
	for _, b := range binds { // the call may have waited long for a worker
		if err := b.check(nil); err != nil {
			return err
		}
	}

	for _, b := range binds {
		if err := l.provideVolumes(b); err != nil {
			return fmt.Errorf("providing volumes: %w; for the pod, %w", err, clusterparts.ErrNotWritten)
		}
	}

	if l.cfg.CommitBindings != nil {
		return l.cfg.CommitBindings(l.ctx, slices.Clone(binds))
	}
	return l.cfg.Bind(l.ctx, binds[0].Placement)
}

// withhold applies an event that ends an assumption, but only once the watch has shown all calls. A call names only the
// pod, so it may have bound the pod after that event, or a new pod of that name. The caller holds mu.
func (l *loop) withhold(a *assumption, apply func()) {
	a.withheld, a.hasChanged = apply, true
	if !a.isCalling && !a.isClosing { // otherwise the end of the call closes it
		l.closeAssumption(a)
	}
}

// closeAssumption ends the calls for a pod, and its assumption once the watch has shown their outcome. No call may be
// under way. The caller holds mu.
func (l *loop) closeAssumption(a *assumption) {
	a.isClosing, a.isFailing = true, false
	if a.calls == 0 {
		l.endAssumption(a)
	} else {
		l.afterWatch(l.podsBarrier, func() { l.endAssumption(a) })
	}
}

// endAssumption applies the withheld event. Unless that has the pod bound or deleted, it frees the room and retries the
// pod. The caller holds mu.
func (l *loop) endAssumption(a *assumption) {
	if a.withheld != nil {
		a.withheld()
	}
	p := scheduler.Placement{Pod: a.planned.Ref(), Node: a.node}
	if l.assumed[p.Pod] != a {
		return
	}

	delete(l.assumed, p.Pod)
	delete(l.evicting, p.Pod)
	l.state.Unbind(p)
	l.disturbances++                               // its gang may have counted on it
	if _, isVictim := l.victims[p.Pod]; isVictim { // its place is free without an eviction
		_ = l.state.SetPod(l.seen[p.Pod]) // this value has been accepted before
		l.reviewDrains()
	}
	if d := l.disruptions[p.Pod]; d != nil { // its budgets change only if it was bound before Evict
		for _, c := range d.charges {
			c.isUpdated = true
		}
	}
	l.noteDeparture(p.Pod, false)

	l.requeuePod(l.seen[p.Pod], false, false)
	l.queue.Retry(p.Pod, time.Now())
}

// claimChoice is the volume that a plan has chosen for a claim.
type claimChoice struct {
	scheduler.VolumeChoice
	isProvided bool
}

// volumeOffer counts the pods whose calls of Provide may have bound a volume to a claim.
type volumeOffer struct {
	claim string
	pods  int
}

func (l *loop) provideVolumes(b Binding) error {
	if len(b.volumes) == 0 || b.isProvided {
		return nil
	}

	l.mu.Lock()
	defer l.endChange()
	if b.hasChanged { // another claim may have its volumes by now
		return outdatedError("pod", b.Pod.String())
	}

	isFirst := b.offeredAt.IsZero()
	l.countOffers(b.volumes, 1)
	l.mu.Unlock()
	err := l.cfg.Provide(l.ctx, b.volumes)
	l.mu.Lock()

	if !errors.Is(err, clusterparts.ErrNotWritten) {
		b.offeredAt, b.isProvided = time.Now(), err == nil
	}
	if isFirst && !b.offeredAt.IsZero() {
		l.followOffer(b)
	} else {
		l.countOffers(b.volumes, -1)
	}

	for _, c := range b.volumes {
		if choice := l.choices[c.Claim]; choice != nil && err == nil {
			choice.isProvided = true
		}
	}
	return err
}

// followOffer keeps a pod's volumes for their claims until the watch has shown the outcome of Provide. If the pod has
// left, it repeats a call whose outcome is unknown, since that could still bind them. The caller holds mu.
func (l *loop) followOffer(b Binding) {
	isBound := func(c scheduler.VolumeChoice) bool { return l.available[c.Volume].Name == "" }
	isMoot := func(c scheduler.VolumeChoice) bool { return isBound(c) || l.choices[c.Claim] == nil }
	withdraw := func() { l.countOffers(b.volumes, -1) }

	l.followUp(l.cfg.ConfirmWithin, func() {
		owed := slices.DeleteFunc(slices.Clone(b.volumes), isMoot)
		switch {
		case len(slices.DeleteFunc(slices.Clone(b.volumes), isBound)) == 0:
			withdraw()
		case l.assumed[b.Pod] == b.assumption, time.Since(b.offeredAt) < l.cfg.ConfirmWithin:
			l.followOffer(b)
		case b.isProvided || len(owed) == 0:
			l.afterWatch(l.volumesBarrier, withdraw)
		default:
			l.startCall(func() error { return l.cfg.Provide(l.ctx, owed) }, func(err error) {
				b.isProvided = err == nil || errors.Is(err, clusterparts.ErrNotWritten) // the store has answered
				l.followOffer(b)
			})
		}
	})
}

// countOffers adds an offer (delta 1) or removes it (delta -1). The State alone would free the volumes when their pod
// leaves, although Provide may have bound them. The caller holds mu.
func (l *loop) countOffers(choices []scheduler.VolumeChoice, delta int) {
	for _, c := range choices {
		l.offers[c.Volume] = volumeOffer{c.Claim, l.offers[c.Volume].pods + delta}
		if l.offers[c.Volume].pods == 0 {
			delete(l.offers, c.Volume)
		}
		if v, found := l.available[c.Volume]; found {
			_ = l.onVolumeSet(v) // this value has been accepted before
		}
	}
}

// awaitsStorage reports whether a release after err would make what may have been provided for a pod look available. An
// outdated placement waits only for ConfirmWithin, since a preemptor may need its room. The caller holds mu.
func (b Binding) awaitsStorage(err error) bool {
	l := b.loop
	if b.offeredAt.IsZero() || errors.Is(err, ErrOutdated) && time.Since(b.offeredAt) >= l.cfg.ConfirmWithin {
		return false
	}
	return slices.ContainsFunc(b.volumes, func(c scheduler.VolumeChoice) bool {
		return l.choices[c.Claim] != nil || l.available[c.Volume].Name != ""
	})
}
