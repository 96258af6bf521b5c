package scheduler

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Reasons why Commit drops a placement.
var (
	// ErrNoPod means that the pod is deleted, finished, terminating or gated.
	ErrNoPod  = errors.New("scheduler: no such pod")
	ErrBound  = errors.New("scheduler: pod is bound") // the pod was bound in the meantime
	ErrNoNode = errors.New("scheduler: no such node") // the node was deleted
	// ErrNoRoom means that other pods came first, or that the node or a quota has changed.
	ErrNoRoom = errors.New("scheduler: pod no longer fits on the node")
	ErrGang   = errors.New("scheduler: too few pods of the gang could be bound")
	// ErrBudget means that a disruption budget no longer allows the evictions that were planned.
	ErrBudget = errors.New("scheduler: disruption budget is used up")
)

// ErrForeign is returned by Commit for a plan from an unrelated State, a plan that the caller constructed, or the zero
// Plan.
var ErrForeign = errors.New("scheduler: plan of another state")

// Dropped is a placement that Commit did not apply, with the reason.
type Dropped struct {
	Placement
	Err error // ErrNoPod, ErrBound, ErrNoNode, ErrNoRoom, ErrGang or ErrBudget
}

// Commit applies a plan to the State. Commit returns the placements that no longer fit; the others stay. Commit never
// overcommits a node, whatever has changed since Plan. Victims are marked as terminating, and keep their resources
// until they are deleted. A nomination is dropped too if its pod can no longer use it, or if a budget no longer allows
// its victims. The victims For that pod must not be evicted, nor a victim that is itself dropped: a member of an
// incomplete gang whose budget is used up. The only error is ErrForeign, in which case nothing has changed.
func (s *State) Commit(plan Plan) (dropped []Dropped, err error) {
	s.lockForRead()
	defer s.mu.Unlock()

	if plan.state == nil || plan.state.sharedState != s.sharedState {
		return nil, ErrForeign
	}

	// Members are placed one by one, each on its best node. So a gang may fit once another pod has taken that node.
	if len(plan.Bind) > 0 && len(s.waitingGangs)+len(s.unfitGangs) > 0 {
		s.events.ClusterChanged = true
	}

	s.noteNewVictims(&plan)
	if s.liveStates.Load() == 1 && s.isPlanStillApplied(&plan) {
		s.commitUndoLog(plan.now)
		return nil, nil
	}

	s.rollbackAll()
	isStale := plan.state != s || plan.version != s.changeCount
	s.commitReleases(&plan)

	// The filters would repeat what Plan has found, but miss the preemptions that a placement has counted on.
	isChecked := !isStale && slices.Equal(plan.Bind, plan.planned)
	for _, b := range plan.Bind {
		if err := s.commitPlacement(b, &plan, isChecked); err != nil {
			dropped = append(dropped, Dropped{b, err})
		}
	}

	dropped = s.unbindIncompleteGangs(&plan, dropped)
	if isStale && len(plan.Nominate)+len(plan.Evict) > 0 {
		dropped = append(dropped, s.dropUnusableNominations(&plan)...)
	}

	s.commitPreemptions(&plan)
	return dropped, nil
}

// dropUnusableNominations removes from the plan the nominations that their pods can no longer use, with their victims.
func (s *State) dropUnusableNominations(plan *Plan) (dropped []Dropped) {
	plan.Nominate, plan.Evict = slices.Clone(plan.Nominate), slices.Clone(plan.Evict)
	for { // one preemptor may have counted on the victims of another
		failed := s.tryNominations(plan)
		if len(failed) == 0 {
			return dropped
		}

		for _, b := range plan.Nominate {
			if err := failed[b.Pod]; err != nil {
				dropped = append(dropped, Dropped{b, err})
			}
		}
		for _, e := range plan.Evict {
			if err := failed[e.Pod]; err != nil && e.For == (PodRef{}) {
				dropped = append(dropped, Dropped{Placement{Pod: e.Pod, Node: e.Node}, err})
			}
		}
		for ref := range failed {
			if p := s.lookupPod(ref); p != nil && isPending(p) {
				s.released[ref] = struct{}{} // its diagnosis says that it waits for victims
			}
		}

		plan.Nominate = slices.DeleteFunc(plan.Nominate, func(b Placement) bool { return failed[b.Pod] != nil })
		plan.Evict = slices.DeleteFunc(plan.Evict, func(e Eviction) bool { return failed[cmp.Or(e.For, e.Pod)] != nil })
	}
}

