package scheduler

import (
	"cmp"
	"maps"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// A nomination reserves room on a node, and in the quotas of its pod. It lasts only while the pod can use it: the pod
// passes its quotas, and fits there once the victims are gone. Its gang must be able to start too. Plan
// releases the others, and Changed wakes their pods.

// doubts holds the nominations that a change may have made unusable, so that a plan need not check all of them. Like
// the data that it describes, it is shared by all forks.
type doubts struct {
	pods       map[*engine.Pod]struct{}
	gangs      map[string]struct{}
	dependents map[*engine.Pod]struct{} // nominated pods that a change on any node can affect

	hasChanged bool               // since the last check
	reach      engine.CounterMask // by which those changes may concern the dependents
	epoch      uint64             // the engine's ReachEpoch at the last check
}

func (d *doubts) add(p *engine.Pod) { d.pods = engine.WithMember(d.pods, p, true) }

// isNominated is false after assumeNotNominated, which leaves p.Nominated set.
func (s *sharedState) isNominated(p *engine.Pod) bool {
	_, isNominated := s.eng.NominatedPods[p]
	return isNominated
}

// doubtNode notes that a node has changed, or has got a pod or a nomination.
func (s *sharedState) doubtNode(name string) {
	if len(s.eng.NominatedPods) == 0 {
		return
	}

	s.doubts.hasChanged, s.doubts.reach = true, engine.AllCounters
	for _, p := range s.eng.NomineesOn(name) {
		s.doubts.add(p)
	}
}

// reachOf returns the counters by which a pod, which may be nil, and the nominations on other nodes can affect each
// other, apart from quotas. Volumes have no counters, so all stand in for them.
func (s *sharedState) reachOf(p *engine.Pod) engine.CounterMask {
	switch {
	case p == nil || p.Node == "" && p.Nominated == "":
		return 0
	case p.Spec.CompetesForVolumes():
		return engine.AllCounters
	default:
		return s.eng.CountersOf(p.Template)
	}
}

// visitDependents visits the nominated pods that a change of these counters can affect.
func (s *sharedState) visitDependents(changed engine.CounterMask, visit func(*engine.Pod)) {
	if changed == 0 {
		return
	}

	for p := range s.doubts.dependents {
		if s.reachOf(p)&changed != 0 {
			visit(p)
		}
	}
}

// doubtGang notes that a gang or one of its members has changed.
func (s *sharedState) doubtGang(key string) {
	s.eng.InvalidateGang(key)
	if s.gangMembers[key].all == 0 {
		delete(s.doubts.gangs, key)
		delete(s.lockedBy.changedGangs, key)
		delete(s.lockedBy.waitingGangs, key)
		delete(s.lockedBy.unfitGangs, key)
		return
	}

	s.doubts.gangs = engine.WithMember(s.doubts.gangs, key, true)
	s.lockedBy.changedGangs[key] = struct{}{}
}

// listDoubted returns the nominated pods to check. Higher priorities come first, since the lower ones must fit beside
// those that remain.
func (s *sharedState) listDoubted() []*engine.Pod {
	d := &s.doubts
	s.visitDependents(d.reach, d.add)
	if d.hasChanged {
		for _, p := range s.eng.NomineesOverQuota() {
			d.add(p)
		}
	}

	// A new anti-affinity term, or a second node in a domain, can make any pod a dependent.
	if epoch := s.eng.ReachEpoch(); epoch != d.epoch {
		d.epoch = epoch
		d.pods = maps.Clone(s.eng.NominatedPods)
	}

	d.hasChanged, d.reach = false, 0
	return sortKeys(d.pods, func(a, b *engine.Pod) int {
		return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority), comparePods(b, a))
	})
}

