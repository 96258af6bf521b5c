package etcdapi

import (
	"cmp"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// maxQueuedBytes is where a stream's watches stop reading the history, which costs the store nothing.
	maxQueuedBytes = 4 << 20
	// maxResponseBytes bounds a fragment, and a response with several revisions. Only a single revision can be larger.
	maxResponseBytes = 1 << 20
)

// responseQueue holds what a stream has yet to send. The events of a watch join its response that still waits there, so a client
// that is behind gets fewer and larger messages, which cost both sides less.
type responseQueue struct {
	responses []*queuedResponse
	bytes     int
	filled    chan struct{}
}

type queuedResponse struct {
	*pb.WatchResponse
	bytes    int
	mayBeCut bool // into fragments
	isTaken  bool
}

func (q *responseQueue) isFull() bool { return q.bytes >= maxQueuedBytes }

func (q *responseQueue) addResponse(response *pb.WatchResponse) *queuedResponse {
	queued := &queuedResponse{WatchResponse: response}
	q.responses, q.bytes = append(q.responses, queued), q.bytes+128
	select {
	case q.filled <- struct{}{}:
	default:
	}
	return queued
}

func (q *responseQueue) addEvents(w *watch, s *Server, rev raftstore.Revision, events []*mvccpb.Event, size int) {
	if w.growing == nil || w.growing.isTaken || w.growing.bytes+size > maxResponseBytes {
		w.growing = q.addResponse(&pb.WatchResponse{Header: s.newHeader(rev), WatchId: w.id})
		w.growing.mayBeCut = w.request.Fragment
	}
	w.growing.Header.Revision, w.growing.Events = int64(rev), append(w.growing.Events, events...)
	w.growing.bytes += size
	q.bytes += size
}

// takeResponse returns the oldest response, and whether it may be cut, or nil.
func (w *watchStream) takeResponse() (response *pb.WatchResponse, mayBeCut bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q := &w.queue
	if len(q.responses) == 0 {
		return nil, false
	}
	taken, wasFull := q.responses[0], q.isFull()
	q.responses[0], q.responses, q.bytes = nil, q.responses[1:], q.bytes-taken.bytes-128
	if wasFull && !q.isFull() {
		w.changed.Broadcast()
	}
	response, taken.WatchResponse, taken.isTaken = taken.WatchResponse, nil, true // its watch must not keep the events alive
	return response, taken.mayBeCut && taken.bytes > maxResponseBytes
}

// sendResponses returns when the stream has ended.
func (w *watchStream) sendResponses(send func(*pb.WatchResponse) error) (err error) {
	for err == nil {
		switch response, mayBeCut := w.takeResponse(); {
		case mayBeCut:
			err = sendFragments(response, send)
		case response != nil:
			err = send(response)
		default:
			select {
			case <-w.queue.filled:
			case <-w.ctx.Done():
			}
		}
		err = cmp.Or(err, w.ctx.Err())
	}
	return err
}

func sendFragments(whole *pb.WatchResponse, send func(*pb.WatchResponse) error) error {
	for events := whole.Events; len(events) > 0; {
		n, size := 1, eventSize(events[0])
		for ; n < len(events) && size+eventSize(events[n]) <= maxResponseBytes; n++ {
			size += eventSize(events[n])
		}
		if err := send(&pb.WatchResponse{Header: whole.Header, WatchId: whole.WatchId, Events: events[:n], Fragment: n < len(events)}); err != nil {
			return err
		}
		events = events[n:]
	}
	return nil
}
