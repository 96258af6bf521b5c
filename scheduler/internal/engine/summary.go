package engine

import (
	"cmp"
	"slices"
)

// FilterSummary counts each node once: as feasible, or under the first filter that refuses it.
type FilterSummary struct {
	Nodes, Feasible int
	Refused         map[Refusal]int
	Class           string // key of the equivalence class
	DependsOnPods   bool   // feasibility depends on other pods
	UserData        any    // for the caller to cache a derived value; nil in a new summary
}

// refusalTally holds the outcome of the filters that read only the node itself, which run first. All pods with the same
// static filters, requests and host ports share one, and it catches up from the change log.
type refusalTally struct {
	cursor     int
	reasons    []Refusal // by reason ID; ID 0 means that the node passes
	reasonIDs  map[Refusal]int32
	nodeCounts []int            // by reason ID
	slotReason []int32          // by slot; -1: no node
	passing    map[int]struct{} // the slots with reason 0

	last             *FilterSummary // the latest result; nil after a change
	layoutGeneration uint64         // of last
}

// SummarizeFilters runs the filters on all nodes, incrementally if it can. Later calls do not change the result's
// exported fields.
func (e *Engine) SummarizeFilters(tmpl Template) *FilterSummary {
	e.refreshDerivedState()
	defer e.TrimChangeLog()

	tally := e.refusalTallyFor(tmpl.Spec)
	class, dependsOnPods := e.ClassOf(tmpl)
	if tally.last != nil && tally.last.Class == class && len(tmpl.Spec.Volumes) == 0 &&
		tally.layoutGeneration == e.layoutGeneration {
		return tally.last
	}

	sum := &FilterSummary{Class: class, DependsOnPods: dependsOnPods, Refused: map[Refusal]int{}}
	for id, nodes := range tally.nodeCounts {
		sum.Nodes += nodes
		if id > 0 && nodes > 0 {
			sum.Refused[e.nameReservation(tally, int32(id))] = nodes
		}
	}

	for slot := range tally.passing {
		n := e.slots[slot]
		r := e.filterWithoutFallback(tmpl, n)
		if r == (Refusal{}) && n.plannedVictims > 0 {
			r = Refusal{FilterResources, e.resourceNames[tmpl.Spec.Requests[0].Resource]}
		}

		if r == (Refusal{}) {
			sum.Feasible++
		} else {
			sum.Refused[r]++
		}
	}

	tally.last, tally.layoutGeneration = sum, e.layoutGeneration
	return sum
}

// refusalTallyFor returns the up-to-date tally for a spec, creating it if needed.
func (e *Engine) refusalTallyFor(sp *Spec) *refusalTally {
	local := *sp
	if sp.VolumeRefusal == (Refusal{}) {
		local.Volumes = nil
	}

	var key KeyBuilder
	key.addNodeDemand(sp)
	key.AddInts(int64(sp.Share.Resource), int64(sp.Share.Milli), int64(len(local.Volumes)))
	key.AddStrings(sp.VolumeRefusal.Filter, sp.VolumeRefusal.Detail)

	tally, now := e.refusalTallies[string(key)], e.logEnd()
	if tally == nil || tally.cursor < e.logStart || len(tally.slotReason) != len(e.slots) {
		if len(e.refusalTallies) >= maxClasses {
			clear(e.refusalTallies)
		}

		tally = &refusalTally{
			cursor: now, reasons: []Refusal{{}}, reasonIDs: map[Refusal]int32{{}: 0}, nodeCounts: []int{0},
			slotReason: slices.Repeat([]int32{-1}, len(e.slots)), passing: map[int]struct{}{},
		}
		e.refusalTallies[string(key)] = tally
		for i := range e.slots {
			tally.updateSlot(e, &local, i)
		}
	}

	for i := range e.changedSlots(&tally.cursor) {
		tally.updateSlot(e, &local, i)
	}
	return tally
}

// updateSlot runs the filters on slot i again.
func (t *refusalTally) updateSlot(e *Engine, sp *Spec, i int) {
	old := t.slotReason[i]
	if old >= 0 {
		t.nodeCounts[old]--
	}
	if old == 0 {
		delete(t.passing, i)
	}

	t.last, t.slotReason[i] = nil, -1
	n := e.slots[i]
	if n == nil {
		return
	}

	r := e.runFilters(sp, n)
	if (r.Filter == FilterResources || r.Filter == FilterPorts) && n.isFullOfReservations(sp) {
		r = Refusal{Filter: FilterReserved}
	}

	id, known := t.reasonIDs[r]
	if !known {
		id = int32(len(t.reasons))
		t.reasonIDs[r], t.reasons, t.nodeCounts = id, append(t.reasons, r), append(t.nodeCounts, 0)
	}

	t.slotReason[i] = id
	t.nodeCounts[id]++
	if id == 0 {
		t.passing[i] = struct{}{}
	}
}

// nameReservation returns a reason of the tally. FilterReserved gets one of its pods as an example, since a reason for
// each pod could make thousands.
func (e *Engine) nameReservation(t *refusalTally, reason int32) Refusal {
	r := t.reasons[reason]
	if r.Filter != FilterReserved {
		return r
	}

	node := e.byName[slices.IndexFunc(e.byName, func(o *Node) bool { return t.slotReason[o.slot] == reason })]
	p := slices.MinFunc(node.nominated, func(a, b *Pod) int {
		return cmp.Or(cmp.Compare(b.Spec.Priority, a.Spec.Priority), comparePodNames(a, b))
	})
	return Refusal{FilterReserved, p.Labels.Namespace + "/" + p.Name}
}