// clearUnusable tentatively clears the nominations that their pods cannot use, and returns those pods. The undo log
// must be empty. With onlyOwn it skips the nominations that came from the caller. As in kube-scheduler, such a
// nomination counts until its pod is planned.
func (s *sharedState) clearUnusable(onlyOwn bool) (unusable []*engine.Pod) {
	for _, p := range s.listDoubted() {
		if onlyOwn && !p.HasPreempted {
			continue
		}
		if !s.canUseNomination(p, true) {
			s.assumeNotNominated(p)
			unusable = append(unusable, p)
			continue
		}

		if s.eng.IsAffectedFromAfar(p.Template) {
			s.doubts.dependents = engine.WithMember(s.doubts.dependents, p, true)
		}
		if len(unusable) == 0 { // or else the result rests on a change that may never be committed
			delete(s.doubts.pods, p)
		}
	}

	if len(s.doubts.pods) == 0 {
		s.doubts.pods = nil // an empty map keeps its size, and with it the cost of each later walk
	}
	return unusable
}

// canUseNomination reports whether a nominated pod can start on its node once the victims there are gone. With
// afterOthers, its spreads need only hold once the other preemptors have started. The spreads and the affinity of a
// gang's member are then not checked at all: they depend on the order in which the gang starts.
func (s *sharedState) canUseNomination(p *engine.Pod, afterOthers bool) bool {
	defer s.rollbackTo(s.savepoint())
	volumes, _ := s.findReservedVolumes(p)
	s.assumeVolumes(volumes)
	return s.eng.CanUseNomination(p, afterOthers)
}

// assumeStarted turns a usable nomination into a placement. Unlike a nomination, that counts on all nodes of its
// domains, and takes its volumes.
func (s *sharedState) assumeStarted(p *engine.Pod) {
	n := s.eng.Node(p.Nominated)
	reserved, _ := s.findReservedVolumes(p)
	s.assumeNotNominated(p)
	s.assumeVolumes(s.chooseVolumesBeside(p, n, reserved))
	s.assumePod(p, p.Template, n, p.Device)
}

// lacksReservations reports whether a gang would stay below its minimum even if all its nominated members started.
func (s *sharedState) lacksReservations(key string) bool {
	g := s.gangs[key]
	return g == nil || s.eng.NomineesOfGang[key] < s.missingMembers(g)
}

// planReleases begins a plan with the nominations that cannot be used, whichever pods the plan is for.
func (s *sharedState) planReleases(plan *Plan, opts PlanOptions) {
	for _, p := range s.clearUnusable(true) {
		plan.Release = append(plan.Release, nominationOf(p))
		if key := gangKeyOf(p); key != "" {
			s.doubts.gangs = engine.WithMember(s.doubts.gangs, key, true)
		}
	}

	for _, key := range keysInOrder(s.doubts.gangs) {
		switch {
		case s.eng.NomineesOfGang[key] > 0 && (s.lacksReservations(key) || s.gangs[key].Required):
			// If the missing members find other nodes, the rest keep theirs, or new victims would be chosen for all.
			// A gang that has become Required may have its reservations in different domains.
			if !s.canPlaceGang(key, plan.now, opts) {
				s.planGangRelease(plan, key)
			}
		case len(plan.Release) == 0:
			// Otherwise the gang may look settled only because of this plan, which may never be committed.
			delete(s.doubts.gangs, key)
		}
	}
}

// releaseIfUnusable is for a pod whose turn has come. An earlier pod of the plan may have taken its room.
func (s *sharedState) releaseIfUnusable(plan *Plan, p *engine.Pod, afterOthers bool) {
	if s.isNominated(p) && !s.canUseNomination(p, afterOthers) {
		s.planReleaseOf(plan, p)
	}
}

// planGangRelease ends the reservations of all members of a gang.
func (s *sharedState) planGangRelease(plan *Plan, key string) {
	if s.eng.NomineesOfGang[key] > 0 {
		s.planReleaseOf(plan, sortKeys(s.gangMembers[key].pending, compareNominees)...)
	}
}

// planReleaseOf ends the reservations that these pods have.
func (s *sharedState) planReleaseOf(plan *Plan, pods ...*engine.Pod) {
	for _, p := range pods {
		if s.isNominated(p) {
			plan.Release = append(plan.Release, nominationOf(p))
			s.assumeNotNominated(p)
		}
	}
}

func nominationOf(p *engine.Pod) Placement { return Placement{podRefOf(p), p.Nominated, p.Device} }

