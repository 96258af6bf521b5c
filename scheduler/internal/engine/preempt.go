package engine

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
)

// preemptionCost ranks the candidate nodes for preemption. Fields are compared in order, as in kube-scheduler 1.37;
// lower is better.
type preemptionCost struct {
	violations    int32 // victims whose eviction violates a budget
	maxPriority   int32 // among the victims
	prioritySum   int64 // of the victims, each offset by 2^31
	victims       int32
	earliestStart int64 // among the victims with maxPriority; later is better
	feasible      bool
}

func (a *preemptionCost) compare(b *preemptionCost) int {
	if a.maxPriority != b.maxPriority && a.violations == b.violations {
		return cmp.Compare(a.maxPriority, b.maxPriority)
	}
	return cmp.Or(cmp.Compare(a.violations, b.violations), cmp.Compare(a.maxPriority, b.maxPriority),
		cmp.Compare(a.prioritySum, b.prioritySum),
		cmp.Compare(a.victims, b.victims), cmp.Compare(b.earliestStart, a.earliestStart))
}

// preemptionCache holds each node's preemption cost for preemptors with one FitKey and priority. Like an
// equivalenceClass, it is a winner tree that catches up from the change log.
type preemptionCache struct {
	template             Template
	cursor               int
	budgetGeneration     uint64
	disruptionGeneration uint64
	costs                []preemptionCost // by slot
	tree                 []int32          // the root is at 1 and slot i at size+i; -1: no candidate
	size                 int
	lastUsed             uint64
}

const (
	maxPreemptionCaches = 64
	maxDryRunCandidates = 128 // the search stops after this many successful dry runs
)

// FindPreemption returns the node on which making room for an unschedulable pod costs the least, or nil, and the
// victims. Victims have a lower priority, and the most important pods are reprieved first. With withinBudget no budget
// is violated. Excluded nodes are skipped.
func (e *Engine) FindPreemption(tmpl Template, withinBudget bool, isExcluded func(*Node) bool) (*Node, []*Pod) {
	best, least := -1, preemptionCost{}
	consider := func(i int, p preemptionCost) {
		if p.feasible && (!withinBudget || p.violations == 0) && !isExcluded(e.slots[i]) {
			if c := p.compare(&least); best < 0 || c < 0 || c == 0 && e.nameRank[i] < e.nameRank[best] {
				best, least = i, p
			}
		}
	}

	e.preemptionUsed = true
	if e.needsDryRun(tmpl) {
		e.refreshDerivedState()
		found := 0
		for _, n := range e.byName {
			if _, p := e.selectVictims(tmpl, n); p.feasible && !isExcluded(n) {
				_, p = e.selectVictimsByDryRun(tmpl, n)
				consider(n.slot, p)
				found += int(BoolToInt(p.feasible))
				if found == maxDryRunCandidates {
					break
				}
			}
		}

		if best < 0 && tmpl.Spec.fallback != nil {
			return e.FindPreemption(tmpl.fallback(), withinBudget, isExcluded)
		}
		if best < 0 {
			return nil, nil
		}

		victims, _ := e.selectVictimsByDryRun(tmpl, e.slots[best])
		return e.slots[best], victims
	}

	cache := e.preemptionCacheFor(tmpl)
	if at := cache.tree[1]; at >= 0 {
		consider(int(at), cache.costs[at])
	}

	if best < 0 && cache.tree[1] >= 0 {
		for i := range e.slots {
			consider(i, cache.costs[i])
		}
	}
	if best < 0 {
		return nil, nil
	}

	victims, _ := e.selectVictims(tmpl, e.slots[best])
	return e.slots[best], victims
}

// needsDryRun reports whether the choice of victims depends on more than resources and host ports.
func (e *Engine) needsDryRun(tmpl Template) bool {
	return e.DependsOnOtherPods(tmpl) || tmpl.Spec.Share.Milli > 0 || len(tmpl.Spec.Volumes) > 0
}

// CanPreemptOn reports whether a pod would fit on a known node after preempting pods, or displacing nominations, of
// lower priority.
func (e *Engine) CanPreemptOn(tmpl Template, withinBudget bool, n *Node) (ok bool) {
	e.withoutLowerNominations(&Pod{Template: tmpl}, n, func() {
		ok = e.FilterNode(tmpl, n) == (Refusal{})
		if ok {
			return
		}
		_, p := e.selectVictims(tmpl, n)
		if p.feasible && e.needsDryRun(tmpl) {
			_, p = e.selectVictimsByDryRun(tmpl, n)
		}
		ok = p.feasible && (!withinBudget || p.violations == 0)
	})

	return ok || tmpl.Spec.fallback != nil && e.CanPreemptOn(tmpl.fallback(), withinBudget, n)
}

