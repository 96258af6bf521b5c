package etcdapi

import (
	"cmp"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/clusterparts/clusterparts/internal/chans"
)

const (
	// maxQueuedBytes is where a stream's readers stop reading the history, which costs the store nothing.
	maxQueuedBytes = 384 << 10
	// maxJoinedBytes bounds a response with several revisions, and maxFragmentBytes a fragment. A single revision can
	// be larger.
	maxJoinedBytes, maxFragmentBytes = 128 << 10, 1 << 20
	responseOverhead                 = 128
)

// A response costs both sides many times as much as a further event in it. So a stream that has sent events to many
// watches at once pauses, to let the next ones join.
const (
	minBurst         = 64 // responses
	pausePerResponse = 120 * time.Microsecond
	maxBurstPause    = 15 * time.Millisecond
)

// responseQueue holds what a stream has yet to send. The events of a watch join its response that still waits there, so
// a client that is behind gets fewer and larger messages, which cost both sides less.
type responseQueue struct {
	responses []*queuedResponse
	bytes     int  // of those, and of the one that is being sent
	isFull    bool // from maxQueuedBytes until half of that is left

	filled, overflowed chan struct{}
}

type queuedResponse struct {
	*pb.WatchResponse
	bytes    int
	mayBeCut bool // into fragments
	isTaken  bool
}

func newResponseQueue() responseQueue {
	return responseQueue{filled: make(chan struct{}, 1), overflowed: make(chan struct{}, 1)}
}

func (q *responseQueue) grow(queued *queuedResponse, bytes int) {
	queued.bytes += bytes
	q.bytes += bytes
	if q.bytes >= maxQueuedBytes {
		q.isFull = true
		chans.Signal(q.overflowed)
	}
}

func (q *responseQueue) addResponse(response *pb.WatchResponse) *queuedResponse {
	queued := &queuedResponse{WatchResponse: response}
	q.responses = append(q.responses, queued)
	q.grow(queued, responseOverhead)
	chans.Signal(q.filled)
	return queued
}

// addEvents changes neither header nor events, which other watches may share.
func (q *responseQueue) addEvents(w *watch, header *pb.ResponseHeader, events []*mvccpb.Event, size int) {
	if w.growing == nil || w.growing.isTaken || w.growing.bytes+size > maxJoinedBytes {
		w.growing = q.addResponse(&pb.WatchResponse{Header: header, WatchId: w.id, Events: slices.Clip(events)})
		w.growing.mayBeCut = w.request.Fragment
	} else {
		w.growing.Header, w.growing.Events = header, append(w.growing.Events, events...)
	}
	q.grow(w.growing, size)
}

// takeResponse frees the bytes of the response that has been sent, and returns the oldest, or nil.
func (w *watchStream) takeResponse(sentBytes int) (response *pb.WatchResponse, bytes int, mayBeCut bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	q := &w.queue
	q.bytes -= sentBytes
	if q.isFull && q.bytes <= maxQueuedBytes/2 {
		q.isFull = false
		w.changed.Broadcast()
	}

	if len(q.responses) == 0 {
		return nil, 0, false
	}

	oldest := q.responses[0]
	q.responses[0], q.responses = nil, q.responses[1:]

	// Its watch must not keep the events alive.
	response, oldest.WatchResponse, oldest.isTaken = oldest.WatchResponse, nil, true
	return response, oldest.bytes, oldest.mayBeCut
}

// sendResponses returns when the stream has ended.
func (w *watchStream) sendResponses(send func(*pb.WatchResponse) error) (err error) {
	for burst, bytes := 0, 0; err == nil; err = cmp.Or(err, w.ctx.Err()) {
		var response *pb.WatchResponse
		var mayBeCut bool
		response, bytes, mayBeCut = w.takeResponse(bytes)
		switch {
		case response == nil:
			w.awaitResponses(burst)
			burst = 0
		case mayBeCut && bytes > maxFragmentBytes:
			err = sendFragments(response, send)
		default:
			burst += min(len(response.Events), 1)
			err = send(response)
		}
	}

	return err
}

// awaitResponses is called when the queue is empty, after so many responses with events.
func (w *watchStream) awaitResponses(burst int) {
	wake, pauseEnded := w.queue.filled, (<-chan time.Time)(nil)
	if burst >= minBurst {
		wake, pauseEnded = w.queue.overflowed, time.After(min(time.Duration(burst)*pausePerResponse, maxBurstPause))
	}
	select {
	case <-wake:
	case <-pauseEnded:
	case <-w.ctx.Done():
	}
}

func sendFragments(whole *pb.WatchResponse, send func(*pb.WatchResponse) error) error {
	for events := whole.Events; len(events) > 0; {
		n, size := 1, eventSize(events[0])
		for ; n < len(events) && size+eventSize(events[n]) <= maxFragmentBytes; n++ {
			size += eventSize(events[n])
		}

		err := send(&pb.WatchResponse{
			Header:   whole.Header,
			WatchId:  whole.WatchId,
			Events:   events[:n],
			Fragment: n < len(events),
		})
		if err != nil {
			return err
		}

		events = events[n:]
	}

	return nil
}
