package engine

import (
	"math"
	"math/bits"
)

// equivalenceClass caches node scores for pods that fit the same nodes equally well (Verma et al., Borg, EuroSys 2015).
// The nodes are in winner trees with the best node at the root. Each use rescores only the nodes that the change log
// has named since the last use.
//
// If inter-pod constraints apply to domains of several nodes, such as zones, each combination of domains gets its own
// tree, a cell. A zone can then become feasible or infeasible without rescoring its nodes.
type equivalenceClass struct {
	topologyState
	key      string
	lastUsed uint64

	penalty   []int32 // by slot: the static penalty, penaltyUnknown or penaltyRejected
	score     []int64 // by slot: lower is better
	cells     []cell
	positions []leafPosition // by slot; nil: there is one cell, in slot order

	request  packingRequest
	outcomes []packingOutcome // by slot; replaces the trees under Fragmentation and Packing
}

// cell is a winner tree of slots. The root is at index 1 and leaf i at size+i; -1 means no feasible node.
type cell struct {
	tree    []int32
	size    int
	domains []int32 // the domain for each element of the class's counts
}

type leafPosition struct{ cell, leaf int32 }

const (
	penaltyUnknown  = -1
	penaltyRejected = -2

	infeasible = int64(math.MaxInt64)

	// A score is penalty*penaltyUnit plus the objective's score, so any penalty outweighs the objective.
	penaltyUnit = int64(1) << 36
)

const (
	maxClasses = 1024 // cached classes; each costs about 20 bytes per node
)

// classFor returns the up-to-date equivalence class of a template, creating it if needed.
func (e *Engine) classFor(tmpl Template) *equivalenceClass {
	e.refreshDerivedState()
	if e.packing != nil {
		e.maybeRetrainModel()
		e.syncPackedNodes()
	}

	e.useClock++
	key := e.classKey(tmpl)
	c := e.classes[key]
	switch {
	case c == nil:
		if len(e.classes) >= maxClasses {
			evictOldest(e.classes, func(c *equivalenceClass) uint64 { return c.lastUsed })
		}
		c = &equivalenceClass{topologyState: topologyState{Template: tmpl}, key: key}
		e.classes[key] = c
		e.buildClass(c)
	case c.cursor < e.logStart || e.logEnd()-c.cursor > len(e.slots) || len(c.score) < len(e.slots) ||
		len(c.counts) > 0 && c.layoutGeneration != e.layoutGeneration || len(tmpl.Spec.Volumes) > 0:
		// Volumes depend on pods on other nodes.
		c.Template = tmpl
		e.buildClass(c)
	default:
		e.updateClass(c)
	}

	c.lastUsed = e.useClock
	e.TrimChangeLog()
	return c
}

// evictOldest removes the entry of a cache that was used least recently.
func evictOldest[T any](cache map[string]T, lastUsed func(T) uint64) {
	oldest, at := "", uint64(math.MaxUint64)
	for key, entry := range cache {
		if lastUsed(entry) < at {
			oldest, at = key, lastUsed(entry)
		}
	}
	delete(cache, oldest)
}

// classKey identifies the equivalence class of a template.
func (e *Engine) classKey(tmpl Template) string {
	if len(tmpl.Spec.constraints) == 0 && e.antiAffinityTerms == 0 || tmpl.Spec.onlyRequests {
		return tmpl.Spec.FitKey
	}

	ls := tmpl.Labels
	if ls.classSpec == tmpl.Spec && ls.classEpoch == e.antiAffinityEpoch {
		return ls.classKey
	}

	b := KeyBuilder(tmpl.Spec.FitKey)
	if tmpl.Spec.CountsOnOthers { // see recountReservations
		b.AddStrings(tmpl.Spec.Gang)
	}
	for i := range tmpl.Spec.constraints {
		if c := tmpl.Spec.constraints[i].counter; c != nil {
			b.AddInts(int64(c.id))
		}
		b.AddInts(BoolToInt(e.matchesSelf(&tmpl.Spec.constraints[i], ls)))
	}

	for _, c := range e.matchingAntiAffinity(ls) {
		b.AddInts(int64(c.id))
	}

	ls.classKey, ls.classSpec, ls.classEpoch = string(b), tmpl.Spec, e.antiAffinityEpoch
	return ls.classKey
}

