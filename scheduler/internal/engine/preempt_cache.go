package engine

import (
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
	tree             winnerTree
	lastUsed         uint64
	lastFailure      preemptionSearch
}

// preemptionQuery says which costs a preemptionCache holds.
type preemptionQuery struct {
	Template
	isBound   bool            // the costs are lower bounds for those of dry runs
	repellers []podConstraint // a node that keeps one of their pods is no candidate
}

func (q *preemptionQuery) key() string {
	var b KeyBuilder
	b.addNodeDemand(q.Spec)
	b.AddInts(int64(q.Spec.Priority), BoolToInt(q.isBound))
	for _, c := range q.repellers {
		b.AddInts(int64(c.counter.id), int64(c.topology))
	}
	return string(b)
}

// costOn returns the cost to cache for a node.
func (q *preemptionQuery) costOn(e *Engine, n *Node) preemptionCost {
	if n == nil || slices.ContainsFunc(q.repellers, func(r podConstraint) bool { return n.keeps(r, q.Spec.Priority) }) {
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
func (n *Node) keeps(r podConstraint, priority int32) bool {
	return n.domains[r.topology] >= 0 && slices.ContainsFunc(slices.Concat(n.Pods, n.nominated), func(p *Pod) bool {
		return p.Spec.Priority >= priority && r.countsPod(p)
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
	if cache.budgetGeneration != e.budgetGeneration || cache.cursor < e.logStart ||
		len(cache.costs) != len(e.slots) || cache.costs == nil ||
		len(q.repellers) > 0 && cache.layoutGeneration != e.layoutGeneration {
		cache.rebuild(e)
	}

	for i := range e.changedSlots(&cache.cursor) {
		cache.updateLeaf(e, i)
	}
	return cache
}

func (cache *preemptionCache) rebuild(e *Engine) {
	cache.cursor, cache.budgetGeneration, cache.layoutGeneration = e.logEnd(), e.budgetGeneration, e.layoutGeneration
	cache.costs = make([]preemptionCost, len(e.slots))
	cache.tree = newWinnerTree(len(e.slots), func(a, b int32) bool {
		c := cache.costs[a].compare(&cache.costs[b])
		return c < 0 || c == 0 && e.nameRank[a] < e.nameRank[b]
	})

	for i := range e.slots {
		cache.updateLeaf(e, i)
	}
}

func (cache *preemptionCache) updateLeaf(e *Engine, i int) {
	cache.costs[i] = cache.costOn(e, e.slots[i])
	cache.tree.set(i, int32(i), cache.costs[i].feasible)
}
