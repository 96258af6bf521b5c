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
	defer s.rollbackTo(s.savepoint())
	for _, o := range preemptors {
		n := s.eng.Node(o.Nominated)
		if !n.Known {
			continue
		}

		chosen := s.chooseVolumes(o.Template, n)
		s.assumeVolumes(chosen)
		switch {
		case o == p: // it chooses nothing if it can reach the volume of a claim that it shares
			_, missing := compiledSpecOf(p.Spec).volumes.findBindings(n.Name, s.nodes[n.Name].Labels)
			isServed = missing == ""
		case len(chosen) > 0:
			reserved, holder = append(reserved, chosen...), cmp.Or(holder, o)
		}
	}
	return reserved, holder, isServed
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
		isShared := func(o *claimInfo) bool { return o.Key == c.Claim }
		if slices.ContainsFunc(compiledSpecOf(p.Spec).volumes.unbound, isShared) {
			chosen = append(chosen, VolumeChoice{c.Claim, n.Name, c.Volume})
		}
	}
	return chosen
}