// preemptionCacheFor returns the up-to-date cache for a template, creating it if needed.
func (e *Engine) preemptionCacheFor(tmpl Template) *preemptionCache {
	e.refreshDerivedState()
	e.useClock++
	var b KeyBuilder
	b.AddStrings(tmpl.Spec.FitKey)
	b.AddInts(int64(tmpl.Spec.Priority))

	cache := e.preemptionCaches[string(b)]
	if cache == nil {
		if len(e.preemptionCaches) >= maxPreemptionCaches {
			oldest, at := "", uint64(math.MaxUint64)
			for key, cache := range e.preemptionCaches {
				if cache.lastUsed < at {
					oldest, at = key, cache.lastUsed
				}
			}
			delete(e.preemptionCaches, oldest)
		}

		cache = &preemptionCache{template: tmpl}
		e.preemptionCaches[string(b)] = cache
	}

	cache.lastUsed = e.useClock
	now := e.logEnd()
	if cache.budgetGeneration != e.budgetGeneration || cache.disruptionGeneration != e.disruptionGeneration ||
		cache.cursor < e.logStart || now-cache.cursor > len(e.slots) || len(cache.costs) != len(e.slots) ||
		cache.tree == nil {
		cache.budgetGeneration, cache.disruptionGeneration = e.budgetGeneration, e.disruptionGeneration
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
	} else {
		for at := cache.cursor; at < now; at++ {
			i := int(e.changeLog[at-e.logStart] >> 1)
			if e.lastChange[i] != at {
				continue
			}
			cache.updateLeaf(e, i)
			for j := (cache.size + i) >> 1; j > 0; j >>= 1 {
				cache.tree[j] = cache.cheaperSlot(e, cache.tree[2*j], cache.tree[2*j+1])
			}
		}
	}

	cache.cursor = now
	return cache
}

