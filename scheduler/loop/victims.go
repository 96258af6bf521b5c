package loop

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// victim is a pod that a plan evicts, until the Pods watch reports that.
type victim struct {
	preemptor scheduler.PodRef // zero for the member of a gang that cannot be completed
	gang      *gangEviction    // nil for a pod without a gang
}

// gangEviction is shared by the members of a gang that one plan evicts. They go together or not at all. The loop's mu
// guards it.
type gangEviction struct {
	preemptors []scheduler.PodRef
	calls      int  // of Evict, under way
	hasBegun   bool // a member may be gone
}

// recordVictims takes on the evictions of a plan. The caller holds mu.
func (l *loop) recordVictims(evictions []scheduler.Eviction) {
	gangs := map[string]*gangEviction{}
	for _, e := range evictions {
		pod, _ := l.state.Pod(e.Pod)
		key := gangOf(pod)
		if key != "" && gangs[key] == nil {
			gangs[key] = &gangEviction{}
		}

		l.setVictim(e.Pod, victim{e.For, gangs[key]})
		l.disturbances++ // a gang that is being bound may have lost a member
		l.reviewNode(e.Node)
	}
}

func (l *loop) setVictim(ref scheduler.PodRef, v victim) {
	l.victims[ref] = v
	if v.gang != nil && !slices.Contains(v.gang.preemptors, v.preemptor) {
		v.gang.preemptors = append(v.gang.preemptors, v.preemptor)
	}
}

// isNeedlessVictim reports whether a victim's preemptor no longer waits for its node, or no longer has the higher
// priority. Evict may refuse for hours, as for a disruption budget. The caller holds mu.
func (l *loop) isNeedlessVictim(ref scheduler.PodRef) bool {
	pod, found := l.state.Pod(ref)
	v, isVictim := l.victims[ref]
	if !found || !isVictim {
		return false
	}

	// A member also goes for the sake of a preemptor on another member's node.
	if v.gang != nil {
		return !v.gang.hasBegun && !slices.ContainsFunc(v.gang.preemptors, func(ref scheduler.PodRef) bool {
			preemptor, _ := l.state.Pod(ref)
			return ref == scheduler.PodRef{} || preemptor.Nominated != ""
		})
	}

	preemptor, _ := l.state.Pod(v.preemptor)
	return preemptor.Nominated != pod.Node || preemptor.Priority <= pod.Priority
}

// reconsiderVictim spares a needless victim whose eviction has failed. The caller holds mu.
func (l *loop) reconsiderVictim(ref scheduler.PodRef) {
	v := l.victims[ref]
	if !l.isNeedlessVictim(ref) || v.gang != nil && v.gang.calls > 0 { // another member may yet go
		return
	}

	// A plan evicts no pod that counts as terminating, so a later preemptor may rely on this one.
	if heir, found := l.findDependent(ref); found {
		l.setVictim(ref, victim{heir, v.gang})
		return
	}
	l.spareVictim(ref)
}

// findDependent returns a pod of higher priority that would lose its nomination if a victim stayed.
func (l *loop) findDependent(ref scheduler.PodRef) (_ scheduler.PodRef, found bool) {
	now := time.Now()
	l.releaseReservations(now)

	// These values come from this State, and are accepted.
	pod, _ := l.state.Pod(ref)
	staying := pod
	staying.Terminating = false
	_ = l.state.SetPod(staying)
	released := l.state.Plan([]scheduler.PodRef{}, l.planOptions(now)).Release
	_ = l.state.SetPod(pod)

	for _, r := range released {
		if nominee, _ := l.state.Pod(r.Pod); r.Node == pod.Node && nominee.Priority > pod.Priority {
			return r.Pod, true
		}
	}
	return scheduler.PodRef{}, false
}

func waitsForNode(p *scheduler.Pod) bool { return p.Node == "" && !p.Finished && !p.Terminating }

// spareVictim gives up the eviction of a victim. The caller holds mu.
func (l *loop) spareVictim(ref scheduler.PodRef) {
	pod, _ := l.state.Pod(ref)
	pod.Terminating = false
	if l.state.SetPod(pod) != nil { // not expected: the pod comes from this State
		return
	}

	preemptorRef := l.victims[ref].preemptor
	delete(l.victims, ref)
	l.reviewNode(pod.Node) // a taint applies to it again
	l.queue.Event(l.state.Changed())
	if preemptor, found := l.state.Pod(preemptorRef); found && waitsForNode(&preemptor) { // it needs another victim
		l.queue.Add(preemptorRef, preemptor.Priority, true)
	}
}
