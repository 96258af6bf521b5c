package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// The undo log
//
// Plan, Explain, Drain and the other what-if calls do not copy the cluster. They change the live data tentatively, so
// that each decision sees the earlier ones, and record every change in sharedState.undo. The rules:
//
//  1. Tentative changes are made only by the assume… methods in this file, under lockForSimulation. Each appends one
//     entry, which rollbackTo knows how to reverse. (The engine's own dry runs restore everything before they return.)
//  2. To abandon part of a simulation, take a savepoint and roll back to it.
//  3. The log is empty whenever mu is free, with one exception: Plan leaves its entries applied. If Commit of that plan
//     comes next, commitUndoLog keeps them, and each node changes once instead of three times (apply, undo, apply). Any
//     call that could observe them rolls them back first; see lock.go.
//  4. The log is empty during a permanent change (applyMutation) and during a switch between forks (checkOutVersion).
//     So tentative changes never enter the version history.

// undoEntry records one tentative change.
type undoEntry struct {
	op           tentativeOp
	node         *engine.Node
	pod          *engine.Pod
	alloc        engine.Allocation // what the pod uses; opNominate: its previous Device
	volumes      []VolumeChoice    // opAssume, opBindVolumes: the assumed bindings
	oldNominated string            // opNominate
	hadPreempted bool              // opNominate
}

type tentativeOp uint8

const (
	opAssume          tentativeOp = iota // assumePod
	opWithdraw                           // assumeWithdrawn
	opRemove                             // assumeRemoved
	opPreempt                            // assumePreempted
	opNominate                           // assumeNominated
	opClearNomination                    // assumeNotNominated
	opCordon                             // assumeCordoned
	opBindVolumes                        // assumeVolumes
)

// assumePod charges a pod of a template to a feasible node, and binds its claims. p is nil for a hypothetical replica.
func (s *sharedState) assumePod(p *engine.Pod, tmpl engine.Template, n *engine.Node, device int32) {
	s.assumePodWithVolumes(p, tmpl, n, device, s.chooseVolumes(tmpl, n))
}

// assumePodWithVolumes is assumePod with the given bindings.
func (s *sharedState) assumePodWithVolumes(
	p *engine.Pod, tmpl engine.Template, n *engine.Node, device int32, volumes []VolumeChoice,
) {
	for _, c := range volumes {
		s.binder.assumeBinding(c)
	}
	alloc := engine.Allocation{Template: tmpl, Device: device}
	s.eng.AccountPod(n, alloc, false, 1)
	s.undo = append(s.undo, undoEntry{op: opAssume, node: n, pod: p, alloc: alloc, volumes: volumes})
}

// assumeVolumes binds claims without placing their pod.
func (s *sharedState) assumeVolumes(volumes []VolumeChoice) {
	if len(volumes) == 0 {
		return
	}

	for _, c := range volumes {
		s.binder.assumeBinding(c)
	}
	s.undo = append(s.undo, undoEntry{op: opBindVolumes, volumes: volumes})
}

// assumeWithdrawn takes a pod of assumePod off its node again. Its volume bindings stay.
func (s *sharedState) assumeWithdrawn(p *engine.Pod, n *engine.Node, device int32) {
	alloc := engine.Allocation{Template: p.Template, Device: device}
	s.eng.AccountPod(n, alloc, false, -1)
	s.undo = append(s.undo, undoEntry{op: opWithdraw, node: n, pod: p, alloc: alloc})
}

// assumeRemoved takes a bound pod off its node. Any pod may use the freed resources.
func (s *sharedState) assumeRemoved(p *engine.Pod) {
	n, alloc := s.eng.Node(p.Node), engine.Allocation{Template: p.Template, Device: p.Device}
	s.eng.AccountPod(n, alloc, p.Terminating, -1)
	s.accountEviction(p, 1)
	s.undo = append(s.undo, undoEntry{op: opRemove, node: n, pod: p, alloc: alloc})
}

// assumePreempted makes a bound pod a victim. Only preemptors may count on the freed resources.
func (s *sharedState) assumePreempted(p *engine.Pod) {
	n := s.eng.Node(p.Node)
	s.eng.AccountVictim(p, n, 1)
	s.accountEviction(p, 1)
	s.undo = append(s.undo, undoEntry{op: opPreempt, node: n, pod: p})
}

// assumeNominated reserves resources on a node for a pending pod that has no reservation.
func (s *sharedState) assumeNominated(p *engine.Pod, n *engine.Node, device int32) {
	s.undo = append(s.undo, undoEntry{
		op:           opNominate,
		node:         n,
		pod:          p,
		alloc:        engine.Allocation{Device: p.Device},
		oldNominated: p.Nominated,
		hadPreempted: p.HasPreempted,
	})
	p.Nominated, p.Device, p.HasPreempted = n.Name, device, true
	s.eng.AccountNomination(p, 1)
}

