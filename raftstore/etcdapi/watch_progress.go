package etcdapi

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/clusterparts/clusterparts/raftstore"
)

// progressBarrier answers a request for progress, which speaks for all watches of a stream. Each must have sent all
// events up to the revision, and none after it: a client that reconnects resumes all its watches from there. So watches
// that are ready wait for the others. All functions of this file need the stream's mutex.
type progressBarrier struct {
	revision raftstore.Revision
	behind   map[*reader]bool
	timeout  *time.Timer

	isAskedAgain bool // meanwhile, perhaps after a later write
}

// barrierTimeout bounds the wait for a watch that is far behind. There is no answer then, as in etcd, and clients ask
// again.
const barrierTimeout = time.Second

func (w *watchStream) beginBarrier() {
	if w.barrier != nil {
		w.barrier.isAskedAgain = true
		return
	}

	b := &progressBarrier{revision: w.server.store.Revision(), behind: map[*reader]bool{}}
	for _, own := range w.watches {
		if uint64(own.request.StartRevision) > b.revision {
			return // the revision would send this watch back
		}
		if r := own.reader; r.queuedThrough < b.revision {
			b.behind[r] = true
			r.askStoreForProgress()
		}
	}

	if len(w.watches) == 0 {
		return
	}

	w.barrier = b
	b.timeout = time.AfterFunc(barrierTimeout, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.barrier == b {
			w.endBarrier()
		}
	})

	w.passBarrier(nil)
}

// passBarrier notes that a reader has queued everything up to the barrier, and answers if it was the last.
func (w *watchStream) passBarrier(r *reader) {
	b := w.barrier
	if b == nil {
		return
	}

	delete(b.behind, r)
	if len(b.behind) > 0 {
		return
	}

	for _, own := range w.watches {
		own.growing = nil // later events must come after the answer
	}

	w.queue.addResponse(&pb.WatchResponse{Header: w.server.newHeader(b.revision), WatchId: noWatchID})
	w.endBarrier()
	if b.isAskedAgain {
		w.beginBarrier()
	}
}

// isBeyondBarrier reports whether a reader whose next batch is at rev must wait for the answer. If so, it has passed
// the barrier.
func (w *watchStream) isBeyondBarrier(r *reader, rev raftstore.Revision) bool {
	if w.barrier != nil && rev > w.barrier.revision {
		w.passBarrier(r)
	}
	return w.barrier != nil && rev > w.barrier.revision
}

func (w *watchStream) endBarrier() {
	if w.barrier != nil {
		w.barrier.timeout.Stop()
		w.barrier = nil
		w.changed.Broadcast()
	}
}

func (w *watchStream) requestProgressOfIdleWatches() {
	for _, own := range w.watches {
		if own.request.ProgressNotify && own.isIdle {
			own.isProgressDue = true
			own.reader.askStoreForProgress()
		}
		own.isIdle = true
	}
}
