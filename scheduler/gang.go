package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Gang is a group of pods that is scheduled all or nothing (PodGroup, KEP-4671). No member is placed until Min members
// can run, counting the members that already run or have finished. Waiting members hold no resources, except
// while the gang waits for its victims. Before a gang runs a second time, delete its finished members, or give the gang
// a new name.
type Gang struct {
	Namespace, Name string
	Min             int

	// Within lists topology keys, narrowest first, for example rack and then block. The gang goes to the tightest
	// domain of the first topology in which all its pods fit. If no domain fits, the pods may go anywhere. With
	// Required, the pods stay pending instead, and do not preempt.
	Within   []string
	Required bool
}

// maxGangDomains is how many domains of one topology are tried for a gang.
const maxGangDomains = 64

// othersWait is the diagnosis of a member that has room, while its gang waits for victims.
const othersWait = "whose others wait for room"

// Key returns namespace/name.
func (g Gang) Key() string { return g.Namespace + "/" + g.Name }

// Validate returns a [*clusterparts.FieldError] for each invalid field, joined.
func (g Gang) Validate() error {
	c := newValidator("Gang " + g.Key())
	c.checkNameSyntax("metadata.namespace", g.Namespace, manifest.DNSLabel)
	c.checkNameSyntax("metadata.name", g.Name, manifest.DNSSubdomain)
	if g.Min < 1 {
		c.Add("Min", "must be at least 1")
	}

	for _, key := range g.Within {
		c.checkLabelKey("Within", key)
	}

	if g.Required && len(g.Within) == 0 {
		c.Add("Required", "needs Within")
	}

	return c.Err()
}

// SetGang adds or replaces a gang. Pods that name an unknown gang stay pending. An invalid gang is rejected with the
// error of [Gang.Validate].
func (s *State) SetGang(new Gang) error {
	new.Within = slices.Clone(new.Within)
	return s.applyIfValid(new.Validate(), gangMutation(new.Key(), &new))
}

// DeleteGang removes a gang by its Key. An unknown key is not an error.
func (s *State) DeleteGang(key string) error {
	s.lockForWrite()
	defer s.mu.Unlock()
	if s.gangs[key] != nil {
		s.applyMutation(gangMutation(key, nil))
	}
	return nil
}

// gangMutation sets a gang, or deletes it if g is nil.
func gangMutation(key string, g *Gang) mutation {
	return &valueMutation[*Gang]{g, func(s *sharedState, g *Gang) *Gang {
		old := s.gangs[key]
		s.gangs[key] = g
		if g == nil {
			delete(s.gangs, key)
		}

		s.doubtGang(key)
		s.eng.Events.ClusterChanged = true
		return old
	}}
}

// gangKeyOf returns the key of a pod's gang, or "".
func gangKeyOf(p *engine.Pod) string { return p.Spec.Gang }

// gangMembers indexes the pods of one gang, so that an event of one member costs no visit to the others.
type gangMembers struct {
	pending, running map[*engine.Pod]struct{}
	finished, all    int
}

// indexMember adds a pod to its gang's index (delta 1), or removes it (delta -1). Remove it before a change in place.
func (s *sharedState) indexMember(p *engine.Pod, delta int) {
	key := gangKeyOf(p)
	if key == "" {
		return
	}

	members := s.gangMembers[key]
	members.all += delta
	switch {
	case p.Finished:
		members.finished += delta
	case isPending(p):
		members.pending = engine.WithMember(members.pending, p, delta > 0)
	case isRunning(p):
		members.running = engine.WithMember(members.running, p, delta > 0)
	}

	s.gangMembers[key] = members
	if members.all == 0 {
		delete(s.gangMembers, key)
	}
}

// runningMembers returns the gang's bound pods that are not finished, terminating or about to be evicted.
func (s *sharedState) runningMembers(key string) []*engine.Pod {
	return slices.Collect(maps.Keys(s.gangMembers[key].running))
}

// missingMembers returns how many members a gang lacks to reach its minimum. Running and finished members count.
func (s *sharedState) missingMembers(g *Gang) int {
	return max(g.Min-s.countPresentMembers(g.Key()), 0)
}

