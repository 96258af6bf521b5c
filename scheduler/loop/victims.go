package loop

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// victim is a pod that a plan evicts, until the Pods watch reports that.
type victim struct {
	preemptor scheduler.PodRef // zero for the member of a gang that cannot be completed
	planned   *scheduler.Pod   // the preemptor, with its nomination, when the victim was chosen
	gang      *gangEviction    // nil for a pod without a gang
}

func (v victim) reason() Reason {
	if v.preemptor == (scheduler.PodRef{}) {
		return GangIncomplete
	}
	return Preempted
}

// gangEviction is shared by the members of a gang that one plan evicts. They go together or not at all. The loop's mu
// guards it.
type gangEviction struct {
	key     string
	min     int // at the time of the plan
	members []scheduler.PodRef
	unfit   scheduler.PodRef // a pending member that the plan has not placed, or zero
	unfitAt uint64           // the loop's disturbances when the gang was last known to be beyond completion

	calls       int       // of Evict, under way
	hasBegun    bool      // a member is gone, after a call of Evict
	unsureUntil time.Time // until then, the watch may show that a failed call has evicted its member
}

// recordVictims takes on the evictions of a plan. The caller holds mu.
func (l *loop) recordVictims(plan *scheduler.Plan) {
	gangs := map[string]*gangEviction{}
	for _, e := range plan.Evict {
		pod, _ := l.state.Pod(e.Pod)
		if !pod.Terminating { // Commit has dropped it
			continue
		}

		key := gangOf(pod)
		if key != "" {
			if gangs[key] == nil {
				gangs[key] = &gangEviction{key: key, min: l.gangMins[key]}
			}
			gangs[key].members = append(gangs[key].members, e.Pod)
		}

		l.setVictim(e.Pod, e.For, gangs[key])
		l.disturbances++ // a gang that is being bound may have lost a member
		l.reviewNode(e.Node)
	}

	for ref := range plan.Unplaced {
		if gang := gangs[gangOf(l.seen[ref])]; gang != nil {
			gang.unfit, gang.unfitAt = ref, l.disturbances
		}
	}
}

func (l *loop) setVictim(ref, preemptor scheduler.PodRef, gang *gangEviction) {
	planned, _ := l.state.Pod(preemptor)
	l.victims[ref] = victim{preemptor, &planned, gang}
}

// noteDeparture records that the watch has shown a pod leave its node, or only finish. The caller holds mu.
func (l *loop) noteDeparture(ref scheduler.PodRef, mayBeEvicted bool) {
	d := l.disruptions[ref]
	if d != nil {
		delete(l.disruptions, ref)
		d.isCalling, d.isStored, d.hasLeft = false, true, true
		l.settleDisruption(d)
	}

	// Without a call of Evict, somebody else has removed the member. That is no reason to exceed a budget for the rest.
	if gang := l.victims[ref].gang; gang != nil && mayBeEvicted && d != nil {
		gang.hasBegun = true
	}
	delete(l.victims, ref)
}

// isNeedlessVictim reports whether something has changed for which a victim was chosen. Evict may refuse for hours, as
// for a disruption budget. The caller holds mu.
func (l *loop) isNeedlessVictim(ref scheduler.PodRef) bool {
	pod, _ := l.state.Pod(ref)
	v, isVictim := l.victims[ref]
	switch {
	case !isVictim:
		return false
	case v.gang != nil:
		// The members go together or not at all, so once one is gone the rest follow.
		return !v.gang.hasBegun && (l.isOutdatedGang(v.gang) || !l.chargeVictims(v.gang.members...))
	}
	return !l.preemptorNeeds(v, ref) || v.planned.Nominated != pod.Node || v.planned.Priority <= pod.Priority ||
		!l.chargeVictims(ref)
}

// chargeVictims reports whether the budgets that have been set since the plan allow these evictions too.
func (l *loop) chargeVictims(refs ...scheduler.PodRef) bool {
	return !slices.ContainsFunc(refs, func(ref scheduler.PodRef) bool { return !l.state.ChargeVictim(ref) })
}

// preemptorNeeds reports whether a victim's preemptor still asks for the same room on the same node. A spread counts no
// victim, so the preemptor may have been placed already. Then it needs the leaving pods to go if its spread does.
func (l *loop) preemptorNeeds(v victim, leaving ...scheduler.PodRef) bool {
	now, _ := l.state.Pod(v.preemptor)
	switch {
	case !samePremises(&now, v.planned) || now.Terminating || now.Finished:
		return false
	case now.Node == "":
		return now.Nominated != "" && now.Nominated == v.planned.Nominated
	}

	isSpread := func(o scheduler.Objection) bool { return o.Filter == scheduler.FilterSpread }
	return len(now.Spread) > 0 &&
		slices.ContainsFunc(l.forkSparing(leaving...).ExplainNode(v.preemptor, now.Node), isSpread)
}