// assumeNotNominated releases the resources reserved for a nominated pod.
func (s *sharedState) assumeNotNominated(p *engine.Pod) {
	s.eng.AccountNomination(p, -1)
	s.undo = append(s.undo, undoEntry{op: opClearNomination, pod: p})
}

// assumeCordoned makes a node infeasible for all pods.
func (s *sharedState) assumeCordoned(n *engine.Node) {
	s.eng.Cordon(n)
	s.undo = append(s.undo, undoEntry{op: opCordon, node: n})
}

// savepoint returns the current position in the undo log, for rollbackTo.
func (s *sharedState) savepoint() int { return len(s.undo) }

// rollbackTo reverses the changes made since a savepoint, newest first.
func (s *sharedState) rollbackTo(savepoint int) {
	for _, entry := range slices.Backward(s.undo[savepoint:]) {
		switch entry.op {
		case opAssume:
			for _, c := range entry.volumes {
				s.binder.forgetBinding(c.Claim)
			}
			s.eng.AccountPod(entry.node, entry.alloc, false, -1)
		case opWithdraw:
			s.eng.AccountPod(entry.node, entry.alloc, false, 1)
		case opRemove:
			s.eng.AccountPod(entry.node, entry.alloc, entry.pod.Terminating, 1)
			s.accountEviction(entry.pod, -1)
		case opPreempt:
			s.eng.AccountVictim(entry.pod, entry.node, -1)
			s.accountEviction(entry.pod, -1)
		case opNominate:
			s.eng.AccountNomination(entry.pod, -1)
			entry.pod.Nominated, entry.pod.Device = entry.oldNominated, entry.alloc.Device
			entry.pod.HasPreempted = entry.hadPreempted
		case opClearNomination:
			s.eng.AccountNomination(entry.pod, 1)
		case opBindVolumes:
			for _, c := range entry.volumes {
				s.binder.forgetBinding(c.Claim)
			}
		case opCordon:
			s.eng.Uncordon(entry.node)
		}
	}

	s.undo = s.undo[:savepoint]
}

// rollbackAll reverses all tentative changes. It produces no events for [State.Changed], whichever lock the caller
// holds.
func (s *sharedState) rollbackAll() {
	events := s.eng.Events
	s.eng.Events = &s.simulatedEvents
	s.rollbackTo(0)
	s.eng.Events, s.undo = events, nil
}

// isPlanStillApplied reports whether the plan consists only of bindings, and the undo log holds exactly those.
func (s *State) isPlanStillApplied(plan *Plan) bool {
	others := len(plan.Volumes) + len(plan.Evict) + len(plan.Nominate) + len(plan.Release)
	return plan.state == s && others == 0 && plan.id == s.lastPlanID &&
		slices.EqualFunc(plan.Bind, s.undo, func(b Placement, t undoEntry) bool {
			return t.op == opAssume && b == Placement{podRefOf(t.pod), t.node.Name, t.alloc.Device}
		})
}

// commitUndoLog makes the assumed pods permanent and empties the log. It requires isPlanStillApplied. It bypasses the
// version history, so it also requires that s has no forks.
func (s *State) commitUndoLog(now int64) {
	for _, entry := range s.undo {
		s.indexMember(entry.pod, -1)
		entry.pod.Node, entry.pod.Device, entry.pod.AssignedAt = entry.node.Name, entry.alloc.Device, now
		s.indexMember(entry.pod, 1)
		entry.node.AppendPod(entry.pod)
		s.doubtNode(entry.node.Name)
		s.eng.NoteBoundMember(entry.pod, entry.node)
		s.pending--
		s.changeCount++
	}
	s.events.ClusterChanged = s.events.ClusterChanged || s.simulatedEvents.ClusterChanged && len(s.undo) > 0
	s.events.Counters |= s.simulatedEvents.Counters
	s.undo = nil
}

// exceedsBudgetSince reports whether a victim chosen after the savepoint exceeds a disruption budget.
func (s *sharedState) exceedsBudgetSince(savepoint int) bool {
	return slices.ContainsFunc(s.undo[savepoint:], func(k undoEntry) bool {
		return k.op == opPreempt && s.eng.ExceedsBudget(k.pod)
	})
}

// accountEviction marks a pod as about to be evicted and charges its budgets (delta 1), or reverses that (delta -1).
func (s *sharedState) accountEviction(p *engine.Pod, delta int32) {
	s.indexMember(p, -1)
	p.EvictionPlanned = delta > 0
	s.indexMember(p, 1)
	s.eng.AccountDisruption(p, delta)
	s.eng.InvalidateGang(p.Spec.Gang)
}