func (s *sharedState) countPresentMembers(key string) int {
	return len(s.gangMembers[key].running) + s.gangMembers[key].finished
}

func isRunning(p *engine.Pod) bool {
	return p.Node != "" && !p.Finished && !p.Terminating && !p.EvictionPlanned
}

func (s *sharedState) pendingMembers(key string) []*engine.Pod {
	return slices.Collect(maps.Keys(s.gangMembers[key].pending))
}

// explainShortGang returns why no room would let a gang start, or "" if it exists and has enough pods.
func (s *sharedState) explainShortGang(key string) string {
	switch g := s.gangs[key]; {
	case g == nil:
		return "that is not there"
	case len(s.gangMembers[key].pending) < s.missingMembers(g):
		return "with too few pods"
	}
	return ""
}

// isStillShort reports whether a diagnosis from explainShortGang is current.
func (s *State) isStillShort(d *Diagnosis) bool {
	s.lockForWrite()
	defer s.mu.Unlock()
	return s.explainShortGang(d.gang) == d.shortage
}

// orderMembers sorts pending pods of a gang. The most constrained go first, and among those the largest, since small
// ones can fill the gaps.
func (s *sharedState) orderMembers(todo []*engine.Pod) []*engine.Pod {
	feasible, sizes := s.eng.CountFeasibleNodes(todo), relativeSizes(todo)
	slices.SortFunc(todo, func(a, b *engine.Pod) int {
		return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority), cmp.Compare(feasible[a.Spec], feasible[b.Spec]),
			cmp.Compare(sizes[b.Spec], sizes[a.Spec]), comparePodRefs(podRefOf(a), podRefOf(b)))
	})
	return todo
}

// relativeSizes returns the size of each spec: the sum of its requests, each relative to the largest among the pods.
func relativeSizes(pods []*engine.Pod) map[*engine.Spec]float64 {
	sizes, largest := map[*engine.Spec]float64{}, Resources{}
	for _, p := range pods {
		if _, isKnown := sizes[p.Spec]; isKnown {
			continue
		}

		sizes[p.Spec] = 0
		for name, amount := range compiledSpecOf(p.Spec).pod.Requests {
			largest[name] = max(largest[name], amount, 1)
		}
	}

	for _, name := range keysInOrder(largest) {
		for spec := range sizes {
			sizes[spec] += float64(compiledSpecOf(spec).pod.Requests[name]) / float64(largest[name])
		}
	}
	return sizes
}

// canPlaceGang reports whether planGang would bind or nominate a gang's minimum.
func (s *sharedState) canPlaceGang(key string, now int64, opts PlanOptions) bool {
	defer s.rollbackTo(s.savepoint())

	trial := Plan{Unplaced: map[PodRef]Diagnosis{}, now: now}
	return s.explainShortGang(key) == "" &&
		s.placeGang(&trial, s.gangs[key], s.orderMembers(s.pendingMembers(key)), opts)
}

// planGang places enough of a gang's pending pods to reach its minimum, or none. Members arrive, and their victims
// leave, one by one. So it plans only the members that were asked for, unless the others could start with them.
func (s *sharedState) planGang(plan *Plan, key string, asked []*engine.Pod, opts PlanOptions) {
	refuse := func(members []*engine.Pod, why Diagnosis) {
		for _, p := range members {
			plan.Unplaced[podRefOf(p)] = why
		}
	}

	if shortage := s.explainShortGang(key); shortage != "" {
		why := s.gangDiagnosis(key, shortage)
		why.shortage = shortage
		s.planGangRelease(plan, key)
		refuse(asked, why)
		return
	}

	g, todo, unplaced := s.gangs[key], asked, len(plan.Unplaced)
	defer func() {
		if len(plan.Unplaced) > unplaced {
			s.lockedBy.waitingGangs[key] = struct{}{}
		}
	}()

	if s.waitsForOthersVictims(g, asked) {
		refuse(asked, s.gangDiagnosis(key, othersWait))
		return
	}
	if s.missingMembers(g) > 0 || slices.ContainsFunc(asked, s.isAffectedFromAfar) {
		todo = s.pendingMembers(key)
	}

	if !s.placeGang(plan, g, s.orderMembers(todo), opts) {
		why := s.explainUnfitGang(g, todo)
		if holder := s.findReservationAgainst(todo); holder != "" {
			why += "; room is reserved for a preemptor, such as " + holder
		}
		s.evictUnfitGang(plan, g, opts)
		s.planGangRelease(plan, key)
		refuse(todo, s.gangDiagnosis(key, why))
	}
}

