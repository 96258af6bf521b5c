package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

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
	// domain of the first topology in which all its pods fit. Later members go to the domains in which it runs. If no
	// domain fits, the pods may go anywhere. With Required, the pods stay pending instead, and do not preempt.
	Within   []string
	Required bool
}

// How many domains of one topology are tried: the tightest for Within, and the roomiest for an affinity among members.
const (
	maxGangDomains   = 64
	maxAnchorDomains = 8
)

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
	return s.applyIf(func() bool { return s.gangs[key] != nil }, gangMutation(key, nil))
}

// gangMutation sets a gang, or deletes it if g is nil.
func gangMutation(key string, g *Gang) mutation {
	return &valueMutation[*Gang]{g, func(s *sharedState, g *Gang) *Gang {
		old := swapEntry(s.gangs, key, g)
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

// isIncomplete reports whether a gang is unknown or below its minimum. It is false for the key of no gang.
func (s *sharedState) isIncomplete(key string) bool {
	return key != "" && (s.gangs[key] == nil || s.missingMembers(s.gangs[key]) > 0)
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

// unfitGang is the failure of a gang's members. It holds until the State changes, apart from further pending pods that
// cannot help. Otherwise each member that arrives would cost a pass over the others.
type unfitGang struct {
	why    Diagnosis
	opts   PlanOptions             // without Now
	at     uint64                  // the State's changeCount less its arrivals
	copies map[engine.Template]int // counts the members that have failed
}

// lookupUnfitGang returns the failure of a gang if that still holds, or nil.
func (s *State) lookupUnfitGang(key string) *unfitGang {
	if u := s.unfitGangs[key]; u != nil && u.at == s.changeCount-s.arrivals {
		return u
	}
	return nil
}

// noteArrival is for a new pending pod. It cannot help its gang if enough like it have failed to make up the minimum.
func (s *State) noteArrival(p *engine.Pod) {
	s.arrivals++
	key := gangKeyOf(p)
	if u := s.lookupUnfitGang(key); u == nil || u.copies[p.Template] < max(s.missingMembers(s.gangs[key]), 1) {
		delete(s.unfitGangs, key)
	}
}

// isStillRefused reports whether a diagnosis has a shortage or an unfitGang that is current.
func (s *State) isStillRefused(d *Diagnosis) bool {
	return d.unfit != nil && d.unfit == s.lookupUnfitGang(d.gang) ||
		d.shortage != "" && d.shortage == s.explainShortGang(d.gang)
}

// orderMembers sorts pending pods of a gang. The most constrained go first, and among those the largest, since small
// ones can fill the gaps.
func (s *sharedState) orderMembers(todo []*engine.Pod) []*engine.Pod {
	// The first pod of a spec stands for all in the count of nodes, which depends on its labels too.
	slices.SortFunc(todo, comparePods)

	feasible, sizes := s.eng.CountFeasibleNodes(todo), relativeSizes(todo)
	slices.SortStableFunc(todo, func(a, b *engine.Pod) int {
		return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority), cmp.Compare(feasible[a.Spec], feasible[b.Spec]),
			cmp.Compare(sizes[b.Spec], sizes[a.Spec]))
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

	trial := Plan{Unplaced: map[PodRef]Diagnosis{}, now: now, startedGangs: map[string]bool{}}
	trial.leads = map[PodRef]engine.Template{}
	return s.explainShortGang(key) == "" &&
		s.placeGang(&trial, s.gangs[key], s.orderMembers(s.pendingMembers(key)), opts)
}

// planGang places enough of a gang's pending pods to reach its minimum, or none. Members arrive, and their victims
// leave, one by one. So it plans only the members that were asked for, unless the others could start with them.
func (s *State) planGang(plan *Plan, key string, asked []*engine.Pod, opts PlanOptions) {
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

	opts.Now = time.Time{} // the plan has it
	u := s.lookupUnfitGang(key)
	isUntried := func(p *engine.Pod) bool { return u.copies[p.Template] == 0 }
	if u != nil && u.opts == opts && len(s.undo) == 0 && !slices.ContainsFunc(asked, isUntried) {
		refuse(asked, u.why)
		return
	}

	delete(s.unfitGangs, key)
	g, todo, unplaced := s.gangs[key], asked, len(plan.Unplaced)
	defer func() {
		if len(plan.Unplaced) > unplaced {
			s.waitingGangs[key] = struct{}{}
		}
	}()

	if s.waitsForOthersVictims(g, asked) && s.planWaitingMembers(plan, g, asked, opts) {
		return
	}
	if s.missingMembers(g) > 0 || s.eng.NomineesOfGang[key] > 0 && slices.ContainsFunc(asked, countsOnOthers) {
		todo = s.pendingMembers(key)
	}

	if !s.placeGang(plan, g, s.orderMembers(todo), opts) {
		why := s.gangDiagnosis(key, s.explainUnfitGang(plan, g, todo, opts))
		why.isForWholeGang = s.missingMembers(g) > 0
		s.evictUnfitGang(plan, g, opts)
		s.planReleaseOf(plan, todo...)
		if len(s.undo) == 0 { // otherwise the failure rests on a plan that may be dropped
			why.unfit = &unfitGang{opts: opts, at: s.changeCount - s.arrivals, copies: map[engine.Template]int{}}
			why.unfit.why, s.unfitGangs[key] = why, why.unfit
			for _, p := range todo {
				why.unfit.copies[p.Template]++
			}
		}
		refuse(todo, why)
	}
}

// evictUnfitGang evicts a gang that runs in part and cannot be completed, since it only blocks other pods.
func (s *sharedState) evictUnfitGang(plan *Plan, g *Gang, opts PlanOptions) {
	if opts.Preempt == "" && !opts.EvictIncompleteGangs {
		return
	}

	savepoint, evictions := s.savepoint(), len(plan.Evict)
	s.evictIncompleteGang(plan, g, PodRef{})
	if opts.Preempt != PreemptLower && s.exceedsBudget(plan.Evict[evictions:]) {
		s.rollbackTo(savepoint)
		plan.Evict, s.eng.BudgetHasKeptGang = plan.Evict[:evictions], true
	}
}

// explainUnfitGang is for a gang that has enough pods and could not be placed. It names a member that finds no node
// beside the others, even outside the gang's domains, with that member's own diagnosis.
func (s *sharedState) explainUnfitGang(plan *Plan, g *Gang, todo []*engine.Pod, opts PlanOptions) string {
	why := "that has no room together"
	switch {
	case g.Required && !slices.ContainsFunc(g.Within, s.anyNodeHasLabel):
		return "that needs nodes with the label " + strings.Join(g.Within, " or ")
	case len(g.Within) > 0 && !todo[0].Spec.HasRunningMembers() &&
		len(s.gangDomains(g.Within[0], todo[:1])) == maxGangDomains:
		why += fmt.Sprintf(" in the %d tightest domains", maxGangDomains)
	case g.Required:
		why += " in one " + g.Within[len(g.Within)-1]
	}

	if g.Required {
		opts.Preempt = ""
	}
	defer s.rollbackTo(s.savepoint())
	attempt := gangAttempt{todo: todo, mayWait: true, opts: opts}
	s.planMembers(plan, &attempt)
	if len(attempt.failed) == 0 {
		return why
	}

	// A member that lacks its partner only repeats the partner's failure.
	member, _ := engine.FindAnchor(attempt.failed[0], attempt.failed)
	return fmt.Sprintf("%s (%s: %s)", why, podRefOf(member), attempt.Unplaced[podRefOf(member)])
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
		// Members that count on each other take free room together. One alone could lead the rest to new victims.
		isTied := slices.ContainsFunc(todo, countsOnOthers)
		mayWait := opts.Preempt != "" || s.eng.NomineesOfGang[g.Key()] > 0
		if isTied && mayWait && s.placeAtLeast(plan, gangAttempt{todo: todo, minPods: len(todo)}) {
			return true
		}

		// Other members of a running gang fail like single pods, so that only a change that can help wakes them.
		minPods := int(engine.BoolToInt(isTied))
		return s.placeAtLeast(plan, gangAttempt{todo: todo, minPods: minPods, mayWait: true, stays: isTied, opts: opts})
	}

	// As for a single pod, room that is reserved for lower priorities is the last resort.
	return s.eng.LowestNominee() < todo[0].Spec.Priority &&
		s.placeInTightestDomain(plan, g, todo, s.outrankingDomains)
}

// placeInTightestDomain places all pending members in one domain, or in those where the gang runs. For a Required gang,
// its minimum will do in the widest topology.
func (s *sharedState) placeInTightestDomain(
	plan *Plan, g *Gang, todo []*engine.Pod,
	listDomains func(label string, todo []*engine.Pod) [][]*engine.Node,
) bool {
	place := func(label string, minPods int) bool {
		a := gangAttempt{todo: todo, minPods: minPods, within: label}
		if todo[0].Spec.HasRunningMembers() {
			return s.placeAtLeast(plan, a)
		}
		return slices.ContainsFunc(listDomains(label, todo[:minPods]), func(nodes []*engine.Node) bool {
			a.nodes = nodes
			return s.placeAtLeast(plan, a)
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
	s.assumeNotNominated(todo[0])
	s.clearNominationsBelow(todo[0].Spec.Priority)
	return s.gangDomains(label, todo)
}

// gangDomains returns the domains of a topology that may fit the pods, tightest first.
func (s *sharedState) gangDomains(label string, todo []*engine.Pod) [][]*engine.Node {
	wanted := map[*engine.Spec]int64{}
	for _, p := range todo {
		wanted[p.Spec]++
	}

	domains := engine.CandidateDomains(s.eng.Nodes(), label, wanted)
	return domains[:min(len(domains), maxGangDomains)]
}
