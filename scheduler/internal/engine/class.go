package engine

import (
	"math"
	"math/bits"
	"slices"
)

// equivalenceClass caches node scores for pods that fit the same nodes equally well (Verma et al., Borg, EuroSys 2015).
// The nodes are in winner trees with the best node at the root. Each use rescores only the nodes that the change log
// has named since the last use.
//
// If inter-pod constraints apply to domains of several nodes, such as zones, each combination of domains gets its own
// tree, a cell. A zone can then become feasible or infeasible without rescoring its nodes.
type equivalenceClass struct {
	topologyState
	lastUsed uint64

	penalty   []int32 // by slot: the static penalty, penaltyUnknown or penaltyRejected
	score     []int64 // by slot: lower is better
	cells     []cell
	positions []leafPosition // by slot; nil: there is one cell, in slot order

	request  packingRequest
	outcomes []packingOutcome // by slot; replaces the trees under Fragmentation and Packing
}

// cell is a winner tree of the feasible slots in one combination of domains.
type cell struct {
	winnerTree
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

const maxClasses = 1024 // cached classes; each costs about 20 bytes per node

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
		c = &equivalenceClass{topologyState: topologyState{Template: tmpl}}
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
	if !e.DependsOnOtherPods(tmpl) || tmpl.Spec.onlyRequests ||
		len(tmpl.Spec.constraints)+len(e.matchingAntiAffinity(tmpl.Labels)) == 0 {
		return tmpl.Spec.FitKey
	}

	ls := tmpl.Labels
	if ls.classSpec != tmpl.Spec || ls.classEpoch != e.antiAffinityEpoch {
		ls.classKey = tmpl.Spec.FitKey + string(e.topologyStateKey(tmpl))
		ls.classSpec, ls.classEpoch = tmpl.Spec, e.antiAffinityEpoch
	}
	return ls.classKey
}

// ClassOf returns the key of a template's equivalence class, valid until AntiAffinityEpoch changes. It also reports
// whether feasibility depends on other pods, through constraints or volumes.
func (e *Engine) ClassOf(tmpl Template) (key string, related bool) {
	key = e.classKey(tmpl)
	return key, len(key) > len(tmpl.Spec.FitKey) || len(tmpl.Spec.Volumes) > 0 // only constraints add to the key
}

// AntiAffinityEpoch changes whenever the anti-affinity terms that match some pod may have changed.
func (e *Engine) AntiAffinityEpoch() uint64 { return e.antiAffinityEpoch }

func (e *Engine) buildClass(c *equivalenceClass) {
	size := 1 << bits.Len(uint(max(len(e.slots)-1, 0)))
	c.penalty, c.score = slices.Repeat([]int32{penaltyUnknown}, size), slices.Repeat([]int64{infeasible}, size)
	if e.packing != nil {
		c.outcomes, c.request = make([]packingOutcome, size), e.packingRequestOf(c.Spec)
	}

	e.buildDomainCounts(&c.topologyState)
	e.partitionIntoCells(c, size)
	e.scoreAllNodes(c)
}

// partitionIntoCells creates one cell for each combination of multi-node domains, or a single cell if there are none.
func (e *Engine) partitionIntoCells(c *equivalenceClass, size int) {
	beats := func(a, b int32) bool { // ties go to the first node by name
		return c.score[a] < c.score[b] || c.score[a] == c.score[b] && e.nameRank[a] < e.nameRank[b]
	}

	if !slices.ContainsFunc(c.counts, func(r domainCounts) bool { return !r.perNode }) {
		c.cells, c.positions = []cell{{winnerTree: newWinnerTree(size, beats)}}, nil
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
		c.cells[i].winnerTree = newWinnerTree(int(count[i]), beats)
	}
}

// scoreAllNodes scores every node again.
func (e *Engine) scoreAllNodes(c *equivalenceClass) {
	c.needsRescore = false
	for i, n := range e.slots {
		if n != nil {
			e.rescore(c, i)
		}
	}
}

// rescore brings the score of slot i, and its place in the trees, up to date.
func (e *Engine) rescore(c *equivalenceClass, i int) {
	// After a static change the slot may hold another node, which ties differently.
	old, staticChanged := c.score[i], c.penalty[i] == penaltyUnknown
	c.score[i] = e.filterAndScore(c, i)
	isFeasible := c.score[i] != infeasible

	switch {
	case e.packing != nil && isFeasible:
		c.outcomes[i] = e.packingOutcomeOf(c, i)
	case e.packing == nil && (c.score[i] != old || staticChanged && isFeasible):
		x, leaf := c.leafOf(i)
		x.set(leaf, int32(i), isFeasible)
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
		if e.lastChange[i] == c.cursor { // otherwise a later entry names the same slot
			e.rescore(c, i)
		}
	}

	if c.needsRescore {
		e.scoreAllNodes(c)
	}
}

// bestNodeOfClass returns the best feasible node, or nil, and the device for the pod's share.
func (e *Engine) bestNodeOfClass(c *equivalenceClass) (*Node, int32) {
	if e.packing != nil {
		return e.bestPackedNode(c)
	}

	best, least := int32(-1), infeasible
	for i := range c.cells {
		x := &c.cells[i]
		at := x.best()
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
	return e.slots[slot], e.slots[slot].DeviceFor(sp)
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

	if c.penalty[i] == penaltyRejected || n.hasPortOf(c.Spec) || !e.fitsResourcesAndVolumes(c.Spec, i) {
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
