package watch

import (
	"context"
	"math"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Subscription holds the parameters that StreamEvents and StreamHistory share.
type Subscription struct {
	Hub              *Hub
	View             func() *mvcc.View // returns the newest view
	Span             mvcc.Span
	KeysOnly         bool            // the consumer reads no values
	Bookmark         *Bookmark       // optional, for StreamHistory
	ProgressRequests <-chan struct{} // each value requests a progress notification
	Err              func() error    // a non-nil result ends the stream; checked at each wake-up
}

// Limits of one poll. A single revision may exceed them.
const (
	maxPollChanges = 128
	maxPollBytes   = 64 << 10
)

// runDeliveryLoop alternates between polling into collect and calling deliver, until deliver returns false or the
// subscription ends.
func (f *Subscription) runDeliveryLoop(
	ctx context.Context, c *Cursor, collect func(ver, prev mvcc.Version) bool, deliver func(PollResult) (bool, error),
) error {
	now := false
	for {
		if err := f.terminalError(ctx); err != nil {
			return err
		}

		t := c.Poll(now, collect)
		now = now && t.More
		if more, err := deliver(t); err != nil || !more {
			return err
		}

		if t.More || t.Oldest != 0 {
			continue
		}

		select {
		case <-t.Wake:
		case _, now = <-f.ProgressRequests:
			if !now {
				f.ProgressRequests = nil // closed
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (f *Subscription) terminalError(ctx context.Context) error {
	if err := f.Err(); err != nil {
		return err
	}
	return ctx.Err()
}

// StreamEvents yields the events of a clusterparts.Watch, starting with a snapshot of the view and revision that open
// returns. value copies the payload of a version with the given key, and returns its size. StreamEvents returns the
// error that ended the watch, or nil if yield returned false.
func StreamEvents[T any](ctx context.Context, f Subscription, open func() (*mvcc.View, uint64, error),
	value func(to *T, key string, ver mvcc.Version) int, yield func(clusterparts.Event[T]) bool) error {
	w := eventStream[T]{Subscription: f, value: value, yield: yield}

	// The cursor begins in the future, so that the hub keeps no backlog for it during the snapshot.
	w.cursor = f.Hub.NewCursor(Selection{Span: f.Span, KeysOnly: f.KeysOnly}, math.MaxInt64, f.View)
	defer w.cursor.Close()

	if err := w.sendSnapshot(ctx, open); err != nil || w.stopped {
		return err
	}
	return w.runDeliveryLoop(ctx, w.cursor, w.bufferEvent, func(t PollResult) (bool, error) {
		return w.deliverEvents(ctx, t)
	})
}

type eventStream[T any] struct {
	Subscription
	cursor  *Cursor
	known   Copy // what the consumer has; its View is held only until the cursor has reached the history
	value   func(to *T, key string, ver mvcc.Version) int
	yield   func(clusterparts.Event[T]) bool
	stopped bool                     // yield has returned false
	key     string                   // of the last event; further changes of that key share the string
	events  *[]clusterparts.Event[T] // from eventBuffers; nil if there is nothing to deliver
	size    int
	listed  clusterparts.Event[T] // for sendVersion; a variable there would be allocated for each key
}

// eventBuffers lends a buffer for one poll, so that idle watchers hold none and busy ones allocate none.
var eventBuffers sync.Pool

func (w *eventStream[T]) yieldEvent(ev clusterparts.Event[T]) bool {
	w.stopped = !w.yield(ev)
	return !w.stopped
}

// sendSnapshot yields all keys of the span. It pins its view meanwhile, so that compaction cannot keep a slow consumer
// from finishing.
func (w *eventStream[T]) sendSnapshot(ctx context.Context, open func() (*mvcc.View, uint64, error)) error {
	v, at, err := open()
	if err != nil {
		return err
	}

	w.known = Copy{Rev: at, View: v}
	v.Walk(w.Span, at, false, func(ver mvcc.Version) bool {
		w.known.Keys++
		err = w.sendVersion(ctx, ver)
		return err == nil && !w.stopped
	})

	if w.stopped || err != nil || !w.yieldEvent(clusterparts.Event[T]{Op: clusterparts.Synced, Revision: at}) {
		return err
	}
	return w.reachHistory(ctx)
}

// sendVersion yields a put that is not from the history, unless the subscription has ended.
func (w *eventStream[T]) sendVersion(ctx context.Context, ver mvcc.Version) error {
	if err := w.terminalError(ctx); err != nil {
		return err
	}

	w.fillEvent(&w.listed, ver)
	w.yieldEvent(w.listed)
	w.listed, w.size = clusterparts.Event[T]{}, 0
	return nil
}

// reachHistory sends deltas until the history has all that follows the consumer's copy, and puts the cursor there.
func (w *eventStream[T]) reachHistory(ctx context.Context) error {
	for !w.stopped {
		w.cursor.SkipTo(w.known.Rev)
		n := w.Hub.updateSince(w.cursor.group, w.known.Rev)
		v := w.View()
		if w.known.Rev+1 >= v.Floor || w.cursor.isReplaced(&n, v) { // Poll reports the latter
			break
		}

		delta, _ := w.known.Advance(w.Span, v) // it has a view
		if err := w.sendDelta(ctx, delta); err != nil {
			return err
		}
	}

	w.known.View = nil
	return nil
}

// sendDelta yields the events that lead to the consumer's copy, and then Progress.
func (w *eventStream[T]) sendDelta(ctx context.Context, d Delta) error {
	for _, ver := range d.Puts {
		if err := w.sendVersion(ctx, ver); err != nil || w.stopped {
			return err
		}
	}

	for _, key := range d.Deleted {
		deletion := clusterparts.Event[T]{Op: clusterparts.Delete, Key: key, Revision: w.known.Rev}
		if err := w.terminalError(ctx); err != nil || !w.yieldEvent(deletion) {
			return err
		}
	}

	w.yieldEvent(clusterparts.Event[T]{Op: clusterparts.Progress, Revision: w.known.Rev})
	return nil
}

// crossGap continues after a cursor was compacted: with a delta if one can be found, and else with Reset and a snapshot
// of the current state.
func (w *eventStream[T]) crossGap(ctx context.Context, t PollResult) error {
	if !t.IsReplaced {
		w.known.Rev = t.Rev
		if delta, ok := w.known.Advance(w.Span, w.View()); ok {
			if err := w.sendDelta(ctx, delta); err != nil {
				return err
			}
			return w.reachHistory(ctx)
		}
	}

	w.Hub.Relists.Add(1)
	if !w.yieldEvent(clusterparts.Event[T]{Op: clusterparts.Reset}) {
		return nil
	}

	return w.sendSnapshot(ctx, func() (*mvcc.View, uint64, error) {
		v := w.View()
		return v, v.Rev, nil
	})
}

// fillEvent sets a zero event in place, since it is too large to return cheaply through several calls.
func (w *eventStream[T]) fillEvent(ev *clusterparts.Event[T], ver mvcc.Version) {
	if !ver.HasKey(w.key) {
		w.key = ver.Key()
	}
	ev.Op, ev.Key, ev.Revision = clusterparts.Delete, w.key, ver.Mod()
	if ver.Exists() {
		ev.Op = clusterparts.Put
		w.size += w.value(&ev.Value, w.key, ver)
	}
}

func (w *eventStream[T]) bufferEvent(ver, _ mvcc.Version) (enough bool) {
	w.known.Count(ver.Count())
	if w.events == nil {
		w.events, _ = eventBuffers.Get().(*[]clusterparts.Event[T])
		if w.events == nil {
			w.events = new([]clusterparts.Event[T])
		}
	}

	n := len(*w.events)
	*w.events = append(*w.events, clusterparts.Event[T]{})
	w.fillEvent(&(*w.events)[n], ver)
	return n+1 >= maxPollChanges || w.size >= maxPollBytes
}

// flushEvents yields the buffered events, and reports whether the watch goes on.
func (w *eventStream[T]) flushEvents(ctx context.Context) (bool, error) {
	if w.events == nil {
		return true, nil
	}

	events := *w.events
	for i := range events {
		if err := w.terminalError(ctx); err != nil {
			return false, err
		}
		if !w.yieldEvent(events[i]) {
			return false, nil
		}
	}

	if cap(events) <= 2*maxPollChanges { // only one very large revision needs more
		clear(events)
		*w.events = events[:0]
		eventBuffers.Put(w.events)
	}

	w.events, w.size = nil, 0
	return true, nil
}

func (w *eventStream[T]) deliverEvents(ctx context.Context, t PollResult) (bool, error) {
	if more, err := w.flushEvents(ctx); !more {
		return false, err
	}

	switch {
	case t.Oldest != 0:
		err := w.crossGap(ctx, t)
		return !w.stopped, err
	case t.ProgressDue:
		return w.yieldEvent(clusterparts.Event[T]{Op: clusterparts.Progress, Revision: t.Rev}), nil
	}

	return true, nil
}

// CompactedError means that the requested revision was compacted. Oldest is the oldest revision in the history.
type CompactedError struct{ Oldest uint64 }

func (e *CompactedError) Error() string { return "compacted" }

// HistoryFilter selects what StreamHistory yields.
type HistoryFilter struct {
	Prev              bool // include each key's previous version
	NoPuts, NoDeletes bool
	OpOrder           bool // a revision's changes are in the order in which they were made, not by key
}

// Bookmark keeps the cursor of StreamHistory from one call to the next. The zero value has none.
type Bookmark struct{ cursor *Cursor }

// Close releases the cursor, if there is one.
func (b *Bookmark) Close() {
	if b.cursor != nil {
		b.cursor.Close()
		b.cursor = nil
	}
}

// resume moves the cursor back to a revision of its last Poll, and reports whether it could.
func (b *Bookmark) resume(h *Hub, s Selection, at uint64) bool {
	c := b.cursor
	if c == nil || c.hub != h || c.selection != s || at < c.polledFrom || at > c.at {
		return false
	}

	c.at, c.reported = at, min(c.reported, at)
	return true
}

// StreamHistory yields all changes from revision from on, one call per revision. A call without changes reports
// progress. change copies a change, with the previous version if filter asks for it, and returns its size.
// StreamHistory returns the error that ended the stream, or nil if yield returned false.
func StreamHistory[T any](
	ctx context.Context,
	f Subscription,
	from uint64,
	filter HistoryFilter,
	change func(ver, prev mvcc.Version) (T, int),
	yield func(rev uint64, changes []T) bool,
) error {
	mark := f.Bookmark
	if mark == nil {
		mark = new(Bookmark)
		defer mark.Close()
	}

	selection := Selection{Span: f.Span, KeysOnly: f.KeysOnly, Prev: filter.Prev}
	if !mark.resume(f.Hub, selection, from-1) {
		mark.Close()
		mark.cursor = f.Hub.NewCursor(selection, from-1, f.View)
		if v := f.View(); from < v.Floor {
			mark.Close()
			return &CompactedError{v.Floor}
		}
	}

	h := historyStream[T]{HistoryFilter: filter, change: change}
	return f.runDeliveryLoop(ctx, mark.cursor, h.bufferChange, func(t PollResult) (bool, error) {
		reported := uint64(0)
		for i := range h.batches {
			if err := f.terminalError(ctx); err != nil {
				return false, err
			}
			reported = h.batches[i].rev
			if !yield(reported, h.batches[i].inOrder()) {
				return false, nil
			}
		}

		clear(h.batches)
		h.batches, h.n, h.size = h.batches[:0], 0, 0
		if cap(h.batches) > 8 {
			h.batches = nil // keeps idle watchers small
		}

		switch {
		case t.Oldest != 0:
			mark.Close()
			return false, &CompactedError{t.Oldest}
		case t.ProgressDue && reported < t.Rev:
			return yield(t.Rev, nil), nil
		}

		return true, nil
	})
}

type historyStream[T any] struct {
	HistoryFilter
	change  func(ver, prev mvcc.Version) (T, int)
	batches []revisionBatch[T]
	n, size int // number and bytes of the buffered changes
}

type revisionBatch[T any] struct {
	rev     uint64
	changes []T
	runs    []uint16 // mvcc.Version.Run of each change, up to the last that is not 0
}

// inOrder returns the changes by run, and within a run by key.
func (b *revisionBatch[T]) inOrder() []T {
	if len(b.runs) == 0 {
		return b.changes
	}

	places := make([]uint64, len(b.changes))
	for i := range places {
		places[i] = uint64(i)
		if i < len(b.runs) {
			places[i] |= uint64(b.runs[i]) << 48
		}
	}

	slices.Sort(places)
	ordered := make([]T, len(places))
	for i, place := range places {
		ordered[i] = b.changes[place&(1<<48-1)]
	}

	return ordered
}

func (h *historyStream[T]) bufferChange(ver, prev mvcc.Version) (enough bool) {
	if h.NoPuts && ver.Exists() || h.NoDeletes && !ver.Exists() {
		return false
	}

	rev := ver.Mod()
	if n := len(h.batches); n == 0 || h.batches[n-1].rev != rev {
		h.batches = append(h.batches, revisionBatch[T]{rev: rev})
	}

	ch, size := h.change(ver, prev)
	b := &h.batches[len(h.batches)-1]
	if h.OpOrder && ver.Run() != 0 {
		b.runs = append(append(b.runs, make([]uint16, len(b.changes)-len(b.runs))...), ver.Run())
	}

	b.changes = append(b.changes, ch)
	h.n++
	h.size += size
	return h.n >= maxPollChanges || h.size >= maxPollBytes
}
