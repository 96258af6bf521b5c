package etcdapi

import (
	"context"
	"errors"
	"io"
	"iter"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

type watchService struct {
	pb.UnimplementedWatchServer
	*Server
}

// noWatchID is in the responses that concern no watch, or all.
const noWatchID = -1

// watchStream is one client's stream. Each of its watches has a goroutine that follows the store's history and queues responses.
type watchStream struct {
	server  *Server
	ctx     context.Context
	fail    context.CancelCauseFunc
	running sync.WaitGroup
	// Only the watch that has sent to largeTurn may hold a large batch while it waits. Others drop theirs, and read it again later.
	largeTurn chan struct{}

	mu      sync.Mutex
	changed sync.Cond // the queue has room, a barrier has ended, or a watch was canceled
	watches map[int64]*watch
	nextID  int64
	queue   responseQueue
	barrier *progressBarrier // nil unless the client waits for progress
}

// watch is guarded by its stream's mutex.
type watch struct {
	id              int64
	request         *pb.WatchCreateRequest
	cancel          context.CancelFunc
	requestProgress chan struct{}

	queuedThrough raftstore.Revision
	growing       *queuedResponse // its last response, while that may take more events
	isIdle        bool            // no event since the last tick
	isProgressDue bool
	isCanceled    bool
}

func (s watchService) Watch(stream grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]) error {
	if err := s.awaitJoined(stream.Context()); err != nil {
		return err
	}
	w := &watchStream{
		server: s.Server, watches: map[int64]*watch{}, queue: responseQueue{filled: make(chan struct{}, 1)}, largeTurn: make(chan struct{}, 1),
	}
	w.changed.L = &w.mu
	w.ctx, w.fail = context.WithCancelCause(stream.Context())
	requests := receiveInBackground(w.ctx, s.Server, stream.Recv)
	w.running.Go(func() { w.fail(w.handleRequests(requests)) })
	w.fail(w.sendResponses(stream.Send))
	w.mu.Lock()
	w.changed.Broadcast()
	w.mu.Unlock()
	w.running.Wait()
	return context.Cause(w.ctx)
}

// handleRequests goes on after the client's last request, as the JSON gateway needs.
func (w *watchStream) handleRequests(requests <-chan received[pb.WatchRequest]) error {
	tick := time.NewTicker(w.server.cfg.ProgressInterval)
	defer tick.Stop()
	defer w.withRoom(w.endBarrier)
	for {
		select {
		case got := <-requests:
			switch r := got.request; {
			case got.err != nil && !errors.Is(got.err, io.EOF):
				return got.err
			case r.GetCreateRequest() != nil:
				w.createWatch(r.GetCreateRequest())
			case r.GetCancelRequest() != nil:
				w.withRoom(func() { w.cancelWatch(w.watches[r.GetCancelRequest().WatchId], 0) })
			case r.GetProgressRequest() != nil:
				w.withRoom(w.beginBarrier)
			}
		case <-tick.C:
			w.withRoom(w.requestProgressOfIdleWatches)
		case <-w.ctx.Done():
			return w.ctx.Err()
		}
	}
}

// withRoom calls f with the mutex held, once the queue has room or the stream has ended.
func (w *watchStream) withRoom(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.queue.isFull() && w.ctx.Err() == nil {
		w.changed.Wait()
	}
	f()
}

func (w *watchStream) createWatch(r *pb.WatchCreateRequest) {
	if len(r.Key) == 0 {
		r.Key = []byte{0}
	}
	keys, refusal := toRange(r.Key, r.RangeEnd), ""
	switch denial := w.server.authorizeRead(w.ctx, keys); {
	case r.StartRevision < 0:
		refusal = rpctypes.ErrCompacted.Error()
	case denial != nil:
		refusal = w.server.toEtcdError(denial).Error()
	case keys.To != "" && keys.To <= keys.From:
		refusal = "mvcc: watcher range is empty"
	}
	w.withRoom(func() {
		header := w.server.currentHeader()
		if refusal == "" && r.WatchId != 0 && w.watches[r.WatchId] != nil {
			refusal = "mvcc: duplicate watch ID provided on the WatchStream"
		}
		if refusal != "" {
			w.queue.addResponse(&pb.WatchResponse{Header: header, WatchId: noWatchID, Created: true, Canceled: true, CancelReason: refusal})
			return
		}
		ctx, cancel := context.WithCancel(w.ctx)
		added := &watch{id: w.chooseID(r.WatchId), request: r, cancel: cancel, requestProgress: make(chan struct{}, 1), isIdle: true}
		if added.queuedThrough = uint64(header.Revision); r.StartRevision > 0 {
			added.queuedThrough = uint64(r.StartRevision) - 1
		}
		if w.barrier != nil { // its revision might be wrong for this watch
			w.endBarrier()
			defer w.beginBarrier()
		}
		w.watches[added.id] = added
		w.queue.addResponse(&pb.WatchResponse{Header: header, WatchId: added.id, Created: true})
		from := added.queuedThrough + 1
		w.server.watches.Add(1)
		w.running.Go(func() {
			defer w.server.watches.Add(-1)
			w.followHistory(ctx, added, keys, from)
		})
	})
}