func (s *sharedState) isAffectedFromAfar(p *engine.Pod) bool {
	return s.eng.IsAffectedFromAfar(p.Template)
}

// waitsForOthersVictims reports whether the asked members have their reserved room, but too many others still lack
// theirs. Each of those is woken when its victims are gone, when it fits elsewhere, and after NominateFor.
func (s *sharedState) waitsForOthersVictims(g *Gang, asked []*engine.Pod) bool {
	hasVictims := func(p *engine.Pod) bool {
		return s.isNominated(p) && s.eng.Node(p.Nominated).HasLeavingPods(p.Spec.Priority) && !s.hasReservedRoom(p)
	}
	lacksRoom := func(p *engine.Pod) bool { return !s.isNominated(p) || !s.hasReservedRoom(p) }
	if s.missingMembers(g) == 0 || s.lacksReservations(g.Key()) || slices.ContainsFunc(asked, lacksRoom) {
		return false
	}

	pending := s.gangMembers[g.Key()].pending
	spare := len(pending) - s.missingMembers(g)
	for p := range pending {
		spare -= int(engine.BoolToInt(hasVictims(p)))
		if spare < 0 {
			return true
		}
	}
	return false
}

// hasReservedRoom reports whether a nominated member fits on its node now, apart from the constraints that the other
// members may help to meet.
func (s *sharedState) hasReservedRoom(p *engine.Pod) bool {
	n := s.eng.Node(p.Nominated)
	if !n.Known {
		return false
	}

	filter := Filter(s.eng.FilterNodeForPod(p, n).Filter)
	return filter == "" || filter == FilterSpread || filter == FilterAffinity
}

// evictUnfitGang evicts a gang that runs in part and cannot be completed, since it only blocks other pods.
func (s *sharedState) evictUnfitGang(plan *Plan, g *Gang, opts PlanOptions) {
	if opts.Preempt == "" && !opts.EvictIncompleteGangs {
		return
	}

	savepoint, evictions := s.savepoint(), len(plan.Evict)
	s.evictIncompleteGang(plan, g, PodRef{})
	if opts.Preempt != PreemptLower && s.exceedsBudgetSince(savepoint) {
		s.rollbackTo(savepoint)
		plan.Evict = plan.Evict[:evictions]
	}
}

// explainUnfitGang is for a gang that has enough pods and could not be placed.
func (s *sharedState) explainUnfitGang(g *Gang, todo []*engine.Pod) string {
	switch {
	case g.Required && !slices.ContainsFunc(g.Within, s.anyNodeHasLabel):
		return "that needs nodes with the label " + strings.Join(g.Within, " or ")
	case len(g.Within) > 0 && len(s.gangDomains(g.Within[0], todo[:1])) == maxGangDomains:
		return fmt.Sprintf("that has no room together in the %d tightest domains", maxGangDomains)
	}
	return "that has no room together"
}

// findReservationAgainst returns the key of a pod outside the gang that has reserved room which the first of the
// members could use, or "".
func (s *sharedState) findReservationAgainst(members []*engine.Pod) string {
	if len(s.eng.NominatedPods) == 0 {
		return ""
	}

	defer s.rollbackTo(s.savepoint())
	for i, p := range members {
		s.clearNominations(p, i == 0)
	}

	if holder := s.eng.FindQuotaHolder(members[0]); holder != nil && s.eng.ExceededQuotaFor(members[0]) != "" {
		return podRefOf(holder).String()
	}

	var holders []string
	for r := range s.diagnoseTemplate(members[0].Template).Refused {
		if r.Filter == FilterReserved {
			holders = append(holders, r.Detail)
		}
	}
	slices.Sort(holders)
	return cmp.Or(holders...)
}