// tryEvictions assumes the plan's victims. It returns the preemptors whose victims exceed a budget further than
// planned, and likewise all members of incomplete gangs.
func (s *State) tryEvictions(plan *Plan) map[PodRef]error {
	failed, failedGangs := map[PodRef]error{}, map[string]bool{}
	for _, e := range plan.Evict {
		p := s.lookupVictim(e)
		if p == nil {
			continue
		}

		s.assumePreempted(p)
		switch {
		case !s.eng.ExceedsOverdrafts(p, plan.overdrafts):
		case e.For != PodRef{}:
			failed[e.For] = ErrBudget
		default:
			failed[e.Pod], failedGangs[gangKeyOf(p)] = ErrBudget, true
		}
	}

	for _, e := range plan.Evict {
		if p := s.lookupPod(e.Pod); p != nil && e.For == (PodRef{}) && failedGangs[gangKeyOf(p)] {
			failed[e.Pod] = ErrBudget
		}
	}
	return failed
}

// tryNominations returns the failures of tryEvictions, or else the plan's nominated pods that could not start once its
// victims are gone, with the reasons.
func (s *State) tryNominations(plan *Plan) map[PodRef]error {
	defer s.rollbackAll()
	failed := s.tryEvictions(plan)
	if len(failed) > 0 {
		return failed
	}

	var nominees []*engine.Pod
	for _, b := range plan.Nominate {
		p, n, err := s.lookupPlacement(b)
		if err != nil {
			failed[b.Pod] = err
			continue
		}
		s.assumeNotNominated(p)
		s.assumeNominated(p, n, b.Device)
		nominees = append(nominees, p)
	}

	for _, p := range slices.Backward(nominees) { // the earlier ones had the first choice
		if key := gangKeyOf(p); key != "" && s.lacksReservations(key) {
			failed[podRefOf(p)] = ErrGang
		} else if !s.canUseNomination(p, true) {
			failed[podRefOf(p)] = ErrNoRoom
			s.assumeNotNominated(p)
		}
	}
	return failed
}

// lookupPlacement returns the pod and the node of a placement, unless the pod is not pending or the node is gone.
func (s *State) lookupPlacement(b Placement) (*engine.Pod, *engine.Node, error) {
	p, n := s.lookupPod(b.Pod), s.eng.Node(b.Node)
	switch {
	case p == nil || p.Finished || p.Terminating:
		return nil, nil, ErrNoPod
	case p.Node != "":
		return nil, nil, ErrBound
	case !isPending(p):
		return nil, nil, ErrNoPod
	case n == nil || !n.Known:
		return nil, nil, ErrNoNode
	}
	return p, n, nil
}

// commitPlacement runs the filters again, unless isChecked, and binds the pod, or returns why it cannot.
func (s *State) commitPlacement(b Placement, plan *Plan, isChecked bool) error {
	p, n, err := s.lookupPlacement(b)
	if err != nil {
		return err
	}

	if !isChecked && (!s.eng.FitsPlacement(p, plan.templateOf(p), n, b.Device) || s.eng.ExceededQuotaFor(p) != "") {
		return ErrNoRoom
	}

	chosen := s.chooseVolumesBeside(p, n, plan.reservedVolumes[b.Pod])
	if slices.ContainsFunc(chosen, func(c VolumeChoice) bool { return !slices.Contains(plan.Volumes, c) }) {
		return ErrNoRoom // the planned volumes are no longer the ones that it would get
	}

	next := *p
	next.Node, next.Device, next.AssignedAt, next.Nominated = b.Node, b.Device, plan.now, ""
	s.applyMutation(&podMutation{ref: b.Pod, pod: &next, volumes: chosen})
	return nil
}

// Fits reports whether a bound pod would be placed where it is: its node exists and passes all filters, and its device
// and its quotas have room for it beside the other pods. Its gang must have its minimum. Use Fits before you store a
// committed placement, if the State has changed since Commit.
func (s *State) Fits(ref PodRef) bool {
	s.lockForSimulation()
	defer s.endSimulation()

	p := s.lookupPod(ref)
	if p == nil || p.Node == "" || p.Finished {
		return false
	}

	n := s.eng.Node(p.Node)
	if !n.Known || s.isIncomplete(gangKeyOf(p)) {
		return false
	}

	// A later preemptor that can start beside the pod has reserved the room of its victims, and not the pod's.
	if !p.Terminating {
		isInTheWay := func(o *engine.Pod) bool { return !s.canUseNomination(o, true) }
		for _, o := range slices.DeleteFunc(slices.Clone(s.eng.NomineesOn(p.Node)), isInTheWay) {
			s.assumeNotNominated(o)
		}
	}

	s.assumeRemoved(p)
	return s.eng.ExceededQuota(p.Template) == "" && s.eng.FitsPlacement(p, p.Template, n, p.Device)
}

