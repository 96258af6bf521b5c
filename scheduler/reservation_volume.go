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

// chooseVolumesInTurn lets preemptors choose volumes on their nominated nodes. It returns the choices of all but p, the
// first of those preemptors, and whether p has found volumes.
func (s *sharedState) chooseVolumesInTurn(
	preemptors []*engine.Pod, p *engine.Pod,
) (reserved []VolumeChoice, holder *engine.Pod, isServed bool) {
	m := volumeMatching{state: s, shared: map[string]bool{}}
	for _, o := range preemptors {
		if n := s.eng.Node(o.Nominated); n.Known {
			m.add(o, n)
		}
	}

	for _, h := range m.holders {
		m.state.binder.forgetBindings(h.chosen)
		switch {
		case h.pod == p: // it chooses nothing if it can reach the volume of a claim that it shares
			isServed = true
		case len(h.chosen) > 0:
			reserved, holder = append(reserved, h.chosen...), cmp.Or(holder, h.pod)
		}
	}
	return reserved, holder, isServed
}

// volumeMatching assigns volumes to preemptors by augmenting paths: one that finds none may take those of an earlier
// one that can do with others. With first choices alone, a preemptor could lose the only volume that it can reach,
// and the volume that it leaves would look free. The choices are assumed in the binder, and not in the undo log.
type volumeMatching struct {
	state   *sharedState
	holders []*matchedPreemptor // the preemptors that have found volumes, in turn
	shared  map[string]bool     // the claims whose choice a second holder counts on
}

// matchedPreemptor is a preemptor in a volumeMatching.
type matchedPreemptor struct {
	pod     *engine.Pod
	node    *engine.Node
	chosen  []VolumeChoice
	movedBy *engine.Pod // the last pod whose search has tried to move it; once is enough
}

// add serves a preemptor, if the earlier ones can stay served.
func (m *volumeMatching) add(p *engine.Pod, n *engine.Node) {
	h := &matchedPreemptor{pod: p, node: n}
	if m.serve(h, p) {
		m.holders = append(m.holders, h)
	}
}

// serve finds volumes for h, in the search for a newcomer. If it fails, all choices are as before.
func (m *volumeMatching) serve(h *matchedPreemptor, newcomer *engine.Pod) bool {
	if m.choose(h) {
		return true
	}

	isShared := func(c VolumeChoice) bool { return m.shared[c.Claim] }
	for _, other := range m.holders {
		if other.movedBy == newcomer || slices.ContainsFunc(other.chosen, isShared) {
			continue
		}

		old := other.chosen
		m.state.binder.forgetBindings(old)
		if m.choose(h) {
			other.movedBy = newcomer
			if m.serve(other, newcomer) {
				return true
			}
			m.state.binder.forgetBindings(h.chosen)
		}
		m.assume(other, old)
	}
	return false
}

// choose gives h the best of the free volumes, and reports whether those are enough.
func (m *volumeMatching) choose(h *matchedPreemptor) bool {
	need := compiledSpecOf(h.pod.Spec).volumes
	node := h.node.Static.(staticFilter) //nolint:errcheck // always a staticFilter
	chosen, missing := need.findBindings(node.Name, node.Labels)
	if missing != "" {
		return false
	}

	for _, c := range need.unbound {
		if _, isChosen := m.state.binder.assumed[c.key]; isChosen {
			m.shared[c.key] = true
		}
	}
	m.assume(h, chosen)
	return true
}

func (m *volumeMatching) assume(h *matchedPreemptor, chosen []VolumeChoice) {
	h.chosen = chosen
	m.state.binder.assumeBindings(chosen)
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
