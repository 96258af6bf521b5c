package watch

import "github.com/clusterparts/clusterparts/raftstore/internal/mvcc"

// Cursor reads the changes to a span from the history. It holds no view between calls, so a slow watcher pins none of
// the store's memory. It is not safe for concurrent use.
type Cursor struct {
	hub      *Hub
	view     func() *mvcc.View // returns the newest view
	group    *wakeGroup
	at       uint64 // all changes up to this revision have been read
	reported uint64 // revision of the last progress notification
	started  bool   // the store has reached the start revision
	epoch    uint64 // the hub's epoch at that time
}

// NewCursor returns a cursor positioned after revision at, which may be in the future. The caller must Close it.
func (h *Hub) NewCursor(sp mvcc.Span, at uint64, view func() *mvcc.View) *Cursor {
	b, epoch := h.joinTopic(sp, false)
	return &Cursor{hub: h, view: view, group: b, epoch: epoch, at: at, reported: at}
}

// Close unregisters the cursor.
func (c *Cursor) Close() { c.hub.leaveTopic(c.group) }

// SkipTo positions the cursor after revision at. The revision must come from a view taken after NewCursor or, if the
// cursor was compacted, after the Poll that reported it.
func (c *Cursor) SkipTo(at uint64) { c.at, c.reported, c.started = at, at, true }

// PollResult is the position of a cursor after Poll.
type PollResult struct {
	Rev         uint64          // all changes up to this revision have been read; never decreases
	ProgressDue bool            // a progress notification is due; always set if now was
	More        bool            // more changes may be ready
	Oldest      uint64          // if not 0, the cursor was compacted: the history begins at this revision
	Wake        <-chan struct{} // closed when there may be new changes
}

// Poll calls f with each unread version, in order, and the view that contains it. Once f returns true, Poll stops at
// the end of that revision; it never splits one. It reads up to the hub's revision or, if now is set, up to the
// store's.
func (c *Cursor) Poll(now bool, f func(*mvcc.View, mvcc.Version) (enough bool)) PollResult {
	n := c.hub.updateSince(c.group, c.at)
	v := c.view() // at least as new as n
	t := PollResult{Rev: v.Rev, Wake: n.wake}

	switch {
	case v.Rev < n.seen, c.started && (v.Rev < c.at || n.epoch != c.epoch):
		// The state was replaced.
		t.Oldest = v.Floor
		c.epoch = n.epoch
		return t
	case v.Rev < c.at:
		t.ProgressDue = now
		return t
	}

	c.started = true
	c.epoch = n.epoch

	// read consumes the changes in (c.at, rev] and reports whether polling must stop.
	read := func(rev uint64) (enough bool) {
		if c.at+1 < v.Floor {
			t.Oldest = v.Floor
			return true
		}

		last := c.at
		for ver := range v.Since(c.at) {
			mod := ver.Mod()
			if mod > rev {
				break
			}

			if mod > last && enough {
				c.at = last
				return true
			}

			last = mod
			if ver.In(c.group.topic.span) && f(v, ver) {
				enough = true
			}
		}

		c.at = rev
		return enough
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
