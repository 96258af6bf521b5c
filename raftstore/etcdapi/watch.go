package etcdapi

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts/raftstore"
)

type watchService struct {
	pb.UnimplementedWatchServer
	*Server
}

// noWatchID is in the responses that concern no watch, or all.
const noWatchID = -1

// watchStream is one client's stream. Readers queue the responses to its watches.
type watchStream struct {
	server  *Server
	ctx     context.Context
	fail    context.CancelCauseFunc
	running sync.WaitGroup
	// A reader that finds the queue full drops what it has read, so that it holds no memory. It then waits in line to
	// send to turn, and reads again once there is room. So all readers get on, however busy some are.
	turn chan struct{}

	mu            sync.Mutex
	changed       sync.Cond // the queue has room, a barrier has ended, or a watch was canceled
	watches       map[int64]*watch
	newestReaders map[selection]*reader // those that new watches try to join
	nextID        int64
	queue         responseQueue
	barrier       *progressBarrier // nil unless the client waits for progress
}

// watch is guarded by its stream's mutex.
type watch struct {
	id      int64
	request *pb.WatchCreateRequest
	from    raftstore.Revision
	reader  *reader

	growing       *queuedResponse // its last response, while that may take more events
	isIdle        bool            // no event since the last tick
	isProgressDue bool
}

func (s watchService) Watch(stream grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]) error {
	limited, cancel := context.WithTimeout(stream.Context(), s.cfg.RequestTimeout)
	defer cancel()

	if err := s.store.WaitRevision(limited, 0); err != nil {
		return err
	}

	w := &watchStream{
		server: s.Server, watches: map[int64]*watch{}, newestReaders: map[selection]*reader{},
		queue: newResponseQueue(), turn: make(chan struct{}, 1),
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
	s.watches.Add(-int64(len(w.watches)))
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
	for w.queue.isFull && w.ctx.Err() == nil {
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
			w.queue.addResponse(&pb.WatchResponse{
				Header:       header,
				WatchId:      noWatchID,
				Created:      true,
				Canceled:     true,
				CancelReason: refusal,
			})
			return
		}

		added := &watch{
			id:      w.chooseID(r.WatchId),
			request: r,
			from:    uint64(cmp.Or(r.StartRevision, header.Revision+1)),
			isIdle:  true,
		}

		if w.barrier != nil { // its revision might be wrong for this watch
			w.endBarrier()
			defer w.beginBarrier()
		}

		w.watches[added.id] = added
		w.queue.addResponse(&pb.WatchResponse{Header: header, WatchId: added.id, Created: true})
		w.server.watches.Add(1)
		w.attachReader(added, keys, added.from <= uint64(header.Revision))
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
	if ended == nil {
		return
	}

	w.server.watches.Add(-1)
	delete(w.watches, ended.id)
	w.queue.addResponse(&pb.WatchResponse{
		Header:          w.server.currentHeader(),
		WatchId:         ended.id,
		Canceled:        true,
		CompactRevision: int64(oldest),
	})

	w.detachReader(ended)
}