// chooseID needs mu.
func (w *watchStream) chooseID(wanted int64) int64 {
	if wanted != 0 {
		return wanted
	}
	for w.watches[w.nextID] != nil {
		w.nextID++
	}
	w.nextID++
	return w.nextID - 1
}

// cancelWatch needs mu. oldest is set if the watch has fallen behind compaction.
func (w *watchStream) cancelWatch(ended *watch, oldest raftstore.Revision) {
	if ended == nil || ended.isCanceled {
		return
	}
	ended.isCanceled = true
	ended.cancel()
	delete(w.watches, ended.id)
	w.queue.addResponse(&pb.WatchResponse{Header: w.server.currentHeader(), WatchId: ended.id, Canceled: true, CompactRevision: int64(oldest)})
	w.passBarrier(ended)
	w.changed.Broadcast()
}

func (w *watchStream) followHistory(ctx context.Context, own *watch, keys raftstore.Range, from raftstore.Revision) {
	opts := []raftstore.WatchOption{raftstore.ProgressOn(own.requestProgress)}
	if own.request.PrevKv {
		opts = append(opts, raftstore.Prev())
	}
	if slices.Contains(own.request.Filters, pb.WatchCreateRequest_NOPUT) {
		opts = append(opts, raftstore.NoPuts())
	}
	if slices.Contains(own.request.Filters, pb.WatchCreateRequest_NODELETE) {
		opts = append(opts, raftstore.NoDeletes())
	}
	for hasTurn := false; ; hasTurn = true {
		if from = w.queueHistory(ctx, own, w.server.store.History(ctx, keys, from, opts...), hasTurn); from == 0 {
			return
		}
		select {
		case w.largeTurn <- struct{}{}:
		case <-ctx.Done():
			return
		}
	}
}

// queueHistory returns the revision of a large batch that it has dropped, or 0 when the watch has ended.
func (w *watchStream) queueHistory(ctx context.Context, own *watch, history iter.Seq2[raftstore.Batch, error], hasTurn bool) raftstore.Revision {
	for batch, err := range history { // it yields at least once, and at once if it is begun again
		isDropped := false
		if compacted, ok := errors.AsType[*raftstore.CompactedError](err); ok {
			w.withRoom(func() { w.cancelWatch(own, max(compacted.Oldest, 1)) })
		} else if err == nil {
			isDropped = w.queueBatch(ctx, own, batch, hasTurn)
		} else if ctx.Err() == nil {
			w.fail(err)
		}
		if hasTurn {
			<-w.largeTurn
		}
		if hasTurn = false; isDropped {
			return batch.Revision
		}
	}
	return 0
}

// largeBatchBytes is what History itself buffers for a watch.
const largeBatchBytes = 64 << 10

func (w *watchStream) queueBatch(ctx context.Context, own *watch, batch raftstore.Batch, hasTurn bool) (isDropped bool) {
	events, size := toEvents(batch.Changes)
	w.mu.Lock()
	defer w.mu.Unlock()
	for ctx.Err() == nil {
		if w.barrier != nil && batch.Revision > w.barrier.revision {
			w.passBarrier(own) // it has nothing more up to that revision
		}
		if !w.queue.isFull() && (w.barrier == nil || batch.Revision <= w.barrier.revision) {
			break
		}
		if size > largeBatchBytes && !hasTurn {
			return true
		}
		w.changed.Wait()
	}
	if ctx.Err() != nil {
		return false
	}
	if len(events) > 0 {
		own.isIdle, own.isProgressDue = false, false
		w.server.events.Add(uint64(len(events)))
		w.queue.addEvents(own, w.server, batch.Revision, events, size)
	} else if own.isProgressDue && batch.Revision >= max(own.queuedThrough, uint64(own.request.StartRevision)) {
		own.isProgressDue, own.growing = false, nil
		w.queue.addResponse(&pb.WatchResponse{Header: w.server.newHeader(batch.Revision), WatchId: own.id})
	}
	if own.queuedThrough = max(own.queuedThrough, batch.Revision); w.barrier != nil && own.queuedThrough >= w.barrier.revision {
		w.passBarrier(own)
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
