package engine

import (
	"cmp"
	"slices"
)

// requestStreak tracks how often an equivalence class is scheduled.
type requestStreak struct {
	logPosition int // of the last request
	length      int // consecutive requests with few changes between them
	cost        int // of their searches of the index, in nodes visited
}

// A class's tree answers at once, but must process every change since its last use. So only frequently scheduled
// classes get one, once their searches of the best-fit index have cost as much as building it.
const (
	costOfSearch     = 16 // beside the nodes that it visits
	fewChanges       = 64
	minStreakForTree = 8
)

// SelectNode returns the best feasible node, or nil, and the device for the pod's share.
func (e *Engine) SelectNode(tmpl Template) (*Node, int32) {
	n, device := e.selectWithoutFallback(tmpl)
	if n == nil && tmpl.Spec.fallback != nil {
		return e.selectWithoutFallback(tmpl.fallback())
	}
	return n, device
}

func (e *Engine) selectWithoutFallback(tmpl Template) (*Node, int32) {
	e.refreshDerivedState()
	if tmpl.Spec.OnlyNode != "" && e.packing == nil { // there is nothing to score
		defer e.TrimChangeLog()
		i, _ := e.searchIndex(tmpl)
		return e.nodeAndDevice(i, tmpl.Spec)
	}

	// The index has only the order of best fit. Without constraints, many workloads share a class.
	objective := cmp.Or(tmpl.Spec.Objective, e.opts.Objective)
	isIndexed := objective == BestFit && e.softTaintedNodes == 0 && !tmpl.Spec.HasPreferences
	if !isIndexed && (len(tmpl.Spec.constraints) == 0 || e.packing != nil || objective == CustomScore) {
		return e.selectFromClass(tmpl)
	}

	key, now := e.classKey(tmpl), e.logEnd()
	if c := e.classes[key]; c != nil && c.cursor >= e.logStart && now-c.cursor <= fewChanges {
		return e.selectFromClass(tmpl)
	}

	a := e.streaks[key]
	if now-a.logPosition > fewChanges {
		a = requestStreak{}
	}
	if a.length >= minStreakForTree && a.cost >= len(e.slots) {
		delete(e.streaks, key) // if the class is evicted, it must earn its tree again
		return e.selectFromClass(tmpl)
	}

	search := e.searchUncrowded
	if isIndexed {
		search = e.searchIndex
	}

	i, visited := search(tmpl)
	if i < 0 && !isIndexed {
		return e.selectFromClass(tmpl)
	}

	if len(e.streaks) >= e.maxSmallCaches() {
		clear(e.streaks)
	}

	e.streaks[key] = requestStreak{now, a.length + 1, a.cost + costOfSearch + visited}
	e.TrimChangeLog()
	return e.nodeAndDevice(i, tmpl.Spec)
}

// selectFromClass returns the best node of the pod's equivalence class. Class scores ignore inter-pod conflicts with
// nominated pods, so a node with such a conflict is cordoned for the moment and the next best is tried.
func (e *Engine) selectFromClass(tmpl Template) (*Node, int32) {
	c := e.classFor(tmpl)
	n, device := e.bestNodeOfClass(c)
	var crowded []*Node
	for n != nil && len(n.nominated) > 0 && e.violatedConstraint(&c.topologyState, n) != nil {
		e.SetCordoned(n, true)
		crowded = append(crowded, n)
		c = e.classFor(tmpl)
		n, device = e.bestNodeOfClass(c)
	}

	for _, o := range crowded {
		e.SetCordoned(o, false)
	}

	return n, device
}

// SelectNodeAmong is SelectNode restricted to the given known nodes.
func (e *Engine) SelectNodeAmong(tmpl Template, nodes []*Node) (*Node, int32) {
	c := e.classFor(tmpl)
	best, least := int32(-1), infeasible
	for _, n := range nodes {
		v, ok := e.totalScore(c, n)
		if ok && (best < 0 || v < least || v == least && e.nameRank[n.slot] < e.nameRank[best]) {
			best, least = int32(n.slot), v
		}
	}

	if best < 0 && tmpl.Spec.fallback != nil {
		return e.SelectNodeAmong(tmpl.fallback(), nodes)
	}
	return e.nodeAndDevice(best, tmpl.Spec)
}

// totalScore returns the score of a known node together with that of its cell, and whether the node is feasible.
func (e *Engine) totalScore(c *equivalenceClass, n *Node) (score int64, ok bool) {
	score = c.score[n.slot]
	if score == infeasible || len(n.nominated) > 0 && e.violatedConstraint(&c.topologyState, n) != nil {
		return 0, false
	}

	x, _ := c.leafOf(n.slot)
	cost, ok := c.checkCell(x)
	return score + scoreOfPenalty(cost), ok
}

// NodePenalty returns a known node's penalty for unmet preferences; lower is better. ok is false if the node is
// infeasible.
func (e *Engine) NodePenalty(tmpl Template, n *Node) (cost int64, ok bool) {
	if !e.isOpenTo(tmpl.Spec, n) || !e.fitsResourcesAndVolumes(tmpl.Spec, n.slot) {
		return 0, false
	}

	cost, ok = e.topologyStateFor(tmpl).penaltyOn(n)
	return cost + int64(n.Static.StaticPenalty(tmpl.Spec)), ok
}

// LeastPenalty returns a lower bound for the NodePenalty of all feasible nodes.
func (e *Engine) LeastPenalty(tmpl Template) int64 { return e.topologyStateFor(tmpl).leastPenalty() }

// FitsSomewhere reports whether SelectNode would find a node, without building a class to rank them.
func (e *Engine) FitsSomewhere(tmpl Template) bool {
	e.refreshDerivedState()
	defer e.TrimChangeLog()
	slot, _ := e.searchIndex(tmpl)
	return slot >= 0 || tmpl.Spec.fallback != nil && e.FitsSomewhere(tmpl.fallback())
}

// RankedNode is a feasible node with its penalty and its objective score. For both, 0 is best.
type RankedNode struct {
	Node    *Node
	Penalty int64
	Score   float64
	total   int64
}

// RankNodes returns up to limit feasible nodes, best first. It ignores the packing model.
func (e *Engine) RankNodes(tmpl Template, limit int) (all []RankedNode) {
	c := e.classFor(tmpl)
	for _, n := range e.byName {
		if v, ok := e.totalScore(c, n); ok {
			all = append(all, RankedNode{n, v / penaltyUnit, float64(v%penaltyUnit) / (1 << 30), v})
		}
	}

	slices.SortStableFunc(all, func(a, b RankedNode) int { return cmp.Compare(a.total, b.total) })
	return all[:min(limit, len(all))]
}
