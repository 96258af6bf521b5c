package loop

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// ErrOutdated means that something has changed that a decision assumed. If CommitBindings or CommitEviction returns an
// error that wraps ErrOutdated, the loop logs nothing, and decides again. It matches [clusterparts.ErrNotWritten].
var ErrOutdated = fmt.Errorf("loop: the decision is outdated: %w", clusterparts.ErrNotWritten)

// Binding is a placement that [Config.CommitBindings] is to store. Only the loop makes a valid Binding.
type Binding struct {
	scheduler.Placement

	loop *loop
	*assumption
}

// Check returns an error that wraps [ErrOutdated] unless stored, the pod as the caller's transaction has read it, is
// the pending pod that was planned, and by all that the watches have delivered the pod still fits on the node, and its
// gang has its minimum. After an unknown outcome its room is enough, unless [Config.AwaitPods] is set. Check is safe
// for concurrent use, and does not wait for I/O.
func (b Binding) Check(stored scheduler.Pod) error {
	if b.assumption == nil {
		return outdatedError("pod", b.Pod.String())
	}
	return b.check(&stored)
}

// check is Check. stored is nil before the call, which then counts as under way.
func (b Binding) check(stored *scheduler.Pod) error {
	l, a := b.loop, b.assumption
	l.mu.Lock()
	defer l.mu.Unlock()

	if stored != nil && stored.Node == b.Node {
		a.isStored = true
	}
	isAsPlanned := stored == nil || stored.Pending() && samePremises(stored, &a.planned)
	if !isAsPlanned || b.isOver() || a.hasChanged {
		return outdatedError("pod", b.Pod.String())
	}
	if a.fitsAt != l.disturbances && !l.mayBind(b) {
		return outdatedError("node", b.Node)
	}
	a.fitsAt = l.disturbances
	if stored == nil {
		a.calls, a.isCalling = a.calls+1, true
	}
	return nil
}

// roomFilters refuse a pod that would take what another one has.
var roomFilters = []scheduler.Filter{
	scheduler.FilterPorts, scheduler.FilterCapacity, scheduler.FilterResources, scheduler.FilterInUse,
	scheduler.FilterAttach, scheduler.FilterAnti,
}

// mayBind reports whether a placement still holds. The caller holds mu.
func (l *loop) mayBind(b Binding) bool {
	_, isVictim := l.victims[b.Pod]
	switch {
	case !b.isInDoubt():
		return l.state.Fits(b.Pod)
	case l.cfg.AwaitPods != nil:
		return !isVictim && l.state.Fits(b.Pod)
	case !l.presentNodes[b.Node]: // it may return, so only Evict or the caller can take the pod off it
		return !l.cfg.evictsLostPods()
	}

	// Only a success can end the doubt. The pod may be there already, so it needs no more than its room.
	state := l.state.Fork()
	pod, _ := state.Pod(b.Pod)
	pod.Priority = math.MaxInt32 // so no reservation counts: it came later, and waits for its victims
	_ = state.SetPod(pod)        // a bound pod is accepted
	lacksRoom := func(o scheduler.Objection) bool { return slices.Contains(roomFilters, o.Filter) }
	return !slices.ContainsFunc(state.ExplainNode(b.Pod, b.Node), lacksRoom)
}

// Reason says why the loop evicts a pod.
type Reason string

// The reasons for an eviction. Only after NodeLost is nobody left to stop the pod and report that.
const (
	NodeLost       Reason = "NodeLost"       // its node has been missing for Config.LostAfter
	Preempted      Reason = "Preempted"      // a pod of higher priority needs its place, or that of its gang
	GangIncomplete Reason = "GangIncomplete" // its gang is below its minimum, and cannot be completed
	Drained        Reason = "Drained"        // its node has the taint node.kubernetes.io/unschedulable:NoExecute
	Tainted        Reason = "Tainted"        // its node has another NoExecute taint that it does not tolerate
)

// Eviction is an eviction that [Config.CommitEviction] is to store. Only the loop makes a valid Eviction.
type Eviction struct {
	Pod    scheduler.PodRef
	Node   string           // where the loop has seen the pod
	For    scheduler.PodRef // the preemptor, or zero
	Reason Reason
	Why    string // the reason in words, for people

	loop    *loop
	at      time.Time // when it is due
	attempt *evictionAttempt
}

// Check returns an error that wraps [ErrOutdated] if, by what the watches have delivered, the pod has moved, finished
// or changed, or the reason for the eviction is gone. So first read the rows of Pod and For in the transaction, and
// wait until the Pods watch has delivered those versions. Check is safe for concurrent use, and does not wait for I/O.
func (e Eviction) Check() error {
	if e.loop == nil {
		return outdatedError("pod", e.Pod.String())
	}

	e.loop.mu.Lock()
	defer e.loop.endChange()
	return e.checkLocked()
}

func (e Eviction) checkLocked() error {
	l := e.loop
	pod, _ := l.state.Pod(e.Pod)
	if l.evicting[e.Pod] != e.attempt || !samePremises(&pod, &e.attempt.planned) || pod.Finished {
		return outdatedError("pod", e.Pod.String())
	}
	if !l.reasonHolds(e) {
		return outdatedError("the reason to evict pod", e.Pod.String())
	}
	if d := e.attempt.disruption; d != nil && !d.isStored {
		for key, c := range d.charges {
			if c.isUpdated { // but by values that are older than this call's write, so their fall is not its own
				c.isUpdated = false
				l.settleBudget(key)
				c.isUpdated = d.doubtedBy != nil // they may show an earlier call, and then no further one comes
			}
		}
	}
	return nil
}

// reasonHolds reports whether an unchanged pod must still go. The caller holds mu.
func (l *loop) reasonHolds(e Eviction) bool {
	switch e.Reason {
	case NodeLost:
		return !l.presentNodes[e.Node]
	case Preempted, GangIncomplete:
		l.releaseReservations(time.Now())
		_, isVictim := l.victims[e.Pod]
		return isVictim && !l.isNeedlessVictim(e.Pod)
	default:
		now := time.Now()
		isSame := func(d Eviction) bool { return d.Pod == e.Pod && d.Reason == e.Reason && !d.at.After(now) }
		isDue := l.disturbances == e.attempt.dueAt || slices.ContainsFunc(l.listTaintEvictions(e.Node, now), isSame)
		return isDue && (e.Reason == Tainted || l.chargeVictims(e.Pod))
	}
}

func outdatedError(kind, name string) error {
	return fmt.Errorf("%w: %s %s has changed", ErrOutdated, kind, name)
}

// samePremises reports whether a decision about one pod holds for the other, whatever their nodes and status.
func samePremises(p, o *scheduler.Pod) bool {
	return p.Ref() == o.Ref() && p.Priority == o.Priority && p.Gang == o.Gang && p.Profile == o.Profile &&
		p.DaemonSet == o.DaemonSet && p.SameDemand(o)
}
