package loop_test

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const (
	nominateFor = 5 * time.Minute  // the default of Config.NominateFor
	restAfter   = 45 * time.Second // longer than a backoff, a grace period, ConfirmWithin and LostAfter
	seenAfter   = time.Second      // the oracle sees a victim at its call, which waits so long after a failed one
)

// promiseOracle checks a simulation against the scheduler's promises:
//
//  1. Once the cluster is quiet, no pod waits that could be placed or could preempt, and the loop does nothing.
//  2. A pod is evicted only for a pod that then starts, unless the cluster has changed. Evictions for one preemptor
//     are bounded.
//  3. A reservation keeps pods of lower or equal priority out of what its pod needs. It attracts none.
//  4. PreemptWithinBudget never exceeds a budget, and PreemptLower does only if no other victim would do.
//  5. Where claims are watched, no pod is bound without its claim. Otherwise storage is ignored.
//  6. A pod's preferences outrank the objective, and a successor keeps the spread without its predecessor if it can.
//  7. An unknown outcome and a late watch overcommit no node and no budget, and strand no pod that has room.
//  8. A drain keeps to the budgets, and waits for none that allows an eviction.
//
// The oracle learns the loop's decisions from State.Pod, and judges them by the model.
type promiseOracle struct {
	s    *simulation
	last decisions

	// These cover the time since the cluster last changed for another reason than the loop's decisions.
	chosen      map[string]time.Time // by victim
	preemptions map[scheduler.PodRef]*preemption
	advances    []*scheduler.Pod // the pods that were placed or nominated, in order

	advancesAt map[string]int // by victim: the length of advances after its plan
}

// decisions is what the State has and the store has not, by the key of the pod.
type decisions struct {
	placed    map[string]*scheduler.Pod // on the way to their Node
	nominated map[string]*scheduler.Pod // Node is the nominated node
	doomed    map[string]*scheduler.Pod // about to be evicted
}

// preemption is the latest set of victims for one pod.
type preemption struct {
	victim   string
	at       time.Time
	advances int // the length of promiseOracle.advances at that time
	attempts int // counts the sets of victims

	isForgotten bool // the loop has restarted since
	forgottenAt int  // the length of promiseOracle.advances at the first such restart
}

// noteChange releases the loop from promise 2 for its decisions so far.
func (o *promiseOracle) noteChange() {
	o.chosen, o.advancesAt = map[string]time.Time{}, map[string]int{}
	o.preemptions, o.advances = map[scheduler.PodRef]*preemption{}, nil
}

// noteRestart forgets the reservations, as the loop does. A single preemptor must find its victims' room again. Several
// may take each other's, and a victim that was not evicted yet is chosen afresh.
func (o *promiseOracle) noteRestart() {
	if len(o.last.nominated) != 1 || len(o.last.doomed) > 0 || o.s.hasStuckPods() {
		o.noteChange()
	}
	for _, p := range o.preemptions {
		if !p.isForgotten {
			p.isForgotten, p.forgottenAt = true, len(o.advances)
		}
	}
	o.last = decisions{}
}

func (o *promiseOracle) readDecisions() decisions {
	d := decisions{map[string]*scheduler.Pod{}, map[string]*scheduler.Pod{}, map[string]*scheduler.Pod{}}
	for key, p := range o.s.pods {
		if p.Terminating {
			continue
		}

		known, _ := o.s.state.Pod(p.Ref())
		switch {
		case p.Node == "" && known.Node != "":
			d.placed[key] = new(known)
		case known.Nominated != "":
			d.nominated[key] = placedOn(p, known.Nominated)
		case known.Terminating:
			d.doomed[key] = new(known)
		}
	}
	return d
}

// listNew returns the pods that were not on the same node before.
func listNew(now, before map[string]*scheduler.Pod) []*scheduler.Pod {
	return slices.DeleteFunc(inKeyOrder(now), func(p *scheduler.Pod) bool {
		return before[p.Key()] != nil && before[p.Key()].Node == p.Node
	})
}

