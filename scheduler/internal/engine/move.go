package engine

// violationPenalty is what a bound pod costs whose required spread or affinity does not hold. It outweighs preferences.
const violationPenalty = lacksLabelPenalty << 10

// BoundConstraints holds the inter-pod constraints of bound pods, by what they count. A move must heed them: otherwise
// a pod would move next to one that avoids it, that one would move away, and so on for ever.
type BoundConstraints map[*podCounter]map[boundConstraint]*constraintOwners

// boundConstraint is one constraint of a spec.
type boundConstraint struct {
	spec      *Spec
	index     int
	selfMatch bool
}

// constraintOwners are the bound pods that have one boundConstraint.
type constraintOwners struct {
	Template                 // of any of them
	byDomain map[int32]int64 // how many they are
}

// AccountConstraints adds the constraints of a pod on a known node (delta 1), or removes them (delta -1).
func (e *Engine) AccountConstraints(all BoundConstraints, p *Pod, n *Node, delta int64) {
	for i := range p.Spec.constraints {
		c := &p.Spec.constraints[i]
		if c.kind == requiredAntiAffinity { // the filters keep it in both directions
			continue
		}

		key := boundConstraint{p.Spec, i, e.matchesSelf(c, p.Labels)}
		if all[c.counter] == nil {
			all[c.counter] = map[boundConstraint]*constraintOwners{}
		}
		if all[c.counter][key] == nil {
			all[c.counter][key] = &constraintOwners{p.Template, map[int32]int64{}}
		}
		all[c.counter][key].byDomain[n.domains[c.topology]] += delta
	}
}

// PenaltyAround returns that part of the penalties of all bound pods which can change if p moves. p is on the node n.
func (e *Engine) PenaltyAround(all BoundConstraints, p *Pod, n *Node) int64 {
	counters := map[*podCounter]bool{}
	for _, counter := range p.Labels.counters {
		counters[counter] = true
	}
	for _, c := range p.Spec.constraints {
		counters[c.counter] = true
	}

	sum := int64(n.Static.StaticPenalty(p.Spec))
	for counter := range counters {
		for key, owners := range all[counter] {
			r := &e.topologyStateFor(owners.Template).counts[key.index]
			for d, pods := range owners.byDomain {
				sum += pods * r.penaltyOfBoundPod(d)
			}
		}
	}
	return sum
}

// penaltyOfBoundPod is like checkDomain, for a pod that is counted in its domain already.
func (r *domainCounts) penaltyOfBoundPod(d int32) int64 {
	self, pods := BoolToInt(r.selfMatch), int64(0)
	if d >= 0 {
		pods = int64(r.domainPods.at(d))
	}

	switch {
	case r.kind == hardSpread:
		return violationPenalty * BoolToInt(pods-int64(r.globalMin) > int64(r.spread.MaxSkew))
	case r.kind == requiredAffinity:
		isOnlyOne := r.selfMatch && r.totalPods == 1
		return violationPenalty * BoolToInt(pods <= self && !isOnlyOne)
	case r.kind == softSpread && d < 0:
		return lacksLabelPenalty
	default:
		return r.penaltyFor(max(pods-self, 0))
	}
}
