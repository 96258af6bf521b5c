package scheduler

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// findReservedVolumes returns the bindings on which other preemptors count, unless p outranks them, and one of those
// preemptors. They are not stored, since volumes come and go while a preemptor waits.
func (s *sharedState) findReservedVolumes(p *engine.Pod) (reserved []VolumeChoice, holder *engine.Pod) {
	if !hasUnboundClaims(p) {
		return nil, nil
	}

	holders := slices.DeleteFunc(s.eng.PreemptorsWithVolumes(), func(o *engine.Pod) bool {
		return o == p || o.Spec.Priority < p.Spec.Priority || !hasUnboundClaims(o)
	})
	if len(holders) == 0 {
		return nil, nil
	}

	slices.SortFunc(holders, compareNominees)
	if !s.isNominated(p) {
		reserved, holder, _ = s.chooseVolumesInTurn(holders, p)
		return reserved, holder
	}

	// A nominated pod takes what the others leave. If they leave nothing, it chooses first among its equals, or two of
	// them could each find their volume taken by the other.
	reserved, holder, isServed := s.chooseVolumesInTurn(append(holders, p), p)
	firstEqual := slices.IndexFunc(holders, func(o *engine.Pod) bool { return o.Spec.Priority == p.Spec.Priority })
	if !isServed && firstEqual >= 0 {
		reserved, holder, _ = s.chooseVolumesInTurn(slices.Insert(holders, firstEqual, p), p)
	}
	return reserved, holder
}

// chooseVolumesInTurn lets preemptors choose volumes on their nominated nodes. It returns the choices on which others
// than p count, the first of those preemptors, and whether p has found volumes.
func (s *sharedState) chooseVolumesInTurn(
	preemptors []*engine.Pod, p *engine.Pod,
) (reserved []VolumeChoice, holder *engine.Pod, isServed bool) {
	m := volumeMatching{binder: s.binder, users: map[string][]*matchedPreemptor{}}
	for _, o := range preemptors {
		if n := s.eng.Node(o.Nominated); n.Known {
			m.add(&matchedPreemptor{pod: o, node: n.Static.(staticFilter)}) //nolint:errcheck // always a staticFilter
		}
	}

	isOther := func(h *matchedPreemptor) bool { return h.pod != p }
	for _, h := range m.holders {
		m.binder.forgetBindings(h.chosen)
		isServed = isServed || h.pod == p
		for _, c := range h.chosen {
			if i := slices.IndexFunc(m.users[c.Claim], isOther); i >= 0 {
				reserved, holder = append(reserved, c), cmp.Or(holder, m.users[c.Claim][i].pod)
			}
		}
	}
	return reserved, holder, isServed
}

// volumeMatching assigns volumes to preemptors by augmenting paths: one that finds none may take those of an earlier
// one that can do with others. With first choices alone, a preemptor could lose the only volume that it can reach,
// and the volume that it leaves would look free. The choices are assumed in the binder, and not in the undo log.
type volumeMatching struct {
	binder  *volumeBinder
	holders []*matchedPreemptor            // the preemptors that have found volumes, in turn
	users   map[string][]*matchedPreemptor // by claim: the holders and the newcomer, who must all reach its volume
}

// matchedPreemptor is a preemptor in a volumeMatching.
type matchedPreemptor struct {
	pod     *engine.Pod
	node    staticFilter
	chosen  []VolumeChoice
	movedBy *engine.Pod // the last pod whose search has tried to move it; once is enough
}

// add serves a preemptor, if the earlier ones can stay served.
func (m *volumeMatching) add(h *matchedPreemptor) {
	claims := compiledSpecOf(h.pod.Spec).volumes.unbound
	for _, c := range claims {
		m.users[c.key] = append(m.users[c.key], h)
	}

	if m.serve(h, h.pod) {
		m.holders = append(m.holders, h)
		return
	}
	for _, c := range claims {
		m.users[c.key] = m.users[c.key][:len(m.users[c.key])-1]
	}
}

// serve finds volumes for h, in the search for a newcomer. If it fails, all holders are still served.
func (m *volumeMatching) serve(h *matchedPreemptor, newcomer *engine.Pod) bool {
	if m.choose(h) {
		return true
	}

	for _, other := range m.holders {
		if other.movedBy == newcomer || len(other.chosen) == 0 {
			continue
		}

		// If h cannot reach the volume of a claim that they share, the other one chooses first.
		old, isShared := other.chosen, h.pod == newcomer && slices.ContainsFunc(other.chosen, m.isOutOfReach)
		m.assume(other, nil)
		if isShared || m.choose(h) {
			other.movedBy = newcomer
			if m.serve(other, newcomer) {
				return !isShared || m.serve(h, newcomer)
			}
			m.assume(h, nil)
		}
		m.assume(other, old)
	}
	return false
}

// choose gives h the best of the free volumes, and reports whether those are enough.
func (m *volumeMatching) choose(h *matchedPreemptor) bool {
	chosen, missing := compiledSpecOf(h.pod.Spec).volumes.findBindings(h.node, m)
	if missing == "" {
		m.assume(h, chosen)
	}
	return missing == ""
}

// isOutOfReach reports whether some user of a claim cannot reach a choice. m may be nil.
func (m *volumeMatching) isOutOfReach(c VolumeChoice) bool {
	misses := func(h *matchedPreemptor) bool { return !m.binder.reaches(h.node, c) }
	return m != nil && slices.ContainsFunc(m.users[c.Claim], misses)
}

func (m *volumeMatching) assume(h *matchedPreemptor, chosen []VolumeChoice) {
	m.binder.forgetBindings(h.chosen)
	h.chosen = chosen
	m.binder.assumeBindings(chosen)
}

func hasUnboundClaims(p *engine.Pod) bool {
	volumes := compiledSpecOf(p.Spec).volumes
	return volumes != nil && len(volumes.unbound) > 0
}

// chooseVolumesBeside returns the bindings for a pod on a feasible node. It takes a reserved volume only for a claim
// that it shares with the preemptor.
func (s *sharedState) chooseVolumesBeside(p *engine.Pod, n *engine.Node, reserved []VolumeChoice) []VolumeChoice {
	if !hasUnboundClaims(p) {
		return nil
	}

	defer s.rollbackTo(s.savepoint())
	reserved = slices.DeleteFunc(slices.Clone(reserved), func(c VolumeChoice) bool {
		_, isBound := s.binder.assumed[c.Claim] // since the plan was made
		return isBound || s.binder.isVolumeAssumed(c.Volume)
	})
	s.assumeVolumes(reserved)

	chosen := s.chooseVolumes(p.Template, n)
	for _, c := range reserved {
		isShared := func(o *claimInfo) bool { return o.key == c.Claim }
		if slices.ContainsFunc(compiledSpecOf(p.Spec).volumes.unbound, isShared) {
			chosen = append(chosen, VolumeChoice{c.Claim, n.Name, c.Volume})
		}
	}
	return chosen
}