// ClassOf returns the key of a template's equivalence class, valid until AntiAffinityEpoch changes. It also reports
// whether feasibility depends on other pods, through constraints or volumes.
func (e *Engine) ClassOf(tmpl Template) (key string, related bool) {
	return e.classKey(tmpl), len(tmpl.Spec.constraints)+len(tmpl.Spec.Volumes) > 0 ||
		e.antiAffinityTerms > 0 && len(e.matchingAntiAffinity(tmpl.Labels)) > 0
}

// AntiAffinityEpoch changes whenever the anti-affinity terms that match some pod may have changed.
func (e *Engine) AntiAffinityEpoch() uint64 { return e.antiAffinityEpoch }

func (e *Engine) buildClass(c *equivalenceClass) {
	n := len(e.slots)
	size := 1 << bits.Len(uint(max(n-1, 0)))
	c.penalty = make([]int32, size)
	c.score = make([]int64, size)

	c.positions = nil
	for i := range c.penalty {
		c.penalty[i], c.score[i] = penaltyUnknown, infeasible
	}

	if e.packing != nil {
		c.outcomes, c.request = make([]packingOutcome, size), e.packingRequestOf(c.Spec)
	}

	e.buildDomainCounts(&c.topologyState)
	e.partitionIntoCells(c, size)
	e.scoreAllNodes(c)
}

// partitionIntoCells creates one cell for each combination of multi-node domains, or a single cell if there are none.
func (e *Engine) partitionIntoCells(c *equivalenceClass, size int) {
	wide := false
	for i := range c.counts {
		wide = wide || !c.counts[i].perNode
	}

	if !wide {
		c.cells = []cell{{tree: make([]int32, 2*size), size: size}}
		return
	}

	c.cells, c.positions = nil, make([]leafPosition, size)
	known, count := map[string]int32{}, []int32(nil)
	for i, n := range e.slots {
		if n == nil {
			c.positions[i].cell = -1
			continue
		}

		var key KeyBuilder
		domains := make([]int32, len(c.counts))
		for j := range c.counts {
			if r := &c.counts[j]; !r.perNode {
				domains[j] = n.domains[r.topology]
				key.AddInts(int64(domains[j]))
			}
		}

		at, ok := known[string(key)]
		if !ok {
			at = int32(len(c.cells))
			known[string(key)] = at
			c.cells, count = append(c.cells, cell{domains: domains}), append(count, 0)
		}

		c.positions[i] = leafPosition{at, count[at]}
		count[at]++
	}

	for i := range c.cells {
		x := &c.cells[i]
		x.size = 1 << bits.Len(uint(count[i]-1))
		x.tree = make([]int32, 2*x.size)
	}
}

// scoreAllNodes scores every node and rebuilds the trees.
func (e *Engine) scoreAllNodes(c *equivalenceClass) {
	c.needsRescore = false
	for i := range c.cells {
		x := &c.cells[i]
		for j := range x.tree {
			x.tree[j] = -1
		}
	}

	for i, n := range e.slots {
		c.score[i] = e.filterAndScore(c, i)
		if n == nil || c.score[i] == infeasible {
			continue
		}

		if e.packing != nil {
			c.outcomes[i] = e.packingOutcomeOf(c, i)
		} else {
			x, leaf := c.leafOf(i)
			x.tree[x.size+leaf] = int32(i)
		}
	}

	for i := range c.cells {
		x := &c.cells[i]
		for j := x.size - 1; j > 0; j-- {
			x.tree[j] = e.betterSlot(c, x.tree[2*j], x.tree[2*j+1])
		}
	}
}

// leafOf returns the cell and leaf of slot i.
func (c *equivalenceClass) leafOf(i int) (*cell, int) {
	if c.positions == nil {
		return &c.cells[0], i
	}
	return &c.cells[c.positions[i].cell], int(c.positions[i].leaf)
}

// updateClass rescores the nodes that have changed since the class was last used.
func (e *Engine) updateClass(c *equivalenceClass) {
	e.updateDomainCounts(&c.topologyState)
	for ; c.cursor < e.logEnd(); c.cursor++ {
		entry := e.changeLog[c.cursor-e.logStart]
		i := int(entry >> 1)
		if entry&1 != 0 {
			c.penalty[i] = penaltyUnknown
		}
		if e.lastChange[i] != c.cursor {
			continue // a later entry names the same slot
		}

		staticChanged := c.penalty[i] == penaltyUnknown
		v := e.filterAndScore(c, i)
		if e.packing != nil {
			c.score[i] = v
			if v != infeasible {
				c.outcomes[i] = e.packingOutcomeOf(c, i)
			}
			continue
		}

		if v == c.score[i] && !staticChanged {
			// After a static change the slot may hold another node, which ties differently.
			continue
		}

		c.score[i] = v
		e.setLeaf(c, i, v != infeasible)
	}

	if c.needsRescore {
		e.scoreAllNodes(c)
	}
}

