package engine

import (
	"iter"
	"maps"
	"slices"
)

// The change log lists the slots of changed nodes, in order. Every cache (equivalence classes, the best-fit index,
// topology states, preemption caches) keeps a cursor into it and catches up when it is next used. It only invalidates;
// it cannot undo.

// logEnd returns the position after the last entry of the change log.
func (e *Engine) logEnd() int { return e.logStart + len(e.changeLog) }

// changedSlots yields each slot that has changed since a cursor, once, and advances the cursor.
func (e *Engine) changedSlots(cursor *int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for ; *cursor < e.logEnd(); *cursor++ {
			if i := int(e.changeLog[*cursor-e.logStart] >> 1); e.lastChange[i] == *cursor && !yield(i) {
				return
			}
		}
	}
}

// markNodeChanged updates the node's columns and records the change for the caches.
func (e *Engine) markNodeChanged(n *Node, staticChanged bool) {
	if !n.Known {
		return
	}

	for d := range e.free {
		e.free[d][n.slot] = n.Free(d)
	}
	if n.cordoned { // without room for pods, the index skips whole blocks of the nodes that Consolidate has emptied
		e.free[0][n.slot] = 0
	}

	if e.scaleValid {
		e.bestFitScore[n.slot] = e.computeBestFitScore(n)
	}

	e.packing.markSlotStale(n.slot)
	e.logNodeChange(n, staticChanged)
}

// logNodeChange appends a node's slot to the change log, unless no cache reads the log.
func (e *Engine) logNodeChange(n *Node, staticChanged bool) {
	counters := n.changedCounters
	n.changedCounters = 0
	if staticChanged {
		counters = AllCounters // the node may have become eligible for a spread, or ceased to be
	}

	e.Events.Counters |= counters
	if len(e.classes)+len(e.refusalTallies)+len(e.preemptionCaches)+len(e.index.blocks)+
		len(e.topologyStates)+len(e.eligibility) > 0 {
		e.lastChange[n.slot] = e.logEnd()
		e.changeLog = append(e.changeLog, int32(n.slot)<<1|int32(BoolToInt(staticChanged)))
		e.changedCounters = append(e.changedCounters, counters)
	}
}

// TrimChangeLog shortens the change log if it is long. It keeps one entry per node: a cache that is further behind is
// cheaper to rebuild than to update.
func (e *Engine) TrimChangeLog() {
	if len(e.changeLog) > 8*len(e.slots)+1024 {
		e.dropOldestChanges(len(e.changeLog) - len(e.slots))
		maps.DeleteFunc(e.classes, func(_ string, c *equivalenceClass) bool { return c.cursor < e.logStart })
	}
}

func (e *Engine) dropOldestChanges(n int) {
	e.logStart += n
	e.changeLog, e.changedCounters = slices.Delete(e.changeLog, 0, n), slices.Delete(e.changedCounters, 0, n)
}

// refreshDerivedState updates name ranks, domain IDs and best-fit scores after nodes were added, removed or resized.
func (e *Engine) refreshDerivedState() {
	if !e.nameRankValid {
		for i, n := range e.byName {
			e.nameRank[n.slot] = int32(i)
		}
		e.nameRankValid = true
	}

	for i := range e.topologies {
		if t := &e.topologies[i]; len(t.ids) > 2*len(e.byName)+1024 { // most IDs belong to deleted nodes
			clear(t.ids)
			for _, n := range e.byName {
				n.domains[i] = e.domainID(i, n)
			}
			clear(e.topologyStates)
			clear(e.eligibility)
			e.layoutGeneration++
		}
	}

	if !e.scaleValid {
		e.scaleValid = true
		for _, n := range e.byName {
			e.bestFitScore[n.slot] = e.computeBestFitScore(n)
		}
		clear(e.classes)
		clear(e.refusalTallies)
		clear(e.topologyStates)
		clear(e.eligibility)
		e.index.blocks = nil
		e.dropOldestChanges(len(e.changeLog))
	}
}