// Unbind reverses a committed placement whose binding failed. If the pod is bound to that node, it becomes pending
// again. A pod that has preempted is nominated to the node, or its victims' successors would take the room and be
// evicted in turn. If the pod was chosen as a victim, its budgets get that eviction back.
func (s *State) Unbind(b Placement) {
	s.lockForWrite()
	defer s.mu.Unlock()

	p := s.lookupPod(b.Pod)
	if p == nil || p.Node != b.Node || b.Node == "" || p.Finished {
		return
	}

	s.chargeBudgets(p, false)
	next := *p
	next.Node, next.Nominated = "", b.Node
	if !p.HasPreempted || !isPending(&next) {
		s.rebindPod(p, Placement{})
		return
	}
	s.applyMutation(&podMutation{ref: b.Pod, pod: &next})
}

// rebindPod binds a pod to a node and a device, or unbinds it for the zero Placement.
func (s *State) rebindPod(p *engine.Pod, to Placement) {
	next := *p
	next.Node, next.Device, next.AssignedAt, next.Nominated = to.Node, to.Device, 0, ""
	s.applyMutation(&podMutation{ref: podRefOf(p), pod: &next})
}

// lookupVictim returns the pod of an eviction, or nil if it no longer runs on that node.
func (s *State) lookupVictim(e Eviction) *engine.Pod {
	if p := s.lookupPod(e.Pod); p != nil && p.Node == e.Node && isRunning(p) {
		return p
	}
	return nil
}

// commitPreemptions charges the plan's victims to their budgets, marks them as terminating, and stores its nominations.
func (s *State) commitPreemptions(plan *Plan) {
	for _, e := range plan.Evict {
		if p := s.lookupVictim(e); p != nil {
			s.chargeBudgets(p, true)
		}
	}

	isOverdrawn := func(c engine.BudgetCharge) bool { return c.Left < 0 }
	for _, e := range plan.Evict {
		if p := s.lookupVictim(e); p != nil {
			next := *p
			next.Terminating, next.IsBeyondBudget = true, slices.ContainsFunc(s.eng.BudgetCharges(p), isOverdrawn)
			s.applyMutation(&podMutation{ref: e.Pod, pod: &next})
		}
	}

	for _, b := range plan.Nominate {
		if p := s.lookupPod(b.Pod); p != nil && isPending(p) {
			next := *p
			next.Nominated, next.Device, next.AssignedAt, next.HasPreempted = b.Node, b.Device, plan.now, true
			next.Abandoned = listAbandoned(p, b.Node)
			s.applyMutation(&podMutation{ref: b.Pod, pod: &next})
		}
	}
}

// unbindIncompleteGangs reverses Commit's bindings for gangs that ended up below their minimum, because placements were
// dropped or the gang has changed. It does the same if a lead has ended up without its partner.
func (s *State) unbindIncompleteGangs(plan *Plan, dropped []Dropped) []Dropped {
	out := map[PodRef]bool{}
	for _, d := range dropped {
		out[d.Pod] = true
	}

	incomplete := map[string]bool{}
	for _, b := range plan.Bind {
		if p := s.lookupPod(b.Pod); !out[b.Pod] && (s.isIncomplete(gangKeyOf(p)) || s.lacksPartner(plan, b)) {
			incomplete[gangKeyOf(p)] = true
		}
	}

	for _, b := range plan.Bind {
		if p := s.lookupPod(b.Pod); !out[b.Pod] && incomplete[gangKeyOf(p)] {
			s.rebindPod(p, Placement{})
			dropped = append(dropped, Dropped{b, ErrGang})
		}
	}

	return dropped
}

// noteNewVictims has the Queue look at the nodes of gang members that an unplaced pod of the plan outranks. A gang is
// planned at its highest priority, so they may have taken that pod's room, and are victims only once they are bound.
func (s *State) noteNewVictims(plan *Plan) {
	highest := int32(math.MinInt32)
	for ref, why := range plan.Unplaced {
		if p := s.lookupPod(ref); p != nil && why.preemption != "" {
			highest = max(highest, p.Spec.Priority)
		}
	}
	if highest == math.MinInt32 {
		return
	}

	for _, b := range plan.Bind {
		if p := s.lookupPod(b.Pod); p != nil && p.Spec.Gang != "" && p.Spec.Priority < highest {
			s.events.NoteImproved(b.Node)
		}
	}
}