// checkDecisions checks what the loop has decided since the last call.
func (o *promiseOracle) checkDecisions() {
	last, now := o.last, o.readDecisions()
	o.last = now

	placed, nominated := listNew(now.placed, last.placed), listNew(now.nominated, last.nominated)
	o.advances = slices.Concat(o.advances, placed, nominated)
	for _, p := range nominated {
		o.s.notef("  %s is nominated to %s", p.Key(), p.Node)
	}

	doomed := listNew(now.doomed, last.doomed)
	for _, v := range doomed {
		o.s.notef("  %s is chosen as a victim", v.Key())
		o.chosen[v.Key()], o.advancesAt[v.Key()] = time.Now(), len(o.advances)
	}
	if len(doomed) > 0 && len(last.doomed) == 0 {
		o.checkChoiceOfVictims(doomed)
	}

	for _, p := range placed {
		o.s.notef("  %s is placed on %s", p.Key(), p.Node)
		o.checkPlacement(p, placed)
		if len(now.placed) == 1 && len(last.placed)+len(last.nominated)+len(now.nominated)+len(now.doomed) == 0 {
			o.checkPreference(p)
		}
		if last.nominated[p.Key()] != nil {
			o.checkNobodyOutranks(last)
		}
	}

	for key, p := range last.placed {
		if stored := o.s.pods[key]; stored != nil && stored.Node == "" && now.placed[key] == nil {
			o.noteFailedBinding(p)
		}
	}

	for _, p := range inKeyOrder(last.nominated) {
		if o.s.pods[p.Key()] != nil && now.nominated[p.Key()] == nil && now.placed[p.Key()] == nil {
			o.s.notef("  %s loses its nomination", p.Key())
			o.checkLostReservation(p, last, placed, nominated)
		}
	}
}

// noteFailedBinding lets a pod preempt again whose partner has become a victim during the call. A placed pod holds only
// its room, or one whose Bind keeps failing would block other preemptors.
func (o *promiseOracle) noteFailedBinding(p *scheduler.Pod) {
	m := o.s.with(inKeyOrder(o.last.placed)...).with(inKeyOrder(o.last.doomed)...)
	if !m.without(m.podsWhere(isTerminating)...).meetsAffinity(p) {
		delete(o.preemptions, p.Ref())
	}

	// Without a reservation, it overtakes lower priorities even if it comes back to the same node.
	for i, earlier := range o.advances {
		if earlier.Ref() == p.Ref() && o.last.nominated[p.Key()] == nil {
			o.advances[i] = placedOn(earlier, "")
		}
	}
}

// checkPlacement checks the rules that other pods help to meet. Only placed pods may help, and no reservation. The
// order within a plan is unknown, so the pod may count on all placements of its plan, and is blamed for none.
func (o *promiseOracle) checkPlacement(p *scheduler.Pod, plan []*scheduler.Pod) {
	most := o.s.with(inKeyOrder(o.last.placed)...)
	fewest := most.without(plan...).with(inKeyOrder(o.last.doomed)...)
	if !most.meetsAffinity(p) && !fewest.meetsAffinity(p) && !o.mayHaveLostItsPartner(p, most) {
		o.s.failf("promise 3: %s is placed against its affinity", p.Key())
	}

	// A victim of this plan may have been placed by an earlier one.
	for _, v := range o.last.placed {
		if v.Terminating {
			counted := *v
			counted.Terminating = false
			most = most.with(&counted)
		}
	}
	if !keepsSpread(p, fewest, most) {
		o.s.failf("promise 3: %s is placed against its spread", p.Key())
	}
	if p.Gang == "" {
		return
	}

	gang := o.s.gangs[gangKey(p)]
	if len(most.runningMembers(gangKey(p))) < gang.Min {
		o.s.failf("%s is placed with too few of its gang", p.Key())
	}

	if !gang.Required {
		return
	}

	isNear := func(member *scheduler.Pod) bool {
		return o.s.sameDomain(gang.Within[len(gang.Within)-1], p.Node, member.Node)
	}
	isAway := func(member *scheduler.Pod) bool {
		_, exists := o.s.nodes[member.Node]
		return exists && !isNear(member)
	}

	// A lost node that returns can split a gang. Then a new member may join either part.
	earlier := fewest.runningMembers(gangKey(p))
	if slices.ContainsFunc(earlier, isNear) && slices.ContainsFunc(earlier, isAway) {
		return
	}

	// A victim does not tie its gang to a domain.
	for _, member := range most.with(inKeyOrder(o.last.doomed)...).runningMembers(gangKey(p)) {
		if isAway(member) {
			o.s.failf("%s is placed away from %s of its gang", p.Key(), member.Name)
		}
	}
}

