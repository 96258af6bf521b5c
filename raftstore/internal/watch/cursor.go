package watch

import "github.com/clusterparts/clusterparts/raftstore/internal/mvcc"

// Selection is what a cursor reads of the history.
type Selection struct {
	Span     mvcc.Span
	KeysOnly bool // values may be missing
	Prev     bool // each change comes with the key's previous version
}

func (s *Selection) previousOf(v *mvcc.View, ver mvcc.Version) mvcc.Version {
	if !s.Prev {
		return mvcc.Version{}
	}
	return v.Previous(ver)
}

// Cursor reads the changes to a span from the history. It holds no view between calls, so a slow watcher pins none of
// the store's memory. It is not safe for concurrent use.
type Cursor struct {
	hub        *Hub
	view       func() *mvcc.View // returns the newest view
	selection  Selection
	group      *wakeGroup
	at         uint64 // all changes up to this revision have been read
	polledFrom uint64 // the same before the last Poll
	reported   uint64 // revision of the last progress notification
	started    bool   // the store has reached the start revision
	epoch      uint64 // the hub's epoch at that time

	// Hub.mu guards the rest: see backlog.go.
	position uint64 // lags by one Poll, whose changes the consumer may not have taken yet
	backlog  *backlog
}

// NewCursor returns a cursor positioned after revision at, which may be in the future. The caller must Close it. The
// hub keeps the cursor's changes if they are in a view that is taken after this call.
func (h *Hub) NewCursor(s Selection, at uint64, view func() *mvcc.View) *Cursor {
	h.mu.Lock()
	defer h.mu.Unlock()

	c := &Cursor{
		hub: h, view: view, selection: s, group: h.joinTopic(s.Span, false), epoch: h.epoch,
		at: at, polledFrom: at, reported: at, position: at,
	}
	h.cursors[c] = struct{}{}
	return c
}

// Close unregisters the cursor.
func (c *Cursor) Close() {
	c.hub.mu.Lock()
	defer c.hub.mu.Unlock()
	delete(c.hub.cursors, c)
	c.hub.leaveTopic(c.group)
}

// SkipTo positions the cursor after revision at. The revision must come from a view taken after NewCursor or, if the
// cursor was compacted, after the Poll that reported it.
func (c *Cursor) SkipTo(at uint64) {
	c.at, c.reported, c.started = at, at, true

	c.hub.mu.Lock()
	defer c.hub.mu.Unlock()
	c.position = at
}

// isReplaced reports whether the store has gone back to an older state, of which v is a view.
func (c *Cursor) isReplaced(n *topicUpdate, v *mvcc.View) bool {
	return v.Rev < n.seen || c.started && (v.Rev < c.at || n.epoch != c.epoch)
}

// syncWithHub tells the hub what has been read, and learns what the hub has skipped or kept for the cursor.
func (c *Cursor) syncWithHub() (topicUpdate, *backlog) {
	c.hub.mu.Lock()
	defer c.hub.mu.Unlock()

	c.polledFrom, c.at = c.at, max(c.at, c.position)
	c.position = c.at
	if !c.backlog.covers(c.at) {
		c.backlog = nil
	}

	return c.hub.updateSinceLocked(c.group, c.at), c.backlog
}

// PollResult is the position of a cursor after Poll.
type PollResult struct {
	Rev         uint64          // all changes up to this revision have been read; never decreases
	ProgressDue bool            // a progress notification is due; always set if now was
	More        bool            // more changes may be ready
	Oldest      uint64          // if not 0, the cursor was compacted: the history begins at this revision
	IsReplaced  bool            // with Oldest: the store has gone back, so what was read may not have happened
	Wake        <-chan struct{} // closed when there may be new changes
}

// Poll calls f with each unread version, in order, and with its predecessor if the Selection has Prev. Once f returns
// true, Poll stops at the end of that revision; it never splits one. It reads up to the hub's revision or, if now is
// set, up to the store's.
func (c *Cursor) Poll(now bool, f func(ver, prev mvcc.Version) (enough bool)) PollResult {
	n, kept := c.syncWithHub()
	v := c.view() // at least as new as n
	t := PollResult{Rev: v.Rev, Wake: n.wake}

	switch {
	case c.isReplaced(&n, v):
		t.Oldest, t.IsReplaced = v.Floor, true
		c.epoch = n.epoch
		return t
	case v.Rev < c.at:
		t.ProgressDue = now
		return t
	}

	c.started = true
	c.epoch = n.epoch

	if kept != nil {
		c.readBacklog(kept, f)
		c.reported = c.at
		return PollResult{Rev: c.at, ProgressDue: true, More: true, Wake: n.wake}
	}

	// read consumes the changes in (c.at, rev] and reports whether polling must stop.
	read := func(rev uint64) (enough bool) {
		source := v
		if c.at+1 < v.Floor && n.view != nil && c.at < n.view.Rev {
			source = n.view // the hub may not have seen the compaction yet
		}
		if c.at+1 < source.Floor {
			t.Oldest = v.Floor
			return true
		}

		last := c.at
		for ver := range source.Since(c.at) {
			mod := ver.Mod()
			if mod > rev {
				break
			}

			if mod > last && enough {
				c.at = last
				return true
			}

			last = mod
			if ver.In(c.selection.Span) && f(ver, c.selection.previousOf(source, ver)) {
				enough = true
			}
		}

		c.at = min(rev, source.Rev)
		return enough || c.at < rev
	}

	// If the hub knows all revisions that touched the span, only these revisions are read.
	if n.complete {
		for touched := n.touched; len(touched) > 0 && !t.More; {
			run := 1 // consecutive revisions are read in one pass
			for run < len(touched) && touched[run] == touched[run-1]+1 {
				run++
			}
			c.at = touched[0] - 1 // the revisions in between did not touch the span
			t.More = read(touched[run-1])
			touched = touched[run:]
		}

		if !t.More {
			c.at = max(c.at, n.seen)
		}
	}

	// Otherwise, and for the revisions that the hub has not seen yet, the history is scanned.
	if (!n.complete || now) && !t.More {
		t.More = read(v.Rev)
	}

	t.Rev = c.at
	t.ProgressDue = now || !n.complete || n.progressRev > c.reported
	if t.ProgressDue {
		c.reported = c.at
	}

	return t
}

// readBacklog calls f as Poll does.
func (c *Cursor) readBacklog(b *backlog, f func(ver, prev mvcc.Version) (enough bool)) {
	enough := false
	for _, kept := range b.since(c.at) {
		if enough && kept.ver.Mod() > c.at {
			return
		}

		c.at = kept.ver.Mod()
		if f(kept.ver, kept.prev) {
			enough = true
		}
	}

	c.at = b.through
}