// setLeaf lets slot i compete in its tree, or takes it out.
func (e *Engine) setLeaf(c *equivalenceClass, i int, competes bool) {
	x, leaf := c.leafOf(i)
	j := x.size + leaf
	x.tree[j] = -1
	if competes {
		x.tree[j] = int32(i)
	}

	for j >>= 1; j > 0; j >>= 1 {
		x.tree[j] = e.betterSlot(c, x.tree[2*j], x.tree[2*j+1])
	}
}

// betterSlot returns the slot with the lower score. Ties go to the first node by name.
func (e *Engine) betterSlot(c *equivalenceClass, a, b int32) int32 {
	switch {
	case a < 0:
		return b
	case b < 0 || c.score[a] < c.score[b] || c.score[a] == c.score[b] && e.nameRank[a] < e.nameRank[b]:
		return a
	}
	return b
}

// bestNodeOfClass returns the best feasible node, or nil, and the device for the pod's share.
func (e *Engine) bestNodeOfClass(c *equivalenceClass) (*Node, int32) {
	if e.packing != nil {
		return e.bestPackedNode(c)
	}

	best, least := int32(-1), infeasible
	for i := range c.cells {
		x := &c.cells[i]
		at := x.tree[1]
		if at < 0 {
			continue
		}

		cost, ok := c.checkCell(x)
		v := c.score[at] + scoreOfPenalty(cost)
		if ok && (best < 0 || v < least || v == least && e.nameRank[at] < e.nameRank[best]) {
			best, least = at, v
		}
	}

	return e.nodeAndDevice(best, c.Spec)
}

// scoreOfPenalty returns a penalty's part of a score. It saturates, so that a node's and a cell's can be added.
func scoreOfPenalty(cost int64) int64 { return min(cost, infeasible/penaltyUnit/2-1) * penaltyUnit }

// nodeAndDevice returns the node in a slot (nil for -1) and the device for the spec's share on it.
func (e *Engine) nodeAndDevice(slot int32, sp *Spec) (*Node, int32) {
	if slot < 0 {
		return nil, 0
	}
	if n := e.slots[slot]; sp.Share.Milli > 0 {
		return n, n.defaultDevice(sp.Share)
	}
	return e.slots[slot], 0
}

// checkCell returns the penalty of a cell's domains, and whether they allow another pod of the class.
func (c *equivalenceClass) checkCell(x *cell) (cost int64, ok bool) {
	for i := range c.counts {
		if r := &c.counts[i]; !r.perNode {
			more, ok := r.checkDomain(&c.topologyState, x.domains[i])
			if !ok {
				return 0, false
			}
			cost += more
		}
	}

	return cost, true
}

// filterAndScore returns the score of slot i, or infeasible. Constraints on multi-node domains are left to checkCell.
func (e *Engine) filterAndScore(c *equivalenceClass, i int) int64 {
	n := e.slots[i]
	if n == nil {
		return infeasible
	}
	if c.Spec.onlyRequests {
		c.penalty[i] = 0
	}

	if c.penalty[i] == penaltyUnknown {
		c.penalty[i] = penaltyRejected
		if !n.cordoned && n.plannedVictims == 0 && e.staticResult(c.Spec, i)&PassesStatic != 0 {
			c.penalty[i] = n.Static.StaticPenalty(c.Spec)
		}
	}

	if c.penalty[i] == penaltyRejected || n.firstPortConflict(c.Spec) >= 0 {
		return infeasible
	}
	if !e.fitsResourcesAndVolumes(c.Spec, i) {
		return infeasible
	}

	cost := int64(c.penalty[i])
	for j := range c.counts {
		if r := &c.counts[j]; r.perNode {
			more, ok := r.checkDomain(&c.topologyState, n.domains[r.topology])
			if !ok {
				return infeasible
			}
			cost += more
		}
	}

	return e.objectiveScore(c.Spec, i) + scoreOfPenalty(cost)
}