// checkPreference judges the only decision that is under way.
func (o *promiseOracle) checkPreference(p *scheduler.Pod) {
	if p.Gang != "" || o.s.count(isTerminating) > 0 {
		return
	}

	m, plain := o.s.model, *o.s.pods[p.Key()]
	for _, name := range plain.Replaces {
		m = m.without(&scheduler.Pod{Namespace: p.Namespace, Name: name})
	}
	plain.Replaces = nil
	rated := o.s.model
	if len(p.PreferPods) == 0 {
		rated = m
	}

	chosen := placedOn(&plain, p.Node)
	for name := range o.s.nodes {
		other := placedOn(&plain, name)
		isBetter := !keepsSpread(chosen, m, m) || rated.penalty(other) < rated.penalty(chosen)
		if isBetter && o.s.findConflict(other) == "" && o.s.meetsAffinity(other) && keepsSpread(other, m, m) {
			o.s.failf("promise 6: %s is placed on %s, and %s suits it better", p.Key(), p.Node, name)
		}
	}
}

// mayHaveLostItsPartner reports whether p's affinity is to a pod that was placed, and preempted before its binding.
// That pod is pending again before the oracle can see its placement, and its preemptor may be placed by then.
func (o *promiseOracle) mayHaveLostItsPartner(p *scheduler.Pod, m model) bool {
	for _, preemptor := range slices.Concat(inKeyOrder(o.last.nominated), inKeyOrder(o.last.placed)) {
		if preemptor.Ref() == p.Ref() {
			continue
		}
		for _, v := range m.podsWhere((*scheduler.Pod).Pending) {
			couldBeVictim := v.Priority < preemptor.Priority && v.Ref() != p.Ref() && o.last.nominated[v.Key()] == nil
			there := placedOn(v, preemptor.Node)
			if couldBeVictim && o.s.fits(there) && m.with(there).meetsAffinity(p) {
				return true
			}
		}
	}
	return false
}

// checkNobodyOutranks is called when a pod takes its reserved room. A reservation does not hold against a higher
// priority, so no such pod or gang may be waiting that fits.
func (o *promiseOracle) checkNobodyOutranks(last decisions) {
	if time.Now().Before(o.s.bindFailsTill.Add(restAfter)) { // a failed binding has a backoff
		return
	}

	var higher []scheduler.PodRef
	decided := slices.Concat(inKeyOrder(o.last.placed), inKeyOrder(o.last.nominated), inKeyOrder(last.nominated))
	for _, p := range o.s.podsWhere((*scheduler.Pod).Pending) {
		if !slices.ContainsFunc(decided, func(d *scheduler.Pod) bool { return d.Priority >= p.Priority }) {
			higher = append(higher, p.Ref())
		}
	}
	if len(higher) == 0 || len(last.placed)+len(o.last.doomed) > 0 { // the store lags behind the State
		return
	}

	if plan := o.freshState().Plan(higher, scheduler.PlanOptions{}); len(plan.Bind) > 0 {
		o.s.failf("promise 3: a reservation of a lower priority has kept out %v", plan.Bind)
	}
}

