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

	// Among its equals a nominated pod chooses first, or two of them could each find their volume taken by the other.
	if s.isNominated(p) {
		holders = append(holders, p)
	}
	slices.SortFunc(holders, func(a, b *engine.Pod) int {
		return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority),
			cmp.Compare(engine.BoolToInt(a != p), engine.BoolToInt(b != p)), comparePodRefs(podRefOf(a), podRefOf(b)))
	})

	defer s.rollbackTo(s.savepoint())
	for _, o := range holders {
		n := s.eng.Node(o.Nominated)
		if !n.Known {
			continue
		}

		chosen := s.chooseVolumes(o.Template, n)
		s.assumeVolumes(chosen)
		if o != p && len(chosen) > 0 {
			reserved, holder = append(reserved, chosen...), cmp.Or(holder, o)
		}
	}
	return reserved, holder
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
