package engine

import "cmp"

// searchUncrowded looks for a node with the least possible penalty. The first one in the objective's order is the best
// of all, so a small workload needs no class. It returns -1 if it cannot tell cheaply.
func (e *Engine) searchUncrowded(tmpl Template) (found int32, visited int) {
	sp, objective := tmpl.Spec, cmp.Or(tmpl.Spec.Objective, e.opts.Objective)
	c := e.topologyStateFor(tmpl)
	least, patience := c.leastPenalty(), blockSize+len(e.slots)/64

	found = -1
	visit := func(i int32) (more bool) {
		n := e.slots[i]
		cost, ok := c.penaltyOn(n)
		if ok && cost == least && e.fitsResourcesAndVolumes(sp, int(i)) && e.isOpenTo(sp, n) &&
			n.Static.StaticPenalty(sp) == 0 && e.violatedConstraint(c, n) == nil {
			found = i
		}
		visited++
		return found < 0 && visited < patience
	}

	if objective == BestFit {
		e.walkIndex(sp, visit)
	} else {
		e.walkTreeOfRequests(sp, visit)
	}

	return found, visited
}

// walkTreeOfRequests visits the slots that have room, the best first, by a class that all pods with these requests
// share.
func (e *Engine) walkTreeOfRequests(sp *Spec, visit func(int32) (more bool)) {
	key := make(KeyBuilder, 0, 64)
	key.AddInts(-1) // no other FitKey begins so
	key.AddStrings(sp.Objective)

	for _, r := range sp.Requests {
		key.AddInts(int64(r.Resource), r.Amount)
	}

	c := e.classFor(Template{
		Spec: &Spec{FitKey: string(key), Requests: sp.Requests, Objective: sp.Objective, onlyRequests: true},
	})
	c.cells[0].ascending(visit)
}