// checkLostReservation fails if pods that were just placed have taken what a nominated pod needs.
func (o *promiseOracle) checkLostReservation(p *scheduler.Pod, last decisions, placed, nominated []*scheduler.Pod) {
	outranks := func(other *scheduler.Pod) bool { return other.Priority > p.Priority }
	if slices.ContainsFunc(placed, outranks) || slices.ContainsFunc(nominated, outranks) {
		return
	}
	if p.Gang != "" { // a member also loses its reservation with the others; promise 2 covers gangs
		return
	}

	canStart := func(m model) bool {
		leaving := m.podsWhere(func(v *scheduler.Pod) bool { return v.Terminating && v.Priority < p.Priority })
		local := slices.DeleteFunc(slices.Clone(leaving), func(v *scheduler.Pod) bool { return v.Node != p.Node })
		return m.passesQuota(p) && m.without(local...).fits(p) && m.without(leaving...).fits(p)
	}

	var volumes []scheduler.VolumeChoice
	for _, c := range o.s.listCalls() {
		volumes = append(volumes, c.volumes...)
	}

	after := o.s.with(inKeyOrder(o.last.doomed)...).with(inKeyOrder(o.last.placed)...)
	before := after.without(placed...)
	couldStart := canStart(before) && canStart(before.with(inKeyOrder(last.nominated)...))

	// Its spread may have counted on a preemptor that has lost its reservation too, as on a cordoned node.
	kept := slices.DeleteFunc(inKeyOrder(last.nominated), func(other *scheduler.Pod) bool {
		return o.last.nominated[other.Key()] == nil && o.last.placed[other.Key()] == nil
	})
	if couldStart && canStart(before.with(kept...)) && !canStart(after.withVolumes(volumes)) {
		o.s.failf("promise 3: %s has lost its reservation on %s to a pod that does not outrank it", p.Key(), p.Node)
	}
}

// checkChoiceOfVictims judges a plan with a single preemptor. With several, each limits the choice of the next.
func (o *promiseOracle) checkChoiceOfVictims(victims []*scheduler.Pod) {
	if len(o.last.nominated) != 1 || len(o.last.placed) > 0 || !o.s.exceedsBudget(victims...) {
		return
	}

	p := o.s.pods[inKeyOrder(o.last.nominated)[0].Key()]
	isForGang := slices.ContainsFunc(o.s.listCalls(), func(c *loopCall) bool {
		return c.eviction.Node != "" && c.eviction.For != p.Ref()
	})
	if p.Gang != "" || isForGang { // an incomplete gang has no other victims
		return
	}
	if others := o.s.findVictims(p, true); others != nil {
		o.s.failf("promise 4: %s exceeds a budget, although %v would do", p.Key(), podKeys(others))
	}
}

func podKeys(pods []*scheduler.Pod) (keys []string) {
	for _, p := range pods {
		keys = append(keys, p.Key())
	}
	return keys
}

// checkBinding is called before a binding is stored.
func (o *promiseOracle) checkBinding(p *scheduler.Pod) {
	if o.s.hasStorage && len(p.Claims) > 0 && o.s.claims[p.Namespace+"/"+p.Claims[0]].Volume == "" {
		o.s.failf("promise 5: %s is bound without a volume for its claim", p.Key())
	}

	m := o.s.model
	if o.s.doubted[p.Key()] == p.Node && !o.s.awaitsPods { // a repeated call needs only its room
		n := m.nodes[p.Node]
		n.Unschedulable, n.Taints, p = false, nil, placedOn(p, p.Node)
		m.nodes, m.quotas, p.NodeSelector = maps.Clone(m.nodes), nil, nil
		m.nodes[p.Node] = n
	}
	if rule := m.findConflict(p); rule != "" {
		o.s.failf("%s is bound against %s", p.Key(), rule)
	}
}

