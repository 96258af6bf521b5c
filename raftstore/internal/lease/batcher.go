package lease

import "sync"

// maxBatchesInFlight bounds the unanswered batches. Further calls accumulate for the next one.
const maxBatchesInFlight = 2

// callBatcher combines concurrent calls into batches. The zero value is empty. It is safe for concurrent use.
type callBatcher struct {
	mu       sync.Mutex
	queue    []*Call
	inFlight int
}

// Call is one caller's pending request.
type Call struct {
	request  Request
	done     chan struct{}
	response Response // set before done is closed
	err      error
}

// Done returns a channel that is closed when the call completes.
func (c *Call) Done() <-chan struct{} { return c.done }

// Result returns the response or the error. It is valid only after Done.
func (c *Call) Result() (Response, error) { return c.response, c.err }

// Add queues a request.
func (c *callBatcher) Add(request Request) *Call {
	call := &Call{request: request, done: make(chan struct{})}
	c.mu.Lock()
	c.queue = append(c.queue, call)
	c.mu.Unlock()
	return call
}

// Next returns the batch to send and the function that completes its calls. It returns nil if nothing is queued or too
// many batches are in flight.
func (c *callBatcher) Next() (requests []Request, answered func([]Response, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if len(c.queue) == 0 || c.inFlight >= maxBatchesInFlight {
		return nil, nil
	}

	calls := c.queue
	c.queue = nil
	c.inFlight++

	requests = make([]Request, len(calls))
	for i, call := range calls {
		requests[i] = call.request
	}

	return requests, func(responses []Response, err error) {
		c.mu.Lock()
		c.inFlight--
		c.mu.Unlock()

		for i, call := range calls {
			call.err = err
			if err == nil {
				call.response = responses[i]
			}
			close(call.done)
		}
	}
}
