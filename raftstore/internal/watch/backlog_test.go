package watch

import (
	"fmt"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// drain returns a cursor's changes, each with the revision of its predecessor, and whether the cursor was compacted.
func drain(c *Cursor) (changes []string, isLost bool) {
	for {
		t := c.Poll(true, func(ver, prev mvcc.Version) bool {
			changes = append(changes, fmt.Sprint(event(ver), " after ", prev.Mod()))
			return true
		})
		if !t.More || t.Oldest != 0 {
			return changes, t.Oldest != 0
		}
	}
}

func (s *store) compactAll() { s.run(mvcc.EncodeCompact(s.view.Rev)) }

// The hub has yet to see the last compaction when the cursors read.
func TestBacklogHasWhatEachCursorSelects(t *testing.T) {
	s := newStore(t)
	h, span := New(s.view.Rev), mvcc.KeySpan("a")
	view := func() *mvcc.View { return s.view }
	whole := h.NewCursor(Selection{Span: span, Prev: true}, s.view.Rev, view)
	keys := h.NewCursor(Selection{Span: span, KeysOnly: true}, s.view.Rev, view)

	for range 3 {
		h.Advance(s.view)
		s.put("other")
		s.put("a")
		s.put("other")
		h.Advance(s.view)
		s.compactAll()
	}

	for c, want := range map[*Cursor][]string{
		whole: {"3 a v after 0", "6 a v after 3", "9 a v after 6"},
		keys:  {"3 a  after 0", "6 a  after 0", "9 a v after 0"},
	} {
		if got, isLost := drain(c); isLost || !slices.Equal(got, want) || c.backlog != nil {
			t.Errorf("got %q, want %q; lost: %v, backlog: %v", got, want, isLost, c.backlog)
		}
	}
}

// Many spans overlap, so that each backlog would fit alone.
func TestBacklogsShareOneLimit(t *testing.T) {
	const limit = 64 << 10
	s := newStore(t)
	h := New(s.view.Rev)
	follow := func(span mvcc.Span) *Cursor {
		return h.NewCursor(Selection{Span: span}, s.view.Rev, func() *mvcc.View { return s.view })
	}

	quiet := follow(mvcc.KeySpan("quiet"))
	var busy []*Cursor
	for i := range 20 {
		busy = append(busy, follow(mvcc.Span{Lo: "busy", Hi: fmt.Sprint("c", i)}))
	}

	s.put("quiet")
	for range 100 {
		s.put("busy")
		h.Advance(s.view)
		s.compactAll()
		s.view.Settings.History = limit
		h.Advance(s.view)
	}

	kept := 0
	for _, c := range busy {
		if got, isLost := drain(c); !isLost {
			kept += len(got)
		}
	}
	if got, isLost := drain(quiet); isLost || len(got) != 1 || kept != 400 { // 13,300 bytes for each
		t.Errorf("the quiet span has %q, and the others %d changes", got, kept)
	}
}

// One cursor never reads. The other has the same span, and always lags by a few compactions.
func TestStalledCursorCostsNoOtherItsBacklog(t *testing.T) {
	s := newStore(t)
	h, selection := New(s.view.Rev), Selection{Span: mvcc.KeySpan("k")}
	view := func() *mvcc.View { return s.view }
	stalled, slow := h.NewCursor(selection, s.view.Rev, view), h.NewCursor(selection, s.view.Rev, view)

	for round := range 20 {
		for range 5 {
			s.put("k")
			h.Advance(s.view)
			s.compactAll()
			s.view.Settings.History = 4 << 10
			h.Advance(s.view)
		}

		if got, isLost := drain(slow); isLost || len(got) != 5 {
			t.Fatalf("round %d has %q; lost: %v", round, got, isLost)
		}
	}

	if _, isLost := drain(stalled); !isLost {
		t.Error("the hub has kept more than its limit")
	}
}