// checkEviction is called before an eviction is stored.
func (o *promiseOracle) checkEviction(victim *scheduler.Pod, e loop.Eviction) {
	preemptor := e.For

	// With PreemptLower, a victim beyond the budget may overtake a drained pod that was within it.
	keepsBudget := o.s.preempt == scheduler.PreemptWithinBudget || o.s.preempt == "" && e.Reason == loop.Drained
	if keepsBudget && o.s.exceedsBudget(victim) {
		o.s.failf("promise 4: the eviction of %s exceeds a budget", victim.Key())
	}

	at, isCurrent := o.chosen[victim.Key()]
	if !isCurrent || preemptor == (scheduler.PodRef{}) {
		return
	}

	next := &preemption{victim: victim.Key(), at: at, advances: o.advancesAt[victim.Key()], attempts: 1}
	last := o.preemptions[preemptor]
	switch {
	case last == nil || o.wasOvertaken(preemptor, last):
	case at.Equal(last.at):
		return
	case !o.s.hasStuckPods() || at.Sub(last.at) < nominateFor-seenAfter:
		o.s.failf("promise 2: %s is evicted for %s, which has had %s", victim.Key(), preemptor, last.victim)
	case last.attempts >= len(o.s.nodes):
		o.s.failf("promise 2: %s has had more sets of victims than there are nodes", preemptor)
	default:
		next.attempts = last.attempts + 1
	}
	o.preemptions[preemptor] = next
}

// wasOvertaken reports whether a pod of a higher priority has been placed or nominated since a preemption, and had no
// reservation there before. Such a pod may take what the preemptor needs.
func (o *promiseOracle) wasOvertaken(preemptor scheduler.PodRef, since *preemption) bool {
	p := o.s.pods[preemptor.String()]
	if p == nil {
		return true
	}

	// After a restart there is no reservation, so an equal priority will do. Nor does it matter where that pod was
	// nominated before: the preemptor was the only one with a reservation at the restart.
	isRival := func(other *scheduler.Pod) bool { return other.Priority == p.Priority && other.Ref() != preemptor }
	if since.isForgotten && slices.ContainsFunc(o.advances[since.forgottenAt:], isRival) {
		return true
	}

	return slices.ContainsFunc(o.advances[since.advances:], func(other *scheduler.Pod) bool {
		return other.Priority > p.Priority && !slices.ContainsFunc(o.advances[:since.advances],
			func(earlier *scheduler.Pod) bool { return earlier.Ref() == other.Ref() && earlier.Node == other.Node })
	})
}

// checkRest lets the cluster become quiet, and checks what remains.
func (o *promiseOracle) checkRest() {
	s := o.s
	for began := time.Now(); ; {
		quiet := restAfter
		if s.hasStuckPods() { // a preemptor may wait for each node in turn
			quiet += time.Duration(len(s.nodes)) * nominateFor
		}
		if s.lastActive.Before(s.lateTill) {
			s.lastActive = s.lateTill
		}
		if time.Since(s.lastActive) >= quiet {
			break
		}
		if time.Since(began) > 4*time.Hour {
			s.failf("promise 1: the cluster does not become quiet")
		}
		s.runFor(quiet - time.Since(s.lastActive))
	}

	if s.isUnsure {
		o.last = o.readDecisions()
		defer func() { o.last = decisions{} }()
	}
	if o.isHeldUpByDoubt() {
		return
	}

	o.checkNobodyWaits()
	if !s.hasStuckPods() {
		o.checkPreemptorsStarted()
		o.checkFreshPlan()
	}
	o.checkIdle()
	o.noteChange()
}

// isHeldUpByDoubt reports whether a loop without AwaitPods may hold room or a budget for a call that had no effect.
func (o *promiseOracle) isHeldUpByDoubt() bool {
	for _, p := range o.last.placed {
		if o.s.awaitsPods || o.s.doubted[p.Key()] != p.Node || o.s.findConflict(p) == "" {
			o.s.failf("promise 7: %s holds room on %s, and is not bound", p.Key(), p.Node)
		}
	}

	// A budget that is not written stays charged until the drained pod is replaced.
	isMissing := func(key string) bool { return o.s.pods[key] == nil || !isRunning(o.s.pods[key]) }
	return slices.ContainsFunc(o.s.unwrittenFor, isMissing) ||
		len(o.last.placed) > 0 || o.s.hasLostEviction && !o.s.awaitsPods && len(o.s.budgets) > 0
}

