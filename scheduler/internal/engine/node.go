package engine

import (
	"cmp"
	"maps"
	"math"
	"math/bits"
	"slices"

	"github.com/clusterparts/clusterparts"
)

const (
	unlimitedPods  = int64(math.MaxInt64 / 4) // allocatable pods on a node that declares no limit
	maxRequested   = int64(1) << 62           // sums of requests saturate here, above what any node has
	maxAllocatable = int64(1) << 60           // for each resource of a node
)

// Node is a known node, or a placeholder for an unknown node that pods are bound or nominated to.
type Node struct {
	Name   string
	Known  bool
	Static StaticFilter // nil unless Known
	Pods   []*Pod
	Ports  []HostPort // in use or reserved

	nominated []*Pod // pending pods for which it reserves resources

	labels         clusterparts.Labels
	declared       map[string]int64
	softTainted    bool
	cordoned       bool  // see SetCordoned
	plannedVictims int32 // see AccountVictim
	slot           int
	allocatable    []int64 // by resource ID, with overcommit applied
	requested      []int64
	devices        []sharedDevice
	volumes        map[string]attachedVolume
	podCounts      []podCount // sorted by counter ID
	domains        []int32    // by topology ID; -1: the node lacks the label

	changedCounters CounterMask // since its last entry in the change log
}

// Free returns the free amount of resource d. It is negative if another scheduler has overcommitted the node.
func (n *Node) Free(d int) int64 { return amountAt(n.allocatable, d) - amountAt(n.requested, d) }

// allocatableOf returns the allocatable amount of resource d.
func (n *Node) allocatableOf(d int) int64 { return amountAt(n.allocatable, d) }

func amountAt(l []int64, d int) int64 {
	if d < len(l) {
		return l[d]
	}
	return 0
}

// SetNode adds or replaces a node; its pods stay. softTainted means that it has a PreferNoSchedule taint.
func (e *Engine) SetNode(
	name string, static StaticFilter, labels clusterparts.Labels, allocatable map[string]int64, softTainted bool,
) {
	n := e.nodeOrPlaceholder(name)
	resized := !n.Known || !maps.Equal(n.declared, allocatable)
	e.softTaintedNodes += int(BoolToInt(softTainted) - BoolToInt(n.softTainted))

	n.Static, n.labels, n.declared, n.softTainted = static, labels, allocatable, softTainted
	if !n.Known {
		e.assignSlot(n)
	}

	e.invalidateStaticResults(n.slot)
	e.updateDomains(n)
	if resized {
		e.updateAllocatable(n)
	}

	e.markNodeChanged(n, true)
	e.Events.NoteImproved(name)
}

// assignSlot marks a node as known and gives it a slot.
func (e *Engine) assignSlot(n *Node) {
	n.Known = true
	for _, p := range n.Pods {
		delete(e.LostPods, p)
	}

	if k := len(e.freeSlots); k > 0 {
		n.slot, e.freeSlots = int(e.freeSlots[k-1]), e.freeSlots[:k-1]
	} else {
		n.slot = len(e.slots)
		e.slots, e.lastChange, e.nameRank, e.bestFitScore =
			append(e.slots, nil), append(e.lastChange, 0), append(e.nameRank, 0), append(e.bestFitScore, 0)
		for d := range e.free {
			e.free[d] = append(e.free[d], 0)
		}
	}

	e.slots[n.slot] = n
	i, _ := slices.BinarySearchFunc(e.byName, n.Name, compareNodeName)
	e.byName = slices.Insert(e.byName, i, n)
	e.nameRankValid, e.index.blocks = false, nil
}

func compareNodeName(n *Node, name string) int { return cmp.Compare(n.Name, name) }

// DeleteNode removes a known node. Its pods are added to LostPods.
func (e *Engine) DeleteNode(name string) {
	n := e.nodes[name]
	for _, p := range n.Pods {
		e.LostPods[p] = struct{}{}
	}

	e.softTaintedNodes -= int(BoolToInt(n.softTainted))
	n.Known, n.Static, n.labels, n.declared, n.softTainted = false, nil, nil, nil, false
	e.updateAllocatable(n)
	e.slots[n.slot], e.bestFitScore[n.slot] = nil, infeasible
	e.freeSlots = append(e.freeSlots, int32(n.slot))
	e.packing.markSlotStale(n.slot)
	e.invalidateStaticResults(n.slot)
	e.logNodeChange(n, true)
	i, _ := slices.BinarySearchFunc(e.byName, n.Name, compareNodeName)
	e.byName = slices.Delete(e.byName, i, i+1)
	e.nameRankValid, e.index.blocks = false, nil
	n.slot, n.allocatable, n.domains = -1, nil, nil
	e.dropUnusedNode(n)
	e.Events.ClusterChanged = true // its domains have lost pods
}

// updateDomains recomputes the node's domain in each topology.
func (e *Engine) updateDomains(n *Node) {
	domains := make([]int32, len(e.topologies))
	for i := range domains {
		domains[i] = e.domainID(i, n)
	}
	if n.domains == nil || !slices.Equal(domains, n.domains) {
		n.domains = domains
		e.layoutGeneration++
	}
}

// updateAllocatable recomputes the node's allocatable amounts, and tracks the largest amount of each resource.
func (e *Engine) updateAllocatable(n *Node) {
	count := func(delta int32) {
		for d, v := range n.allocatable {
			e.sizeHistogram[d][bits.Len64(uint64(v))] += delta
			if d == 0 {
				continue
			}

			bits := 64
			for bits > 0 && e.sizeHistogram[d][bits] == 0 {
				bits--
			}

			if bits != e.scaleBits[d] {
				e.scaleBits[d], e.scaleValid = bits, false
			}
		}
	}

	count(-1)
	n.allocatable = nil
	if n.Known {
		n.allocatable = []int64{unlimitedPods}
	}

	for name, v := range n.declared {
		d := e.ResourceID(name)
		n.allocatable = growTo(n.allocatable, d+1)
		if p, ok := e.opts.Overcommit[name]; ok {
			if v/100 > maxAllocatable/int64(p) {
				v = maxAllocatable
			}
			v = min(v/100*int64(p)+v%100*int64(p)/100, maxAllocatable)
		}
		n.allocatable[d] = v
	}

	count(1)
}

// SetCordoned makes a node infeasible for all pods, or ends that. It is for simulations; no toleration overrides it.
func (e *Engine) SetCordoned(n *Node, isCordoned bool) {
	n.cordoned = isCordoned
	e.markNodeChanged(n, true)
}
