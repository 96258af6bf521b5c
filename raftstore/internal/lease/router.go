package lease

import (
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

var (
	// ErrNotLeader means that the node cannot answer lease requests at present.
	ErrNotLeader = errors.New("lease request refused: not the leader")
	// ErrDenied means that the sender is not permitted to make the request.
	ErrDenied = errors.New("lease request refused: not permitted")
)

// Router sends lease requests to the leader, and serves them when this node leads. Set its fields before use. It is
// safe for concurrent use.
type Router struct {
	Leader *Leader
	// Leading returns the term in which this node leads and has applied its first entry, or 0.
	Leading func() uint64
	// Confirm calls then(true) once it is certain that no later leader had been elected at the time of the call, and
	// this node has applied all writes acknowledged by then. Otherwise it calls then(false).
	Confirm func(then func(ok bool))
	// Send sends a batch and returns true if the leader is another node.
	Send func(body []byte, answer func(body []byte, err error)) bool
	// Kick schedules an early Leader.Tick.
	Kick func()

	calls callBatcher
}

// Call queues a request, which is sent in a batch with concurrent ones.
func (d *Router) Call(request Request) *Call {
	c := d.calls.Add(request)
	d.sendQueuedCalls()
	return c
}

func (d *Router) sendQueuedCalls() {
	if requests, answered := d.calls.Next(); len(requests) > 0 {
		d.SendBatch(requests, func(responses []Response, err error) {
			answered(responses, err)
			d.sendQueuedCalls()
		})
	}
}

// SendBatch sends requests to the leader and calls done with one response for each, or with an error.
func (d *Router) SendBatch(requests []Request, done func([]Response, error)) {
	sent := d.Send(AppendRequests(nil, requests), func(b []byte, err error) {
		var responses []Response
		if err == nil {
			responses, err = DecodeResponses(b, len(requests))
		}
		done(responses, err)
	})

	if !sent {
		d.respondAsLeader(requests, done)
	}
}

// Handle serves another node's batch, provided that every request in it is permitted.
func (d *Router) Handle(body []byte, permitted func(Request) bool, reply func(body []byte, err error)) {
	requests, err := DecodeRequests(body)
	if err != nil {
		reply(nil, codec.ErrMalformed)
		return
	}

	for _, a := range requests {
		if !permitted(a) {
			reply(nil, ErrDenied)
			return
		}
	}

	d.respondAsLeader(requests, func(responses []Response, err error) {
		if err != nil {
			reply(nil, err)
			return
		}
		reply(AppendResponses(nil, responses), nil)
	})
}

// respondAsLeader answers after a leadership check that began after the requests arrived. That proves that no later
// leader can have expired the leases.
func (d *Router) respondAsLeader(requests []Request, done func([]Response, error)) {
	q := &Batch{Term: d.Leading(), Requests: requests, Reply: func(responses []Response, ok bool) {
		if !ok {
			done(nil, ErrNotLeader)
			return
		}
		done(responses, nil)
	}}

	if q.Term == 0 {
		done(nil, ErrNotLeader)
		return
	}

	d.Confirm(func(ok bool) {
		if !ok {
			done(nil, ErrNotLeader)
			return
		}
		term := d.Leading()
		if d.Leader.Respond(term, time.Now(), q) {
			d.Kick()
		}
	})
}
