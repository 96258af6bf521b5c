package engine

import (
	"iter"
	"math/bits"
	"slices"
)

const maxPreemptionCaches = 64

// preemptionCache holds each node's preemption cost for preemptors with the same static filters, requests, host ports
// and priority. Like an equivalenceClass, it is a winner tree that catches up from the change log.
type preemptionCache struct {
	preemptionQuery
	cursor           int
	budgetGeneration uint64
	layoutGeneration uint64
	costs            []preemptionCost // by slot
	tree             []int32          // the root is at 1 and slot i at size+i; -1: no candidate
	size             int
	lastUsed         uint64
	lastFailure      preemptionSearch
}

// preemptionQuery says which costs a preemptionCache holds.
type preemptionQuery struct {
	Template
	isBound   bool       // the costs are lower bounds for those of dry runs
	repellers []repeller // a node that keeps one of their pods is no candidate
}

// repeller counts the pods with which an anti-affinity lets a preemptor share no domain.
type repeller struct {
	*podCounter
	topology int
}

func (q *preemptionQuery) key() string {
	var b KeyBuilder
	b.addNodeDemand(q.Spec)
	b.AddInts(int64(q.Spec.Priority), BoolToInt(q.isBound))
	for _, c := range q.repellers {
		b.AddInts(int64(c.id), int64(c.topology))
	}
	return string(b)
}

// costOn returns the cost to cache for a node.
func (q *preemptionQuery) costOn(e *Engine, n *Node) preemptionCost {
	if n == nil || slices.ContainsFunc(q.repellers, func(r repeller) bool { return n.keeps(r, q.Spec.Priority) }) {
		return preemptionCost{}
	}

	_, cost := e.selectVictims(q.Template, n)
	if !q.isBound || cost.victims == 0 {
		return cost
	}

	// More filters may lead to other victims, and even to fewer. But one running pod must go, and if the budgets do not
	// allow enough room, they never will.
	var bound preemptionCost
	for _, p := range n.Pods {
		if p.Spec.Priority >= q.Spec.Priority || p.Terminating || p.EvictionPlanned {
			continue
		}
		if alone := e.costOf(p); !bound.feasible || alone.compare(&bound) < 0 {
			bound = alone
		}
	}
	bound.violations = min(cost.violations, 1)
	return bound
}

// keeps reports whether a node has a counted pod that a preemptor cannot displace.
func (n *Node) keeps(r repeller, priority int32) bool {
	return n.domains[r.topology] >= 0 && slices.ContainsFunc(slices.Concat(n.Pods, n.nominated), func(p *Pod) bool {
		return p.Spec.Priority >= priority &&
			(slices.Contains(p.Labels.counters, r.podCounter) || slices.Contains(p.Spec.ownerCounters, r.podCounter))
	})
}

// preemptionCacheFor returns the up-to-date cache for a query, creating it if needed.
func (e *Engine) preemptionCacheFor(q preemptionQuery) *preemptionCache {
	key := q.key()
	cache := e.preemptionCaches[key]
	if cache == nil {
		if len(e.preemptionCaches) >= maxPreemptionCaches {
			evictOldest(e.preemptionCaches, func(c *preemptionCache) uint64 { return c.lastUsed })
		}
		cache = &preemptionCache{}
		e.preemptionCaches[key] = cache
	}

	e.useClock++
	cache.preemptionQuery, cache.lastUsed = q, e.useClock
	now := e.logEnd()
	if cache.budgetGeneration != e.budgetGeneration || cache.cursor < e.logStart ||
		len(cache.costs) != len(e.slots) || cache.tree == nil ||
		len(q.repellers) > 0 && cache.layoutGeneration != e.layoutGeneration {
		cache.rebuild(e)
		cache.cursor = now
	}

	for ; cache.cursor < now; cache.cursor++ {
		i := int(e.changeLog[cache.cursor-e.logStart] >> 1)
		if e.lastChange[i] != cache.cursor {
			continue
		}
		cache.updateLeaf(e, i)
		cache.repairPath(e, i)
	}

	return cache
}

func (cache *preemptionCache) rebuild(e *Engine) {
	cache.budgetGeneration, cache.layoutGeneration = e.budgetGeneration, e.layoutGeneration
	cache.size = 1 << bits.Len(uint(max(len(e.slots)-1, 0)))
	cache.costs, cache.tree = make([]preemptionCost, len(e.slots)), make([]int32, 2*cache.size)
	for i := range cache.tree {
		cache.tree[i] = -1
	}

	for i := range e.slots {
		cache.updateLeaf(e, i)
	}

	for i := cache.size - 1; i > 0; i-- {
		cache.tree[i] = cache.cheaperSlot(e, cache.tree[2*i], cache.tree[2*i+1])
	}
}

func (cache *preemptionCache) updateLeaf(e *Engine, i int) {
	cache.costs[i] = cache.costOn(e, e.slots[i])
	cache.tree[cache.size+i] = int32(i)
	if !cache.costs[i].feasible {
		cache.tree[cache.size+i] = -1
	}
}

func (cache *preemptionCache) repairPath(e *Engine, i int) {
	for j := (cache.size + i) >> 1; j > 0; j >>= 1 {
		cache.tree[j] = cache.cheaperSlot(e, cache.tree[2*j], cache.tree[2*j+1])
	}
}

func (cache *preemptionCache) cheaperSlot(e *Engine, a, b int32) int32 {
	if a < 0 || b < 0 {
		return max(a, b)
	}
	if c := cache.costs[a].compare(&cache.costs[b]); c < 0 || c == 0 && e.nameRank[a] < e.nameRank[b] {
		return a
	}
	return b
}

// candidates yields the candidate nodes with their cached costs, cheapest first, and then by name.
func (cache *preemptionCache) candidates(e *Engine) iter.Seq2[*Node, preemptionCost] {
	return func(yield func(*Node, preemptionCost) bool) {
		var taken []int32
		setLeaf := func(slot, value int32) {
			cache.tree[cache.size+int(slot)] = value
			cache.repairPath(e, int(slot))
		}

		for slot := cache.tree[1]; slot >= 0 && yield(e.slots[slot], cache.costs[slot]); slot = cache.tree[1] {
			setLeaf(slot, -1)
			taken = append(taken, slot)
		}
		for _, slot := range taken {
			setLeaf(slot, slot)
		}
	}
}
