package watch

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// The history is compacted at the pace of all writes, so a cursor that lags by a single change could lose that change
// to the writes of other keys. Before the hub lets go of the last view that has such changes, it copies them.
//
// Terms. A cursor's position is a revision up to which it needs no change. Its backlog has the changes of its span in
// the revisions (after, through]. Cursors with the same Selection share one backlog.
//
// Invariant. Each change after a cursor's position is in its backlog or in the hub's view, or else the cursor is lost.
// All backlogs together are no larger than the history may be. The largest give up their slowest cursors first.
//
// Example. A cursor's consumer stalls at revision 100, and the span changes at 150 and 900. When the floor moves to
// 500, the position moves to 149, and the backlog is (149, 500] with one change. When the floor moves to 1000, the
// backlog is (149, 1000] with two. The consumer then gets those two, and goes on in the history.

// backlog never changes once a cursor has it.
type backlog struct {
	after, through uint64
	changes        []keptChange
}

// keptChange pins none of the store's memory.
type keptChange struct {
	ver, prev mvcc.Version
	size      int64
}

// since returns the changes after a revision. b may be nil.
func (b *backlog) since(rev uint64) []keptChange {
	if b == nil {
		return nil
	}
	return b.changes[sort.Search(len(b.changes), func(i int) bool { return b.changes[i].ver.Mod() > rev }):]
}

// covers reports whether a cursor after a revision must read b next. b may be nil.
func (b *backlog) covers(rev uint64) bool { return b != nil && b.after <= rev && rev < b.through }

// laggards are the cursors of one Selection that have yet to read changes which a compaction discards.
type laggards struct {
	Selection
	members  []laggard
	position uint64   // of the slowest
	previous *backlog // of the slowest; nil if the old view has all that it needs

	size int64    // of the next backlog, in bytes
	next *backlog // nil if it is too large
}

// laggard is a cursor as it was when the compaction began.
type laggard struct {
	cursor   *Cursor
	position uint64
	backlog  *backlog
}

func (g *laggards) add(m laggard) {
	if len(g.members) == 0 || m.position < g.position {
		g.position, g.previous = m.position, m.backlog
	}
	g.members = append(g.members, m)
}

// fasterPart returns a group of the members that lag behind through by at most half as much as the slowest, or nil.
func (g *laggards) fasterPart(through uint64) *laggards {
	faster := &laggards{Selection: g.Selection}
	for _, m := range g.members {
		if through-m.position <= (through-g.position)/2 {
			faster.add(m)
		}
	}

	if len(faster.members) == 0 {
		return nil
	}
	return faster
}

// replaceView makes v the hub's view. It copies without the lock, which writers and all watchers need.
func (h *Hub) replaceView(v *mvcc.View) {
	old := h.view // no other goroutine writes it
	var groups []*laggards
	if old != nil && old.Floor < v.Floor {
		through := min(v.Floor, old.Rev) // the floor's own changes are about to lose their predecessors
		groups = h.findLaggards(old, through)

		// A stalled cursor must not take the others of its group with it, so these try again without it.
		for pending, budget := groups, int64(v.Settings.History); len(pending) > 0; {
			var tooLarge []*laggards
			tooLarge, budget = buildBacklogs(pending, old, through, budget)

			pending = nil
			for _, g := range tooLarge {
				if faster := g.fasterPart(through); faster != nil {
					pending = append(pending, faster)
				}
			}
			groups = append(groups, pending...)
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	h.view = v
	for _, g := range groups { // a part comes after its group
		for _, m := range g.members {
			m.cursor.backlog = g.next
		}
	}
}

// findLaggards returns the cursors that are not lost, and may need a change up to the revision through.
func (h *Hub) findLaggards(old *mvcc.View, through uint64) []*laggards {
	h.mu.Lock()
	defer h.mu.Unlock()

	groups := map[Selection]*laggards{}
	for c := range h.cursors {
		c.position = h.skipUntouched(c.group.topic, c.position)
		if !c.backlog.covers(c.position) {
			c.backlog = nil
		}

		isLost := c.backlog == nil && c.position+1 < old.Floor
		if isLost || c.position >= through {
			continue
		}

		g := groups[c.selection]
		if g == nil {
			g = &laggards{Selection: c.selection}
			groups[c.selection] = g
		}
		g.add(laggard{c, c.position, c.backlog})
	}

	return slices.Collect(maps.Values(groups))
}

// skipUntouched returns the last revision up to which a topic is known to be as it was at rev. It needs mu.
func (h *Hub) skipUntouched(t *topic, rev uint64) uint64 {
	if rev < t.since {
		return rev
	}
	if i, _ := slices.BinarySearch(t.touched, rev+1); i < len(t.touched) {
		return t.touched[i] - 1
	}
	return max(rev, h.seen)
}

// buildBacklogs sets the next backlog of as many groups as fit into budget bytes. It returns the other groups, and
// what is left of the budget. It measures before it copies, since the spans may overlap.
func buildBacklogs(groups []*laggards, old *mvcc.View, through uint64, budget int64) ([]*laggards, int64) {
	for _, g := range groups {
		for _, kept := range g.previous.since(g.position) {
			g.size += kept.size
		}
	}
	visitDiscarded(groups, old, through, func(g *laggards, change keptChange) { g.size += change.size })

	slices.SortFunc(groups, func(a, b *laggards) int { return cmp.Compare(a.size, b.size) })
	fitting := 0
	for _, g := range groups {
		if g.size > budget {
			break
		}

		// The clone lets go of the changes that all have read.
		g.next = &backlog{after: g.position, through: through, changes: slices.Clone(g.previous.since(g.position))}
		budget -= g.size
		fitting++
	}

	visitDiscarded(groups[:fitting], old, through, func(g *laggards, change keptChange) {
		change.ver, change.prev = change.ver.Detach(g.KeysOnly), change.prev.Detach(g.KeysOnly)
		g.next.changes = append(g.next.changes, change)
	})

	return groups[fitting:], budget
}

// visitDiscarded calls visit with each change up to the revision through that a group needs and does not have yet. The
// change is still in the view's memory.
func visitDiscarded(groups []*laggards, old *mvcc.View, through uint64, visit func(*laggards, keptChange)) {
	var spans intervalTree
	groupsOf := map[*topic][]*laggards{}
	from := through
	for _, g := range groups {
		t := spans.findTopic(g.Span)
		if t == nil {
			t = &topic{span: g.Span}
			spans.insertTopic(t)
		}
		groupsOf[t], from = append(groupsOf[t], g), min(from, g.hasThrough())
	}

	for ver := range old.Since(from) {
		if ver.Mod() > through {
			break
		}

		spans.visitContaining(ver.Key(), func(t *topic) {
			for _, g := range groupsOf[t] {
				if ver.Mod() > g.hasThrough() {
					prev := g.previousOf(old, ver)
					visit(g, keptChange{ver, prev, ver.DetachedSize(g.KeysOnly) + prev.DetachedSize(g.KeysOnly)})
				}
			}
		})
	}
}

// hasThrough returns the revision up to which the group needs nothing from a view.
func (g *laggards) hasThrough() uint64 {
	if g.previous != nil {
		return g.previous.through
	}
	return g.position
}