// checkNobodyWaits does not rely on Plan, which may overlook a node or a victim.
func (o *promiseOracle) checkNobodyWaits() {
	s := o.s
	for _, p := range s.podsWhere(func(p *scheduler.Pod) bool { return p.Pending() && p.Gang == "" }) {
		// A pod that waits for stuck victims still has its reservation.
		mayYield := slices.ContainsFunc(inKeyOrder(o.last.nominated), func(other *scheduler.Pod) bool {
			return other.Ref() != p.Ref() && other.Priority >= p.Priority
		})
		if mayYield && s.hasStuckPods() {
			continue
		}

		for _, n := range inKeyOrder(s.nodes) {
			if s.fits(placedOn(p, n.Name)) {
				s.failf("promise 1: %s waits, and fits on %s (%v)", p.Key(), n.Name, s.state.Explain(p.Ref()))
			}
		}
		if s.preempt == "" {
			continue
		}
		if victims := s.findVictims(p, s.preempt == scheduler.PreemptWithinBudget); victims != nil {
			s.failf("promise 1: %s waits, and could preempt %v", p.Key(), podKeys(victims))
		}
	}

	for _, p := range s.pods {
		if _, exists := s.nodes[p.Node]; p.Node != "" && !exists {
			s.failf("%s is still on %s, which is gone", p.Key(), p.Node)
		}
		if isRunning(p) && slices.Contains(s.nodes[p.Node].Taints, drainTaint) && !s.exceedsBudget(p) {
			s.failf("promise 8: %s stays on %s, although its budgets let it go", p.Key(), p.Node)
		}
	}
}

func (o *promiseOracle) checkPreemptorsStarted() {
	for ref, last := range o.preemptions {
		if !o.wasOvertaken(ref, last) && o.s.pods[ref.String()].Node == "" {
			o.s.failf("promise 2: %s was evicted for %s, which does not start", last.victim, ref)
		}
	}
}

func (o *promiseOracle) checkFreshPlan() {
	plan := o.freshState().Plan(nil, scheduler.PlanOptions{Preempt: o.s.preempt})
	if len(plan.Bind)+len(plan.Evict) > 0 {
		o.s.failf("promise 1: a fresh plan binds %v and evicts %v", plan.Bind, plan.Evict)
	}
	if len(o.last.nominated) > 0 {
		o.s.failf("promise 1: %v have reservations without victims", slices.Sorted(maps.Keys(o.last.nominated)))
	}
}

func (o *promiseOracle) checkIdle() {
	s := o.s
	version, lastActive := s.state.Version(), s.lastActive
	s.runFor(nominateFor + time.Second)

	// A pod that waits for stuck victims may give up its reservation and make another, once in that time.
	var allowed uint64
	if s.hasStuckPods() {
		allowed = 2 * uint64(s.count((*scheduler.Pod).Pending))
	}
	if changes := s.state.Version() - version; changes > allowed || !s.lastActive.Equal(lastActive) {
		s.failf("promise 1: the loop is busy in a quiet cluster, with %d changes of its State", changes)
	}
}

// freshState returns a State with the contents of the store.
func (o *promiseOracle) freshState() *scheduler.State {
	s := o.s
	state, _ := scheduler.New(scheduler.Config{})
	setAll(s, state.SetNode, inKeyOrder(s.nodes))
	setAll(s, state.SetGang, inKeyOrder(s.gangs))
	setAll(s, state.SetQuota, inKeyOrder(s.quotas))
	setAll(s, state.SetBudget, inKeyOrder(s.budgets))
	if s.hasStorage {
		unused := scheduler.Claim{Namespace: "other", Name: "unused"} // a State without any claim ignores storage
		setAll(s, state.SetClaim, append(inKeyOrder(s.claims), unused))
		setAll(s, state.SetVolume, inKeyOrder(s.volumes))
		setAll(s, state.SetStorageClass, modelClasses)
	}
	setAll(s, func(p *scheduler.Pod) error { return state.SetPod(*p) }, inKeyOrder(s.pods))
	return state
}

func setAll[T any](s *simulation, set func(T) error, values []T) {
	for _, v := range values {
		if err := set(v); err != nil {
			s.failf("the generator has made an invalid object: %v", err)
		}
	}
}
