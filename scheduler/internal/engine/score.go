package engine

import (
	"cmp"
	"math"
)

// resourceWeight returns the configured weight of a resource, 1 by default.
func (e *Engine) resourceWeight(d int) int64 {
	if w, ok := e.opts.Weights[e.resourceNames[d]]; ok {
		return int64(w)
	}
	return 1
}

// objectiveScore scores slot i for a spec, from 0 (best) to below penaltyUnit.
//
// Throughout this package, a product is converted to its own type before it is added to anything. The conversion forces
// a rounding. Without it, Go fuses the two operations on some architectures, and their plans would differ.
func (e *Engine) objectiveScore(sp *Spec, i int) int64 {
	objective := cmp.Or(sp.Objective, e.opts.Objective)
	if objective == BestFit || e.packing != nil {
		return e.bestFitScore[i]
	}

	const one = 1 << 30
	n := e.slots[i]
	if objective == CustomScore {
		if v := e.opts.Score(sp, n); v < 1 { // NaN counts as the worst score
			return int64(max(v, 0) * one)
		}
		return one
	}

	sum, squares, weights, dotProduct := 0.0, 0.0, 0.0, 0.0
	for d := 1; d < len(n.allocatable); d++ {
		w := float64(e.resourceWeight(d))
		if n.allocatable[d] == 0 || w == 0 {
			continue
		}

		need := float64(sp.RequestFor(d))
		left := (float64(e.free[d][i]) - need) / float64(n.allocatable[d])
		sum += float64(w * left)
		squares += float64(w * left * left)
		weights += w
		largest := math.Ldexp(1, e.scaleBits[d])
		dotProduct += float64(w * need / largest * float64(e.free[d][i]) / largest)
	}

	if weights == 0 {
		return 0
	}

	mean := sum / weights
	v := 0.0
	switch objective {
	case LeastAllocated:
		v = 1 - mean
	case Balanced:
		v = math.Sqrt(max(squares/weights-float64(mean*mean), 0))
	case DotProduct:
		v = 1 - dotProduct/weights
	}

	return int64(min(max(v, 0), 63) * one)
}

// computeBestFitScore returns the normalized sum of a node's free resources, except the number of pods.
func (e *Engine) computeBestFitScore(n *Node) int64 {
	sum := int64(0)
	for d := 1; d < len(n.allocatable); d++ {
		sum += e.normalizeAmount(d, e.free[d][n.slot])
	}
	return min(sum, penaltyUnit-1)
}

// normalizeAmount scales an amount so that the largest node has about 2^20, and applies the resource's weight.
func (e *Engine) normalizeAmount(d int, amount int64) int64 {
	if amount <= 0 {
		return 0
	}

	if sh := e.scaleBits[d] - 20; sh >= 0 {
		amount >>= sh
	} else {
		amount <<= -sh
	}

	if e.opts.Weights != nil {
		amount *= e.resourceWeight(d)
	}

	return amount
}

// PodSize returns the normalized sum of a spec's requests. It is at least 1.
func (e *Engine) PodSize(sp *Spec) (size int64) {
	for _, d := range sp.Requests {
		if d.Resource != 0 {
			size += e.normalizeAmount(d.Resource, d.Amount)
		}
	}
	return size + 1
}
