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
//  1. Tentative changes are made only by the assume… methods in this file, under lockForSimulation. Each appends an
//     entry that says how to reverse it. (The engine's own dry runs restore everything before they return.)
//  2. To abandon part of a simulation, take a savepoint and roll back to it.
//  3. The log is empty whenever mu is free, with one exception: Plan leaves its entries applied. If Commit of that plan
//     comes next, commitUndoLog keeps them, and each node changes once instead of three times (apply, undo, apply). Any
//     call that could observe them rolls them back first; see lock.go.
//  4. The log is empty during a permanent change (applyMutation) and during a switch between forks (checkOutVersion).
//     So tentative changes never enter the version history.

// undoEntry records one tentative change. Those of assumePod and assumeRemoved are frequent, so they are plain data.
type undoEntry struct {
	node      *engine.Node
	pod       *engine.Pod
	alloc     engine.Allocation
	isRemoval bool
	account   func(delta int32) // for any other change, which it reverses with -1
}

// logChange appends to the log. It doubles a full one, which append would copy again after each further quarter.
func (s *sharedState) logChange(entry undoEntry) {
	if len(s.undo) == cap(s.undo) {
		s.undo = slices.Grow(s.undo, len(s.undo))
	}
	s.undo = append(s.undo, entry)
}

// assumeReversible makes a change with delta 1. A rollback reverses it with -1.
func (s *sharedState) assumeReversible(account func(delta int32)) {
	account(1)
	s.logChange(undoEntry{account: account})
}

// assumePod charges a pod of a template to a feasible node, and binds those of its claims that have no assumed binding.
// p is nil for a hypothetical replica.
func (s *sharedState) assumePod(p *engine.Pod, tmpl engine.Template, n *engine.Node, device int32) {
	s.assumeVolumes(s.chooseVolumes(tmpl, n))
	alloc := engine.Allocation{Template: tmpl, Device: device}
	s.eng.AccountPod(n, alloc, false, 1)
	s.logChange(undoEntry{node: n, pod: p, alloc: alloc})
}

// assumeVolumes binds claims without placing their pod.
func (s *sharedState) assumeVolumes(volumes []VolumeChoice) {
	if len(volumes) > 0 {
		s.binder.assumeBindings(volumes)
		s.logChange(undoEntry{account: func(int32) { s.binder.forgetBindings(volumes) }})
	}
}

// assumeWithdrawn takes a pod of assumePod off its node again. Its volume bindings stay.
func (s *sharedState) assumeWithdrawn(p *engine.Pod, n *engine.Node, device int32) {
	alloc := engine.Allocation{Template: p.Template, Device: device}
	s.assumeReversible(func(delta int32) { s.eng.AccountPod(n, alloc, false, -delta) })
}

// assumeRemoved takes a bound pod off its node. Any pod may use the freed resources.
func (s *sharedState) assumeRemoved(p *engine.Pod) {
	n, alloc := s.eng.Node(p.Node), engine.Allocation{Template: p.Template, Device: p.Device}
	s.eng.AccountPod(n, alloc, p.Terminating, -1)
	s.accountEviction(p, 1)
	s.logChange(undoEntry{node: n, pod: p, alloc: alloc, isRemoval: true})
}

// assumePreempted makes a bound pod a victim. Only preemptors may count on the freed resources.
func (s *sharedState) assumePreempted(p *engine.Pod) {
	s.assumeReversible(func(delta int32) {
		s.eng.AccountVictim(p, s.eng.Node(p.Node), delta)
		s.accountEviction(p, delta)
	})
}

// assumeNominated reserves resources on a node for a pending pod that has no reservation.
func (s *sharedState) assumeNominated(p *engine.Pod, n *engine.Node, device int32) {
	oldNode, oldDevice, hadPreempted := p.Nominated, p.Device, p.HasPreempted
	p.Nominated, p.Device, p.HasPreempted = n.Name, device, true
	s.eng.AccountNomination(p, 1)
	s.logChange(undoEntry{account: func(int32) {
		s.eng.AccountNomination(p, -1)
		p.Nominated, p.Device, p.HasPreempted = oldNode, oldDevice, hadPreempted
	}})
}

// assumeNotNominated releases the resources reserved for a pod, if there are any.
func (s *sharedState) assumeNotNominated(p *engine.Pod) {
	if s.isNominated(p) {
		s.assumeReversible(func(delta int32) { s.eng.AccountNomination(p, -delta) })
	}
}

// assumeCordoned makes a node infeasible for all pods.
func (s *sharedState) assumeCordoned(n *engine.Node) {
	s.assumeReversible(func(delta int32) { s.eng.SetCordoned(n, delta > 0) })
}

// savepoint returns the current position in the undo log, for rollbackTo.
func (s *sharedState) savepoint() int { return len(s.undo) }

// rollbackTo reverses the changes made since a savepoint, newest first.
func (s *sharedState) rollbackTo(savepoint int) {
	for _, entry := range slices.Backward(s.undo[savepoint:]) {
		switch {
		case entry.account != nil:
			entry.account(-1)
		case entry.isRemoval:
			s.eng.AccountPod(entry.node, entry.alloc, entry.pod.Terminating, 1)
			s.accountEviction(entry.pod, -1)
		default:
			s.eng.AccountPod(entry.node, entry.alloc, false, -1)
		}
	}

	clear(s.undo[savepoint:]) // the entries would keep deleted nodes in memory
	s.undo = s.undo[:savepoint]
}

// rollbackAll reverses all tentative changes. It produces no events for [State.Changed], whichever lock the caller
// holds.
func (s *sharedState) rollbackAll() {
	events := s.eng.Events
	s.eng.Events = &s.simulatedEvents
	s.rollbackTo(0)
	s.eng.Events = events
	if cap(s.undo) > 256 { // a short log is kept for the next call
		s.undo = nil
	}
}

// isPlanStillApplied reports whether the plan consists only of bindings, and the undo log holds exactly those.
func (s *State) isPlanStillApplied(plan *Plan) bool {
	others := len(plan.Volumes) + len(plan.Evict) + len(plan.Nominate) + len(plan.Release)
	return plan.state == s && others == 0 && plan.id == s.lastPlanID &&
		slices.EqualFunc(plan.Bind, s.undo, func(b Placement, t undoEntry) bool {
			return t.pod != nil && !t.isRemoval && b == Placement{podRefOf(t.pod), t.node.Name, t.alloc.Device}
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

// accountEviction marks a pod as about to be evicted and charges its budgets (delta 1), or reverses that (delta -1).
func (s *sharedState) accountEviction(p *engine.Pod, delta int32) {
	s.indexMember(p, -1)
	p.EvictionPlanned = delta > 0
	s.indexMember(p, 1)
	s.eng.AccountDisruption(p, delta)
	s.eng.InvalidateGang(p.Spec.Gang)
}