func (cache *preemptionCache) updateLeaf(e *Engine, i int) {
	cache.costs[i] = preemptionCost{}
	if n := e.slots[i]; n != nil {
		_, cache.costs[i] = e.selectVictims(cache.template, n)
	}
	cache.tree[cache.size+i] = int32(i)
	if !cache.costs[i].feasible {
		cache.tree[cache.size+i] = -1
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

// selectVictims returns the victims on one node and their cost. It considers only static filters, resources and host
// ports.
func (e *Engine) selectVictims(tmpl Template, n *Node) (victims []*Pod, cost preemptionCost) {
	sp := tmpl.Spec
	if e.staticResult(sp, n.slot)&PassesStatic == 0 {
		return nil, preemptionCost{}
	}

	lower := e.lowerPriorityPods(sp.Priority, n)
	if len(lower) == 0 && n.plannedVictims == 0 {
		return nil, preemptionCost{}
	}

	var surplus [16]int64 // by request: what is left over with all lower-priority pods removed
	if len(sp.Requests) > len(surplus) {
		return e.selectVictimsByDryRun(tmpl, n)
	}

	// The pod must fit once all pods of lower priority are gone.
	freed := n.devicesFreedBy(lower)
	for i, d := range sp.Requests {
		surplus[i] = n.Free(d.Resource) - d.Amount
		for _, device := range freed {
			surplus[i] += BoolToInt(int(device.resource) == d.Resource)
		}
		for _, p := range lower {
			surplus[i] += p.Spec.RequestFor(d.Resource)
		}
		if surplus[i] < 0 {
			return nil, preemptionCost{}
		}
	}

	// Its host ports must not be taken by a pod that stays or that is nominated.
	if len(sp.Ports) > 0 {
		for _, p := range n.Pods {
			if p.Spec.Priority >= sp.Priority && p.Spec.hasPortConflict(sp) {
				return nil, preemptionCost{}
			}
		}
		if slices.ContainsFunc(n.nominated, func(p *Pod) bool { return p.Spec.hasPortConflict(sp) }) {
			return nil, preemptionCost{}
		}
	}

	// A pod of lower priority may stay if the surplus covers it.
	return e.reprieveVictims(lower, func(p *Pod) bool {
		device := indexOfDevice(freed, p) // the first share that stays on a freed device takes all of it back
		uses := func(resource int) int64 {
			return p.Spec.RequestFor(resource) + BoolToInt(device >= 0 && int(p.Spec.Share.Resource) == resource)
		}

		for i, d := range sp.Requests {
			if surplus[i] < uses(d.Resource) {
				return false
			}
		}
		if p.Spec.hasPortConflict(sp) {
			return false
		}

		for i, d := range sp.Requests {
			surplus[i] -= uses(d.Resource)
		}
		if device >= 0 {
			freed = slices.Delete(freed, device, device+1)
		}

		return true
	})
}

func (sp *Spec) hasPortConflict(o *Spec) bool {
	return slices.ContainsFunc(sp.Ports, func(h HostPort) bool { return slices.ContainsFunc(o.Ports, h.conflictsWith) })
}

// selectVictimsByDryRun is selectVictims with all filters. It removes pods from the node, and restores them before it
// returns.
func (e *Engine) selectVictimsByDryRun(tmpl Template, n *Node) ([]*Pod, preemptionCost) {
	fits := func() bool {
		return e.filterWithoutFallback(tmpl, n) == Refusal{}
	}
	account := func(delta int32, pods ...*Pod) {
		for _, p := range pods {
			e.AccountPod(n, Allocation{p.Template, p.Device}, p.Terminating, delta)
		}
	}

	lower := slices.Clone(e.lowerPriorityPods(tmpl.Spec.Priority, n))
	account(-1, lower...)

	// A node without lower pods is still a candidate if the plan's earlier victims may leave enough room there.
	if len(lower) == 0 && n.plannedVictims == 0 || !fits() {
		account(1, lower...)
		return nil, preemptionCost{}
	}

	victims, cost := e.reprieveVictims(lower, func(p *Pod) bool {
		account(1, p)
		if fits() {
			return true
		}
		account(-1, p)
		return false
	})

	account(1, victims...)
	return victims, cost
}

// lowerPriorityPods returns the node's potential victims, most important first. The slice is valid until the next call.
func (e *Engine) lowerPriorityPods(priority int32, n *Node) []*Pod {
	e.scratch = e.scratch[:0]
	for _, p := range n.Pods {
		if p.Spec.Priority < priority && !p.EvictionPlanned {
			e.scratch = append(e.scratch, p)
		}
	}

	slices.SortFunc(e.scratch, func(a, b *Pod) int {
		if a.Spec.Priority != b.Spec.Priority {
			return cmp.Compare(b.Spec.Priority, a.Spec.Priority)
		}
		if a.Started != b.Started {
			return cmp.Compare(a.startTimeOrMax(), b.startTimeOrMax())
		}
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Labels.Namespace, b.Labels.Namespace))
	})

	return e.scratch
}

func (p *Pod) startTimeOrMax() int64 {
	if p.Started == 0 { // not started yet
		return math.MaxInt64
	}
	return p.Started
}

// reprieveVictims tries to reprieve each pod, starting with those whose eviction would violate a budget. The rest are
// the victims.
func (e *Engine) reprieveVictims(lower []*Pod, reprieve func(*Pod) bool) (victims []*Pod, cost preemptionCost) {
	protected := e.findBudgetViolations(lower)
	cost = preemptionCost{feasible: true, maxPriority: math.MinInt32, earliestStart: math.MaxInt64}
	for _, violating := range []bool{true, false} {
		if violating && protected == nil {
			continue
		}

		for i, p := range lower {
			if protected != nil && protected[i] != violating || reprieve(p) {
				continue
			}

			victims = append(victims, p)
			cost.victims++
			cost.prioritySum += int64(p.Spec.Priority) + 1<<31

			cost.violations += int32(BoolToInt(violating))
			if p.Spec.Priority > cost.maxPriority {
				cost.maxPriority, cost.earliestStart = p.Spec.Priority, math.MaxInt64
			}
			if p.Spec.Priority == cost.maxPriority {
				cost.earliestStart = min(cost.earliestStart, p.startTimeOrMax())
			}
		}
	}

	return victims, cost
}

// AccountVictim frees a victim's resources for preemptors only. While a node has planned victims no pod is placed on
// it, and affinity terms still see them.
func (e *Engine) AccountVictim(p *Pod, n *Node, delta int32) {
	e.accountResources(n, Allocation{p.Template, p.Device}, -delta)
	for _, c := range p.Labels.counters {
		if c.skipTerminating && !p.Terminating {
			n.addPodCount(c, -delta)
		}
	}
	n.plannedVictims += delta
	e.markNodeChanged(n, true)
}