func (s *sharedState) anyNodeHasLabel(key string) bool {
	for _, n := range s.nodes {
		if _, has := n.Labels[key]; has {
			return true
		}
	}
	return false
}

// gangDiagnosis explains why a gang is not placed. Its state is nil, so that a Queue retries the gang after any change.
func (s *sharedState) gangDiagnosis(key, why string) Diagnosis {
	return Diagnosis{
		Nodes:   len(s.nodes),
		Refused: map[Refusal]int{{FilterGang, why}: len(s.nodes)},
		class:   "gang",
		gang:    key,
	}
}

// placeGang tries the gang's topologies from the narrowest to the widest, and reports whether it succeeded.
func (s *sharedState) placeGang(plan *Plan, g *Gang, todo []*engine.Pod, opts PlanOptions) bool {
	if s.placeInTightestDomain(plan, g, todo, s.gangDomains) {
		return true
	}
	if !g.Required {
		return s.placeAtLeast(plan, todo, nil, max(s.missingMembers(g), 1), opts)
	}

	// As for a single pod, room that is reserved for lower priorities is the last resort.
	return s.eng.LowestNominee() < todo[0].Spec.Priority &&
		s.placeInTightestDomain(plan, g, todo, s.outrankingDomains)
}

// placeInTightestDomain places all pending members in one domain. For a Required gang, its minimum will do in the
// widest topology.
func (s *sharedState) placeInTightestDomain(
	plan *Plan, g *Gang, todo []*engine.Pod,
	listDomains func(label string, todo []*engine.Pod) [][]*engine.Node,
) bool {
	place := func(label string, minPods int) bool {
		return slices.ContainsFunc(listDomains(label, todo[:minPods]), func(nodes []*engine.Node) bool {
			return s.placeAtLeast(plan, todo, nodes, minPods, PlanOptions{})
		})
	}

	for _, label := range g.Within {
		if place(label, len(todo)) {
			return true
		}
	}
	return g.Required && place(g.Within[len(g.Within)-1], max(s.missingMembers(g), 1))
}

// outrankingDomains is gangDomains without the nominations that the first of the pods outranks.
func (s *sharedState) outrankingDomains(label string, todo []*engine.Pod) [][]*engine.Node {
	defer s.rollbackTo(s.savepoint())
	s.clearNominations(todo[0], true)
	return s.gangDomains(label, todo)
}

// gangDomains returns the domains of a topology that may fit the pods, tightest first. If members already run, only
// their domains qualify.
func (s *sharedState) gangDomains(label string, todo []*engine.Pod) [][]*engine.Node {
	wanted := map[*engine.Spec]int64{}
	for _, p := range todo {
		wanted[p.Spec]++
	}

	among := map[string]bool{}
	for p := range s.gangMembers[gangKeyOf(todo[0])].running {
		if n := s.nodes[p.Node]; n != nil {
			among[n.Labels[label]] = true
		}
	}

	return s.eng.CandidateDomains(label, wanted, among, maxGangDomains)
}

// placeAtLeast places as many pods as possible on the given nodes (nil: any node). If these are fewer than minPods,
// counting those that wait for victims, it rolls back and returns false.
func (s *sharedState) placeAtLeast(
	plan *Plan, todo []*engine.Pod, nodes []*engine.Node, minPods int, opts PlanOptions,
) bool {
	savepoint := s.savepoint()
	part, reserved, waiting := s.planMembers(plan, todo, nodes, opts, false)

	// A member that moves to free room may cost the next ones their reservations. That is worth neither new victims
	// nor the gang's minimum.
	placed := len(part.Bind) + len(waiting)
	if nodes == nil && len(part.Release) > 0 && (len(part.Evict) > 0 || placed < minPods) {
		s.rollbackTo(savepoint)
		part, reserved, waiting = s.planMembers(plan, todo, nil, opts, true)
		if len(part.Evict) > 0 || len(part.Bind)+len(waiting) < placed {
			s.rollbackTo(savepoint)
			part, reserved, waiting = s.planMembers(plan, todo, nil, opts, false)
		}
	}

	// A member may have preempted another one.
	minPods = max(minPods, s.missingMembers(s.gangs[gangKeyOf(todo[0])]))
	if len(part.Bind)+len(waiting) < minPods {
		s.rollbackTo(savepoint)
		return false
	}

	for _, b := range waiting {
		s.assumeOnlyNominated(b)
	}

	// If the gang needs one member that must wait for victims, all wait.
	if len(part.Nominate) > 0 || len(part.Bind) < minPods || len(waiting) > 0 && !s.canStartAhead(part.Bind, todo) {
		for _, b := range part.Bind {
			s.assumeOnlyNominated(b)
			part.Unplaced[b.Pod] = s.gangDiagnosis(gangKeyOf(todo[0]), othersWait)
			if !reserved[b] { // renewing it would be a change, which wakes the gang again
				part.Nominate = append(part.Nominate, b)
			}
		}
		part.Bind, part.Volumes = nil, nil
	}

	plan.Bind, plan.Volumes = append(plan.Bind, part.Bind...), append(plan.Volumes, part.Volumes...)
	plan.Nominate, plan.Release = append(plan.Nominate, part.Nominate...), append(plan.Release, part.Release...)
	plan.Evict = append(plan.Evict, part.Evict...)
	maps.Copy(plan.Unplaced, part.Unplaced)
	return true
}

