package etcdapi

import (
	"context"
	"errors"
	"iter"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

// reader is a goroutine that follows the store's history, and queues it for the watches of a stream that ask for the
// same. The stream's mutex guards it.
type reader struct {
	selection       selection
	cancel          context.CancelFunc
	requestProgress chan struct{}

	watches       []*watch
	queuedThrough raftstore.Revision
}

// selection is what watches must have in common to share a reader.
type selection struct {
	keys                    raftstore.Range
	prev, noPuts, noDeletes bool
}

const (
	// maxReaderLag is the number of revisions by which a reader may be behind a watch that joins it.
	maxReaderLag = 1024
	// largeBatchBytes is what History itself buffers for a reader. A larger batch is not held while a barrier lasts.
	largeBatchBytes = 64 << 10
)

// attachReader needs mu. A watch that begins in the past has a reader of its own, which finds out whether that is
// compacted.
func (w *watchStream) attachReader(added *watch, keys raftstore.Range, isFromPast bool) {
	filters := added.request.Filters
	selected := selection{
		keys,
		added.request.PrevKv,
		slices.Contains(filters, pb.WatchCreateRequest_NOPUT),
		slices.Contains(filters, pb.WatchCreateRequest_NODELETE),
	}

	r := w.newestReaders[selected]
	if r == nil || isFromPast || r.queuedThrough >= added.from || added.from-r.queuedThrough > maxReaderLag {
		ctx, cancel := context.WithCancel(w.ctx)
		r = &reader{
			selection:       selected,
			cancel:          cancel,
			requestProgress: make(chan struct{}, 1),
			queuedThrough:   added.from - 1,
		}
		w.newestReaders[selected] = r
		w.running.Go(func() { w.followHistory(ctx, r, added.from) })
	}

	added.reader, r.watches = r, append(r.watches, added)
}

// detachReader needs mu.
func (w *watchStream) detachReader(ended *watch) {
	r := ended.reader
	r.watches = slices.DeleteFunc(r.watches, func(own *watch) bool { return own == ended })
	if len(r.watches) > 0 {
		return
	}

	r.cancel()
	if w.newestReaders[r.selection] == r {
		delete(w.newestReaders, r.selection)
	}

	w.passBarrier(r)
	w.changed.Broadcast()
}

func (r *reader) askStoreForProgress() { chans.Signal(r.requestProgress) }

func (w *watchStream) followHistory(ctx context.Context, r *reader, from raftstore.Revision) {
	var place raftstore.Bookmark // the reader leaves History while it waits for its turn
	defer place.Close()

	opts := []raftstore.WatchOption{raftstore.ProgressOn(r.requestProgress), raftstore.InOpOrder(), &place}
	if r.selection.prev {
		opts = append(opts, raftstore.Prev())
	}
	if r.selection.noPuts {
		opts = append(opts, raftstore.NoPuts())
	}
	if r.selection.noDeletes {
		opts = append(opts, raftstore.NoDeletes())
	}

	for hasTurn := false; ; hasTurn = true {
		from = w.queueHistory(ctx, r, w.server.store.History(ctx, r.selection.keys, from, opts...), hasTurn)
		if from == 0 {
			return
		}

		w.awaitBarrier(ctx, r, from)
		select {
		case w.turn <- struct{}{}:
			w.withRoom(r.askStoreForProgress) // a request may have gone with the dropped batches
		case <-ctx.Done():
			return
		}
	}
}

// awaitBarrier lets a reader whose next events are beyond the barrier wait without the turn, which others need to get
// there.
func (w *watchStream) awaitBarrier(ctx context.Context, r *reader, next raftstore.Revision) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ctx.Err() == nil && w.isBeyondBarrier(r, next) {
		w.changed.Wait()
	}
}

// queueHistory returns the revision from which the reader must read again, or 0 when it has ended.
func (w *watchStream) queueHistory(
	ctx context.Context, r *reader, history iter.Seq2[raftstore.Batch, error], hasTurn bool,
) (again raftstore.Revision) {
	for batch, err := range history { // it yields at least once, and at once if it is begun again
		if compacted, ok := errors.AsType[*raftstore.CompactedError](err); ok {
			w.withRoom(func() { again = w.cancelCompacted(r, max(compacted.Oldest, 1)) })
		} else if err == nil {
			if w.queueBatch(ctx, r, batch, hasTurn) {
				again = max(batch.Revision, 1)
			}
		} else if ctx.Err() == nil {
			w.fail(err)
		}

		if hasTurn {
			<-w.turn
		}

		hasTurn = false
		if again != 0 {
			break
		}
	}

	return again
}

// cancelCompacted needs mu. Watches that have joined later may have missed nothing. It returns the first revision of
// those, or 0.
func (w *watchStream) cancelCompacted(r *reader, oldest raftstore.Revision) (from raftstore.Revision) {
	from = math.MaxUint64
	for _, own := range slices.Clone(r.watches) {
		if own.from <= r.queuedThrough+1 || own.from < oldest {
			w.cancelWatch(own, oldest)
		} else {
			from = min(from, own.from)
		}
	}

	if len(r.watches) == 0 {
		return 0
	}

	r.queuedThrough = from - 1
	return from
}

func (w *watchStream) queueBatch(ctx context.Context, r *reader, batch raftstore.Batch, hasTurn bool) (isDropped bool) {
	events, size := toEvents(batch.Changes)
	w.mu.Lock()
	defer w.mu.Unlock()

	isLarge := size > largeBatchBytes // it must not take the room that the reader with the turn has waited for
	for ctx.Err() == nil && (w.isBeyondBarrier(r, batch.Revision) ||
		!hasTurn && (w.queue.isFull || isLarge && len(w.turn) > 0)) {
		if size > 0 && (hasTurn || w.queue.isFull || isLarge) {
			return true
		}
		if hasTurn {
			return false // mere progress is not worth holding up the line
		}
		w.changed.Wait()
	}

	if ctx.Err() != nil {
		return false
	}

	header := w.server.newHeader(batch.Revision)
	for _, own := range r.watches {
		switch {
		case len(events) > 0 && batch.Revision >= own.from:
			own.isIdle, own.isProgressDue = false, false
			w.server.events.Add(uint64(len(events)))
			w.queue.addEvents(own, header, events, size)
		case len(events) == 0 && own.isProgressDue &&
			batch.Revision >= max(r.queuedThrough, own.from-1, uint64(own.request.StartRevision)):
			own.isProgressDue, own.growing = false, nil
			w.queue.addResponse(&pb.WatchResponse{Header: header, WatchId: own.id})
		}
	}

	r.queuedThrough = max(r.queuedThrough, batch.Revision)
	if w.barrier != nil && r.queuedThrough >= w.barrier.revision {
		w.passBarrier(r)
	}

	return false
}

func toEvents(changes []raftstore.Change) (events []*mvccpb.Event, size int) {
	for i := range changes {
		c := &changes[i]
		event := &mvccpb.Event{Type: mvccpb.Event_PUT, Kv: toKeyValue(&c.KV)}
		if c.Op == clusterparts.Delete {
			event.Type = mvccpb.Event_DELETE
		}
		if c.Prev != nil {
			event.PrevKv = toKeyValue(c.Prev)
		}
		events, size = append(events, event), size+eventSize(event)
	}

	return events, size
}

// eventSize is at least what an event takes in a response.
func eventSize(e *mvccpb.Event) int {
	return len(e.Kv.Key) + len(e.Kv.Value) + len(e.PrevKv.GetKey()) + len(e.PrevKv.GetValue()) + 128
}
