package engine

import "slices"

// violationPenalty is what a bound pod costs whose required spread or affinity does not hold. It outweighs preferences.
const violationPenalty = lacksLabelPenalty << 10

// BoundConstraints holds the inter-pod constraints of bound pods, by what they count. A move must heed them: otherwise
// a pod would move next to one that avoids it, that one would move away, and so on for ever.
type BoundConstraints map[*podCounter][]*boundConstraint

// boundConstraint is one constraint of a spec, with the bound pods that have it.
type boundConstraint struct {
	Template  // of any of those pods
	index     int
	selfMatch bool
	holders   []domainPods   // those pods; few domains are usual, for which a map is slow
	state     *topologyState // nil until it is needed
}

// domainPods is a number of pods in a domain.
type domainPods struct {
	domain int32
	pods   int64
}

// ReadBoundConstraints collects the constraints of all bound pods that stay.
func (e *Engine) ReadBoundConstraints() BoundConstraints {
	all := BoundConstraints{}
	for _, n := range e.byName {
		for _, p := range n.Pods {
			if !p.Terminating {
				all.Move(p, nil, n)
			}
		}
	}
	return all
}

// Move takes the constraints of a pod from one known node, or nil, to another.
func (all BoundConstraints) Move(p *Pod, from, to *Node) {
	for i := range p.Spec.constraints {
		c := &p.Spec.constraints[i]
		if c.kind == requiredAntiAffinity { // the filters keep it in both directions
			continue
		}

		list, selfMatch := all[c.counter], slices.Contains(p.Labels.counters, c.counter)
		at := slices.IndexFunc(list, func(b *boundConstraint) bool {
			return b.Spec == p.Spec && b.index == i && b.selfMatch == selfMatch
		})
		if at < 0 {
			at, list = len(list), append(list, &boundConstraint{Template: p.Template, index: i, selfMatch: selfMatch})
			all[c.counter] = list
		}

		list[at].addHolders(to.domains[c.topology], 1)
		if from != nil {
			list[at].addHolders(from.domains[c.topology], -1)
		}
	}
}

func (b *boundConstraint) addHolders(d int32, pods int64) {
	j, found := slices.BinarySearchFunc(b.holders, d, func(h domainPods, d int32) int { return int(h.domain - d) })
	if !found {
		b.holders = slices.Insert(b.holders, j, domainPods{domain: d})
	}
	b.holders[j].pods += pods
}

// PenaltyAround returns that part of the penalties of all bound pods which can change if p moves. p is on the node n.
func (e *Engine) PenaltyAround(all BoundConstraints, p *Pod, n *Node) int64 {
	counters := slices.Clip(p.Labels.counters)
	for _, c := range p.Spec.constraints {
		if !slices.Contains(counters, c.counter) {
			counters = append(counters, c.counter)
		}
	}

	sum := int64(n.Static.StaticPenalty(p.Spec))
	for _, counter := range counters {
		for _, b := range all[counter] {
			if b.state == nil {
				b.state = e.topologyStateFor(b.Template)
			}
			e.updateTopologyState(b.state)
			for _, h := range b.holders {
				sum += h.pods * b.state.counts[b.index].penaltyOfBoundPod(h.domain)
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
	case d < 0 && r.countsOnOthers():
		return violationPenalty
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