// planMembers plans each member beside the earlier ones. It also returns the reservations that were usable, and the
// members that wait for victims, which it assumes to have started. With stay, a member that has a usable reservation
// is placed on no other node.
func (s *sharedState) planMembers(
	plan *Plan, todo []*engine.Pod, nodes []*engine.Node, opts PlanOptions, stay bool,
) (part Plan, reserved map[Placement]bool, waiting []Placement) {
	part = Plan{Unplaced: map[PodRef]Diagnosis{}, now: plan.now, reservedVolumes: plan.reservedVolumes}
	reserved = map[Placement]bool{}
	s.assumeMembersInTurn(todo)
	for _, p := range todo {
		s.releaseIfUnusable(&part, p)
		reserved[nominationOf(p)] = s.isNominated(p)

		if stay && s.isNominated(p) {
			s.planOnNominatedNode(&part, p, opts)
		} else {
			s.planPod(&part, p, nodes, opts)
		}
		if nodes == nil && s.isNominated(p) {
			waiting = append(waiting, nominationOf(p))
			s.assumeStarted(p) // the next members must fit beside it
		}
	}
	return part, reserved, waiting
}

// planOnNominatedNode is planPod for a member that waits for its node, even if it fits on another.
func (s *sharedState) planOnNominatedNode(plan *Plan, p *engine.Pod, opts PlanOptions) {
	s.planPod(plan, p, []*engine.Node{s.eng.Node(p.Nominated)}, opts)
	if why := plan.Unplaced[podRefOf(p)]; why.Feasible > 0 { // the Queue would retry it after each backoff
		waits := s.gangDiagnosis(gangKeyOf(p), othersWait)
		waits.retryAt = why.retryAt
		plan.Unplaced[podRefOf(p)] = waits
	}
}

// canStartAhead reports whether each placed member fits beside the earlier ones alone, as Commit will check. Its spread
// or affinity may have counted on a member that goes on waiting. Nor may it cost such a member its reservation.
func (s *sharedState) canStartAhead(placed []Placement, members []*engine.Pod) bool {
	canUse := s.newNominationCheck()
	losesReservation := func(p *engine.Pod) bool { return s.isNominated(p) && !canUse(p) }
	if len(placed) > 0 && slices.ContainsFunc(members, losesReservation) {
		return false
	}

	defer s.rollbackTo(s.savepoint())
	s.assumeMembersInTurn(members)
	for _, b := range slices.Backward(placed) {
		p, n := s.lookupPod(b.Pod), s.eng.Node(b.Node)
		s.assumeWithdrawn(p, n, b.Device)
		if !s.eng.FitsPlacement(p, n, b.Device) {
			return false
		}
	}
	return true
}

// assumeOnlyNominated turns a tentative placement into a nomination.
func (s *sharedState) assumeOnlyNominated(b Placement) {
	p, n := s.lookupPod(b.Pod), s.eng.Node(b.Node)
	s.assumeWithdrawn(p, n, b.Device)
	s.assumeNominated(p, n, b.Device)
}
