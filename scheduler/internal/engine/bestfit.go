package engine

import (
	"cmp"
	"slices"
)

// bestFitIndex sorts the nodes fullest first, then by name. That is the order in which best fit prefers them for any
// pod. The nodes are stored in blocks that know their maximum free amounts, so that a search can skip whole blocks.
type bestFitIndex struct {
	cursor int
	blocks []*indexBlock // nil: must be rebuilt
	key    []int64       // by slot: the best-fit score under which it was inserted
}

type indexBlock struct {
	slots      []int32
	maxFree    []int64 // by resource ID: an upper bound
	maxIsStale bool    // maxFree may be higher than needed
}

const blockSize = 64

// updatedIndex applies the change log to the index and returns it.
func (e *Engine) updatedIndex() *bestFitIndex {
	o, now := &e.index, e.logEnd()
	if o.blocks == nil || o.cursor < e.logStart || now-o.cursor > len(e.slots)/4 {
		e.rebuildIndex()
	}

	for i := range e.changedSlots(&o.cursor) {
		if e.slots[i] != nil {
			e.removeFromIndex(int32(i))
			o.key[i] = e.bestFitScore[i]
			e.insertIntoIndex(int32(i))
		}
	}

	return o
}

// rebuildIndex sorts all nodes from scratch.
func (e *Engine) rebuildIndex() {
	o := &e.index
	o.cursor, o.key, o.blocks = e.logEnd(), slices.Clone(e.bestFitScore), []*indexBlock{}

	all := make([]int32, 0, len(e.byName))
	for _, n := range e.byName {
		all = append(all, int32(n.slot))
	}

	slices.SortFunc(all, e.compareIndexed)
	for slots := range slices.Chunk(all, blockSize*3/4) {
		b := &indexBlock{slots: append(make([]int32, 0, blockSize), slots...)}
		e.recomputeBlockMax(b)
		o.blocks = append(o.blocks, b)
	}
}

func (e *Engine) compareIndexed(a, b int32) int {
	if order := cmp.Compare(e.index.key[a], e.index.key[b]); order != 0 {
		return order
	}
	return cmp.Compare(e.nameRank[a], e.nameRank[b])
}

// recomputeBlockMax makes b.maxFree exact.
func (e *Engine) recomputeBlockMax(b *indexBlock) {
	b.maxFree, b.maxIsStale = b.maxFree[:0], false
	for _, free := range e.free {
		most := int64(0)
		for _, i := range b.slots {
			most = max(most, free[i])
		}
		b.maxFree = append(b.maxFree, most)
	}
}

// findInIndex returns the block and offset at which slot i is, or would be inserted.
func (e *Engine) findInIndex(i int32) (at, in int) {
	o := &e.index
	at, _ = slices.BinarySearchFunc(o.blocks, i, func(b *indexBlock, i int32) int {
		return e.compareIndexed(b.slots[len(b.slots)-1], i)
	})
	if at == len(o.blocks) {
		return at, 0
	}
	in, _ = slices.BinarySearchFunc(o.blocks[at].slots, i, e.compareIndexed)
	return at, in
}

func (e *Engine) removeFromIndex(i int32) {
	o := &e.index
	at, in := e.findInIndex(i)
	b := o.blocks[at]
	b.slots, b.maxIsStale = slices.Delete(b.slots, in, in+1), true
	if len(b.slots) == 0 {
		o.blocks = slices.Delete(o.blocks, at, at+1)
	}
}

func (e *Engine) insertIntoIndex(i int32) {
	o := &e.index
	at, in := e.findInIndex(i)
	if at == len(o.blocks) {
		if at == 0 {
			o.blocks = append(o.blocks, &indexBlock{})
		} else {
			at--
		}
		in = len(o.blocks[at].slots)
	}

	b := o.blocks[at]
	b.slots = slices.Insert(b.slots, in, i)
	for d, free := range e.free {
		b.maxFree = growTo(b.maxFree, d+1)
		b.maxFree[d] = max(b.maxFree[d], free[i])
	}

	if half := len(b.slots) / 2; len(b.slots) == blockSize {
		rest := &indexBlock{
			slots:      append(make([]int32, 0, blockSize), b.slots[half:]...),
			maxFree:    slices.Clone(b.maxFree),
			maxIsStale: true,
		}
		b.slots, b.maxIsStale = b.slots[:half], true
		o.blocks = slices.Insert(o.blocks, at+1, rest)
	}
}

// mayFit reports whether some node of the block may have enough free resources.
func (b *indexBlock) mayFit(sp *Spec) bool {
	for _, d := range sp.Requests {
		if amountAt(b.maxFree, d.Resource) < d.Amount {
			return false
		}
	}
	return true
}

// searchIndex returns the slot of the first feasible node, or -1, and the number of nodes that it has visited.
func (e *Engine) searchIndex(tmpl Template) (slot int32, visited int) {
	var c *topologyState // a full cluster needs none
	slot = -1
	visited = e.walkIndex(tmpl.Spec, func(i int32) (more bool) {
		if !e.isOpenTo(tmpl.Spec, e.slots[i]) {
			return true
		}
		if c == nil {
			c = e.topologyStateFor(tmpl)
		}
		if e.violatedConstraint(c, e.slots[i]) == nil {
			slot = i
		}
		return slot < 0
	})
	return slot, visited
}

// walkIndex visits the slots that have room, the fullest first. It returns how many it has looked at.
func (e *Engine) walkIndex(sp *Spec, visit func(int32) (more bool)) (visited int) {
	if sp.OnlyNode != "" {
		if n := e.nodes[sp.OnlyNode]; n != nil && n.Known && e.fitsResourcesAndVolumes(sp, n.slot) {
			visit(int32(n.slot))
		}
		return 1
	}

	for _, b := range e.updatedIndex().blocks {
		if !b.mayFit(sp) {
			continue
		}

		for at, i := range b.slots {
			if e.fitsResourcesAndVolumes(sp, int(i)) && !visit(i) {
				return visited + at + 1
			}
		}

		visited += len(b.slots)
		if b.maxIsStale {
			e.recomputeBlockMax(b)
		}
	}

	return visited
}

// isOpenTo runs the filters other than those of resources, volumes and other pods.
func (e *Engine) isOpenTo(sp *Spec, n *Node) bool {
	return !n.cordoned && n.plannedVictims == 0 && e.staticResult(sp, n.slot)&PassesStatic != 0 &&
		!n.hasPortOf(sp)
}