// commitReleases ends the plan's released nominations, unless the pods have got others since.
func (s *State) commitReleases(plan *Plan) {
	for _, r := range plan.Release {
		p := s.lookupPod(r.Pod)
		if p == nil || p.Nominated != r.Node {
			continue
		}

		s.rebindPod(p, Placement{})
		if _, wasTried := plan.Unplaced[r.Pod]; !wasTried {
			s.released[r.Pod] = struct{}{}
		}
	}
}

// takeRetries returns the pods whose last diagnosis is outdated because of their nomination or their gang. Those
// must be tried again even if no node has more room.
func (s *State) takeRetries() (refs []PodRef) {
	refs = sortKeys(s.released, comparePodRefs)
	clear(s.released)

	// Each is woken only once, since a caller may skip the Commit of a plan that places nothing.
	known := s.unusable
	s.unusable = nil
	for _, p := range s.clearUnusable(false) {
		s.unusable = engine.WithMember(s.unusable, p, true)
		if _, isKnown := known[p]; !isKnown {
			refs = append(refs, podRefOf(p))
		}
	}
	s.rollbackAll()

	// Such a gang must be completed, or else give up what it holds. Its members are woken once for each attempt, and
	// not for each member that arrives.
	for _, key := range keysInOrder(s.changedGangs) {
		if _, isWaiting := s.waitingGangs[key]; !isWaiting {
			continue
		}
		if !s.lacksReservations(key) && len(s.gangMembers[key].pending) > 0 {
			continue
		}

		delete(s.waitingGangs, key)
		for _, p := range s.pendingMembers(key) {
			refs = append(refs, podRefOf(p))
		}
	}
	clear(s.changedGangs)

	return refs
}

// listReadyNominees returns the pods that have come to fit on their nominated nodes: the preemptors that can start,
// and the others. A spread admits its replicas in turn, so each is checked as if the earlier ones had started. Call
// takeRetries first.
func (s *State) listReadyNominees() (startable, others []PodRef) {
	if len(s.eng.NominatedPods) == 0 || len(s.events.ImprovedNodes) == 0 && !s.events.ClusterChanged {
		return nil, nil
	}

	affected := map[*engine.Pod]struct{}{}
	s.visitDependents(s.events.Counters, func(p *engine.Pod) { affected[p] = struct{}{} })
	if s.events.ClusterChanged {
		for p := range s.doubts.dependents {
			if len(p.Spec.Volumes) > 0 {
				affected[p] = struct{}{}
			}
		}
	}
	for name := range s.events.ImprovedNodes {
		for _, p := range s.eng.NomineesOn(name) {
			affected[p] = struct{}{}
		}
	}

	defer s.rollbackAll()
	for _, p := range sortKeys(affected, compareNominees) {
		if gangKeyOf(p) != "" {
			if s.hasReservedRoom(p) {
				others = append(others, podRefOf(p))
			}
			continue
		}

		n := s.eng.Node(p.Nominated)
		if !n.Known || s.eng.FilterNodeForPod(p, n) != (engine.Refusal{}) {
			continue
		}

		// The filters see neither quotas nor what other preemptors have reserved.
		_, isUnusable := s.unusable[p]
		if !p.HasPreempted || isUnusable || s.eng.FindReservedDomains(p.Template).Contains(n) {
			others = append(others, podRefOf(p))
			continue
		}

		startable = append(startable, podRefOf(p))
		if s.eng.SpreadsInTurn(p.Template) {
			s.assumeStarted(p)
		}
	}

	return startable, others
}

// compareNominees orders pods as a plan for all pending pods does.
func compareNominees(a, b *engine.Pod) int {
	return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority), comparePods(a, b))
}

// blameReservation completes a diagnosis with the reservations that the filters do not see: of volumes, and of domains
// by a preemptor's own constraints.
func (d *Diagnosis) blameReservation(holder *engine.Pod) {
	if d.Feasible > 0 {
		d.Refused = maps.Clone(d.Refused)
		d.Refused[Refusal{FilterReserved, podRefOf(holder).String()}] += d.Feasible
		d.Feasible = 0
	}
	d.retryAfterAnyChange()
}

// retryAfterAnyChange is for a pod of which the Queue cannot tell what would help it.
func (d *Diagnosis) retryAfterAnyChange() {
	d.state, d.class, d.dependsOnPods = nil, "any change", false
}