// forkSparing returns a fork in which these victims stay. In the State itself they would lose their charges on the
// budgets, and a call of Evict that is under way may read it.
func (l *loop) forkSparing(refs ...scheduler.PodRef) *scheduler.State {
	trial := l.state.Fork()
	for _, ref := range refs {
		pod, _ := trial.Pod(ref)
		pod.Terminating = false
		_ = trial.SetPod(pod) // this value comes from the State, and is accepted
	}
	return trial
}

// isOutdatedGang reports whether the reason of any member has changed. A member also goes for the sake of a preemptor
// on another member's node, so only a new plan can tell which of them must still go.
func (l *loop) isOutdatedGang(gang *gangEviction) bool {
	if l.gangMins[gang.key] != gang.min {
		return true
	}

	var checked scheduler.PodRef // most members share their preemptor
	isIncomplete := false
	for _, ref := range gang.members {
		switch v := l.victims[ref]; {
		case v.gang != gang: // it has changed, and was spared
			return true
		case v.preemptor == scheduler.PodRef{}:
			isIncomplete = true
		case v.preemptor != checked && !l.preemptorNeeds(v, gang.members...):
			return true
		default:
			checked = v.preemptor
		}
	}
	return isIncomplete && !l.staysIncomplete(gang)
}

// staysIncomplete reports whether a plan would evict an incomplete gang again if its members stayed.
func (l *loop) staysIncomplete(gang *gangEviction) bool {
	if gang.unfitAt == l.disturbances {
		return true
	}

	isPreempted := func(ref scheduler.PodRef) bool { return l.victims[ref].reason() == Preempted }
	trial := l.forkSparing(slices.DeleteFunc(slices.Clone(gang.members), isPreempted)...)
	plan := trial.Plan([]scheduler.PodRef{gang.unfit}, l.planOptions(time.Now()))
	if slices.ContainsFunc(plan.Evict, func(e scheduler.Eviction) bool { return e.For == scheduler.PodRef{} }) {
		gang.unfitAt = l.disturbances
	}
	return gang.unfitAt == l.disturbances
}

// reconsiderVictim spares a needless victim whose eviction has failed. The caller holds mu.
func (l *loop) reconsiderVictim(ref scheduler.PodRef) {
	gang := l.victims[ref].gang
	if gang != nil && (gang.calls > 0 || time.Now().Before(gang.unsureUntil)) { // a member may yet go
		return
	}
	if l.awaitsOtherCalls(ref) || !l.isNeedlessVictim(ref) {
		return
	}

	// A preemptor that relies on a member loses its nomination, and chooses its victims again.
	if gang != nil {
		for _, member := range gang.members {
			if l.victims[member].gang == gang {
				l.spareVictim(member)
			}
		}
		return
	}

	// A plan evicts no pod that counts as terminating, so a later preemptor may rely on this one.
	if heir, found := l.findDependent(ref); found && l.chargeVictims(ref) {
		l.setVictim(ref, heir, nil)
		return
	}
	l.spareVictim(ref)
}

// findDependent returns a pod of higher priority that would lose its nomination if a victim stayed.
func (l *loop) findDependent(ref scheduler.PodRef) (_ scheduler.PodRef, found bool) {
	now := time.Now()
	l.releaseReservations(now)

	pod, _ := l.state.Pod(ref)
	for _, r := range l.forkSparing(ref).Plan([]scheduler.PodRef{}, l.planOptions(now)).Release {
		if nominee, _ := l.state.Pod(r.Pod); r.Node == pod.Node && nominee.Priority > pod.Priority {
			return r.Pod, true
		}
	}
	return scheduler.PodRef{}, false
}

// spareVictim gives up the eviction of a victim. The caller holds mu.
func (l *loop) spareVictim(ref scheduler.PodRef) {
	pod, _ := l.state.Pod(ref)
	pod.Terminating = false
	_ = l.state.SetPod(pod) // this value comes from the State, and is accepted

	preemptor, found := l.state.Pod(l.victims[ref].preemptor)
	delete(l.victims, ref)
	l.settleDisruption(l.disruptions[ref])
	l.reviewNode(pod.Node) // a taint applies to it again
	l.reviewDrains()
	if found && preemptor.Pending() { // it needs another victim
		l.queue.Add(preemptor.Ref(), preemptor.Priority, true)
	}
}
