package scheduler

import (
	"fmt"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// maxScannedNodes is the size of a domain up to which each member visits all its nodes, which saves building a class.
const maxScannedNodes = 64

// gangAttempt is one try at placing members of a gang. Its Plan joins the whole plan only if it succeeds.
type gangAttempt struct {
	todo    []*engine.Pod
	minPods int            // it needs so many, and at least those that the gang lacks
	within  string         // the topology of which the members must share a domain, or ""
	nodes   []*engine.Node // that domain; nil: one in which the gang runs

	mayWait bool        // members that wait for victims count too
	stays   bool        // with mayWait: a member that has a usable reservation takes no other room before NominateFor
	opts    PlanOptions // with mayWait

	anchor      *engine.Pod    // a member that others must be near to, or nil
	anchorNodes []*engine.Node // it must find free room on one of these
	anchorLeads bool           // it needs one of those others in turn, so its affinity is checked last

	Plan
	reserved map[Placement]bool // the reservations that were usable
	waiting  []Placement        // the members that wait for victims
	failed   []*engine.Pod      // the members that have neither a node nor a reservation, in the order of todo
}

// begin starts the attempt's part of a plan.
func (a *gangAttempt) begin(plan *Plan) {
	a.Plan = Plan{Unplaced: map[PodRef]Diagnosis{}, now: plan.now, reservedVolumes: plan.reservedVolumes}
	a.startedGangs = plan.startedGangs
	a.reserved, a.waiting = map[Placement]bool{}, nil
	if a.anchorLeads {
		a.leads = map[PodRef]engine.Template{podRefOf(a.anchor): a.anchor.Template}
	}
}

// addTo adds the attempt's decisions to the plan.
func (a *gangAttempt) addTo(plan *Plan) {
	plan.Bind, plan.Volumes = append(plan.Bind, a.Bind...), append(plan.Volumes, a.Volumes...)
	plan.Nominate, plan.Release = append(plan.Nominate, a.Nominate...), append(plan.Release, a.Release...)
	plan.Evict = append(plan.Evict, a.Evict...)
	maps.Copy(plan.leads, a.leads)
	maps.Copy(plan.Unplaced, a.Unplaced)
	if len(a.Bind) > 0 {
		plan.startedGangs[gangKeyOf(a.todo[0])] = true
	}
}

// countsOnOthers reports whether a pod has a required spread or affinity, which other members may help to meet.
func countsOnOthers(p *engine.Pod) bool { return p.Spec.CountsOnOthers }

// placeAtLeast places as many members as possible. If these are too few, it rolls back and returns false.
func (s *sharedState) placeAtLeast(plan *Plan, a gangAttempt) bool {
	if s.tryAttempt(plan, &a) {
		return true
	}
	if len(a.failed) == 0 {
		return false
	}

	// The member that a failed one must be near to has chosen its domain without regard to the others.
	failed := a.failed[0]
	anchor, label := engine.FindAnchor(failed, a.todo)
	if label == "" {
		return false
	}
	if slices.Contains(a.failed, anchor) {
		if !engine.NeedsMember(anchor, a.failed) {
			return false
		}
		// The affinities form a cycle. It takes only free room, since no reservation of its first member is usable.
		a.anchorLeads, a.mayWait, a.opts = true, false, PlanOptions{}
	}

	nodes := a.nodes
	if nodes == nil {
		nodes = s.eng.NodesNearGang(anchor.Template, a.within)
	}
	wanted := map[*engine.Spec]int64{failed.Spec: 0}
	wanted[anchor.Spec] = 1
	domains := engine.CandidateDomains(nodes, label, wanted)
	slices.Reverse(domains)

	return slices.ContainsFunc(domains[:min(len(domains), maxAnchorDomains)], func(domain []*engine.Node) bool {
		a.anchor, a.anchorNodes = anchor, domain
		return s.tryAttempt(plan, &a)
	})
}

// tryAttempt adds an attempt to the plan if it places or nominates enough members. Otherwise it rolls back.
func (s *sharedState) tryAttempt(plan *Plan, a *gangAttempt) bool {
	savepoint := s.savepoint()
	s.planMembers(plan, a)

	// A member may have preempted another one.
	minPods := max(a.minPods, s.missingMembers(s.gangs[gangKeyOf(a.todo[0])]))
	isAlone := slices.ContainsFunc(a.Bind, func(b Placement) bool { return s.lacksPartner(&a.Plan, b) })
	if len(a.Bind)+len(a.waiting) < minPods || slices.Contains(a.failed, a.anchor) || isAlone {
		s.rollbackTo(savepoint)
		return false
	}

	for _, b := range a.waiting {
		s.assumeOnlyNominated(b)
	}

	// The Queue would take room outside the domain for a missed change, and keep the member in its backoff for ever.
	if a.within != "" {
		for _, p := range a.failed {
			own, isDiagnosed := a.Unplaced[podRefOf(p)]
			if !isDiagnosed {
				own = s.diagnoseTemplate(p.Template)
			}
			why := fmt.Sprintf("whose domain takes no more (%s)", own)
			a.Unplaced[podRefOf(p)] = s.gangDiagnosis(gangKeyOf(p), why)
		}
	}

	// If the gang needs one member that must wait for victims, all wait.
	if len(a.Nominate) > 0 || len(a.Bind) < minPods || len(a.waiting) > 0 && !s.canStartAhead(a.Bind) {
		s.holdBack(a)
	}
	a.addTo(plan)
	return true
}

// templateOf returns the template to filter nodes with. That of a lead has no required affinity; call lacksPartner
// once its gang is placed.
func (plan *Plan) templateOf(p *engine.Pod) engine.Template {
	if plan.leads[podRefOf(p)] != p.Template { // a lead that has changed since the plan gets no exception
		return p.Template
	}
	return p.WithoutAffinity()
}

// lacksPartner reports whether a placement is that of a lead whose affinity the later members have not met.
func (s *sharedState) lacksPartner(plan *Plan, b Placement) bool {
	_, isLead := plan.leads[b.Pod]
	return isLead && !s.eng.MeetsAffinity(s.lookupPod(b.Pod).Template, s.eng.Node(b.Node))
}

// planMembers plans each member beside the earlier ones, and assumes that those which wait for victims have started.
// A member whose spread or affinity is not met yet gets another turn, for as long as others succeed.
func (s *sharedState) planMembers(plan *Plan, a *gangAttempt) {
	a.begin(plan)
	isPlaced, keepsReservations := map[*engine.Pod]bool{}, true
	for turn := a.todo; len(turn) > 0; {
		var later []*engine.Pod
		for _, p := range turn {
			isEarly := keepsReservations && countsOnOthers(p) && s.isNominated(p) && !s.canUseNomination(p, false)
			isPlaced[p] = !isEarly && s.planMember(a, p)
			if !isPlaced[p] && countsOnOthers(p) {
				later = append(later, p)
			}
		}

		if len(later) == len(turn) {
			if !keepsReservations || !slices.ContainsFunc(later, s.isNominated) {
				break
			}
			keepsReservations = false // no other member will make them usable
		}
		turn = later
	}

	a.failed = slices.DeleteFunc(slices.Clone(a.todo), func(p *engine.Pod) bool { return isPlaced[p] })
}

// planMember reports whether a member has got a node or a reservation.
func (s *sharedState) planMember(a *gangAttempt, p *engine.Pod) bool {
	s.releaseIfUnusable(&a.Plan, p, false) // a gang starts at once, so a member cannot wait for other preemptors
	a.reserved[nominationOf(p)] = s.isNominated(p)

	tmpl, nodes, opts, bound := a.templateOf(p), a.nodes, a.opts, len(a.Bind)
	if a.within != "" && (nodes == nil || len(nodes) > maxScannedNodes && bound > 0) {
		tmpl, nodes = s.eng.NearGang(tmpl, a.within), nil
	}
	if p == a.anchor {
		nodes, opts = a.anchorNodes, PlanOptions{}
	} else if a.stays && s.isNominated(p) && !s.isOverdue(p, a.now) {
		nodes = []*engine.Node{s.eng.Node(p.Nominated)}
	}
	delete(a.Unplaced, podRefOf(p))
	s.planPod(&a.Plan, p, tmpl, nodes, opts)
	if !a.mayWait || p == a.anchor || !s.isNominated(p) {
		return len(a.Bind) > bound
	}

	if why := a.Unplaced[podRefOf(p)]; why.Feasible > 0 { // the Queue would retry it after each backoff
		waits := s.gangDiagnosis(gangKeyOf(p), othersWait)
		waits.retryAt = why.retryAt
		a.Unplaced[podRefOf(p)] = waits
	}
	a.waiting = append(a.waiting, nominationOf(p))
	s.assumeStarted(p) // the next members must fit beside it
	return true
}

// canStartAhead reports whether each placed member fits beside the earlier ones alone. Its spread or affinity
// may have counted on a member that goes on waiting.
func (s *sharedState) canStartAhead(placed []Placement) bool {
	defer s.rollbackTo(s.savepoint())
	for _, b := range slices.Backward(placed) {
		p, n := s.lookupPod(b.Pod), s.eng.Node(b.Node)
		s.assumeWithdrawn(p, n, b.Device)
		if !s.eng.FitsPlacement(p, p.Template, n, b.Device) {
			return false
		}
	}
	return true
}

// holdBack turns the attempt's placements into reservations.
func (s *sharedState) holdBack(a *gangAttempt) {
	for _, b := range a.Bind {
		s.assumeOnlyNominated(b)
		a.Unplaced[b.Pod] = s.gangDiagnosis(gangKeyOf(a.todo[0]), othersWait)
		if !a.reserved[b] { // renewing it would be a change, which wakes the gang again
			a.Nominate = append(a.Nominate, b)
		}
	}
	a.Bind, a.Volumes = nil, nil
}

// assumeOnlyNominated turns a tentative placement into a nomination.
func (s *sharedState) assumeOnlyNominated(b Placement) {
	p, n := s.lookupPod(b.Pod), s.eng.Node(b.Node)
	s.assumeWithdrawn(p, n, b.Device)
	s.assumeNominated(p, n, b.Device)
}

// waitsForOthersVictims reports whether a gang has its reservations, but cannot start whatever the asked members find.
// Each of the others is woken when its victims are gone, when it fits elsewhere, and after NominateFor.
func (s *sharedState) waitsForOthersVictims(g *Gang, asked []*engine.Pod) bool {
	if s.missingMembers(g) == 0 || s.lacksReservations(g.Key()) {
		return false
	}

	isBlocked := func(p *engine.Pod) int { return int(engine.BoolToInt(s.eng.AwaitsResources(p))) }
	pending := s.gangMembers[g.Key()].pending
	spare := len(pending) - s.missingMembers(g)
	for _, p := range asked {
		spare += isBlocked(p) // only the others are to count below
	}
	for p := range pending {
		spare -= isBlocked(p)
		if spare < 0 {
			return true
		}
	}
	return false
}

// planWaitingMembers plans some members of a gang that goes on waiting. It changes nothing and returns false if one of
// them takes a new node, and that choice depends on where the others are.
func (s *sharedState) planWaitingMembers(plan *Plan, g *Gang, asked []*engine.Pod, opts PlanOptions) bool {
	savepoint, a := s.savepoint(), gangAttempt{todo: asked}
	a.begin(plan)
	for _, p := range asked {
		if s.isNominated(p) && s.hasReservedRoom(p) {
			a.Unplaced[podRefOf(p)] = s.gangDiagnosis(g.Key(), othersWait)
		} else {
			s.planPod(&a.Plan, p, p.Template, nil, opts)
		}
	}
	s.holdBack(&a)

	isTied := len(g.Within) > 0 || slices.ContainsFunc(asked, countsOnOthers)
	if len(a.Nominate) > 0 && isTied || s.lacksReservations(g.Key()) {
		s.rollbackTo(savepoint)
		return false
	}
	a.addTo(plan)
	return true
}

// hasReservedRoom reports whether a nominated member fits on its node now, apart from its spreads and affinity.
func (s *sharedState) hasReservedRoom(p *engine.Pod) bool {
	n := s.eng.Node(p.Nominated)
	return n.Known && s.eng.FitsInTurn(p, n)
}
