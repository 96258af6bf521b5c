package rpc

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Client sends calls to one node over one connection. It dials when it is created, and is replaced after the connection
// ends.
type Client struct {
	endpoint *Endpoint
	to       datadir.NodeID // "" for any node at addr
	addr     string
	isBulk   bool // see BulkClientFor

	mu         sync.Mutex
	writer     *frameWriter // nil while dialing
	peer       datadir.NodeID
	backlog    [][]byte
	lastCallID uint64
	pending    map[uint64]pendingCall
	repliedAt  time.Time // only if isBulk
	failure    error
	failedAt   time.Time
}

type pendingCall struct {
	since time.Time
	size  int
	done  func(body []byte, err error)
}

// Call sends a request. done is called once, on any goroutine and possibly before Call returns, and must not block.
// Errors: ErrConnectionLost if the effect is unknown; ErrNotLeader, ErrDenied or *RefusedError if there was none.
func (c *Client) Call(kind byte, body []byte, done func(body []byte, err error)) {
	c.mu.Lock()
	if c.failure != nil || len(c.pending) >= maxPending {
		err, w := c.failure, c.writer
		c.mu.Unlock()
		if err == nil && w != nil {
			w.closeConnection() // a peer with this many unanswered calls is considered dead
		}
		done(nil, cmp.Or(err, ErrConnectionLost))
		return
	}

	c.lastCallID++
	c.pending[c.lastCallID] = pendingCall{time.Now(), len(body), done}
	f := encodeFrame(kind, c.lastCallID, body)

	w := c.writer
	if w == nil {
		c.backlog = append(c.backlog, f)
	}
	c.mu.Unlock()

	if w != nil {
		w.enqueueFrame(f) // on failure, runConnection completes the call
	}
}

// Peer returns the ID of the connected node, or "" before the hello.
func (c *Client) Peer() datadir.NodeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peer
}

// runConnection dials, reads replies, and fails the remaining calls when the connection ends.
func (c *Client) runConnection() {
	err := cmp.Or(c.dialAndReadReplies(), ErrConnectionLost)
	c.mu.Lock()
	c.failure, c.failedAt = err, time.Now()
	left := c.pending
	c.pending, c.backlog = nil, nil
	c.mu.Unlock()
	for _, p := range left {
		p.done(nil, err)
	}
}

func (c *Client) dialAndReadReplies() error {
	ctx, cancel := context.WithTimeout(c.endpoint.ctx, c.endpoint.cfg.Timeout)
	var peerConn *conn
	var err error
	if c.to != "" {
		peerConn, err = c.endpoint.dialNode(ctx, purposeCall, c.to)
	} else {
		peerConn, err = c.endpoint.dialAddress(ctx, purposeCall, "", c.addr)
	}

	cancel()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrConnectionLost, err)
	}

	w := newFrameWriter(peerConn)
	defer w.closeConnection()

	c.endpoint.goUnlessDisconnected(w.runWriteLoop)
	c.mu.Lock()

	c.writer, c.peer = w, peerConn.peer
	for _, f := range c.backlog { // under the lock to keep the order; enqueueFrame does not block
		w.enqueueFrame(f)
	}

	c.backlog = nil
	c.mu.Unlock()

	r := bufio.NewReaderSize(peerConn, callBuffer)
	for {
		kind, number, body, err := readFrame(r)
		if err != nil || kind != kindReply || len(body) == 0 {
			return nil
		}

		c.mu.Lock()
		p, ok := c.pending[number]
		delete(c.pending, number)
		if c.isBulk {
			c.repliedAt = time.Now()
		}
		c.mu.Unlock()

		if !ok {
			continue
		}

		switch Status(body[0]) {
		case OK:
			p.done(body[1:], nil)
		case NotLeader:
			p.done(nil, ErrNotLeader)
		case Denied:
			p.done(body[1:], ErrDenied)
		default:
			p.done(nil, &RefusedError{Reason: string(body[1:])})
		}
	}
}

// ClientFor returns the client for a node, and creates it if necessary. A failed client is reused for RedialDelay, so
// that a peer that is down is not dialed for each call.
func (e *Endpoint) ClientFor(id datadir.NodeID) *Client {
	return e.getOrStartClient(string(id), &Client{to: id})
}

// BulkClientFor is like ClientFor, with a second connection. It is for large calls that are answered at once, which
// would hold up the others on a narrow link.
func (e *Endpoint) BulkClientFor(id datadir.NodeID) *Client {
	return e.getOrStartClient("bulk "+string(id), &Client{to: id, isBulk: true})
}

// ClientAt is like ClientFor, for whichever node listens at addr.
func (e *Endpoint) ClientAt(addr string) *Client {
	return e.getOrStartClient("@"+addr, &Client{addr: addr})
}

func (e *Endpoint) getOrStartClient(key string, fresh *Client) *Client {
	e.mu.Lock()
	defer e.mu.Unlock()

	if c := e.clients[key]; c != nil {
		c.mu.Lock()
		good := c.failure == nil || time.Since(c.failedAt) < e.cfg.RedialDelay
		c.mu.Unlock()
		if good {
			return c
		}
	}

	fresh.endpoint, fresh.pending = e, map[uint64]pendingCall{}
	if e.disconnected {
		fresh.failure, fresh.failedAt = errClosed, time.Now()
		return fresh
	}

	e.clients[key] = fresh
	e.wg.Go(fresh.runConnection)
	return fresh
}

// CallRoundTrips is how many round trips a call may take on a slow link, beyond its timeout. The longest calls wait for
// a round of probes, which open connections.
const CallRoundTrips = 12

// PruneClients closes clients whose peer no longer replies, and drops those that failed long ago. Call it periodically.
// It allows for each client's own link. To allow for other slow links that a reply may wait for, pass an earlier time.
func (e *Endpoint) PruneClients(now time.Time) {
	e.mu.Lock()
	var stuck []*frameWriter
	for key, c := range e.clients {
		c.mu.Lock()
		if c.writer != nil && len(c.pending) > 0 && c.isStuck(now) {
			stuck = append(stuck, c.writer)
		}

		if c.failure != nil && now.Sub(c.failedAt) > time.Minute {
			delete(e.clients, key)
		}
		c.mu.Unlock()
	}
	e.mu.Unlock()

	for _, w := range stuck {
		w.closeConnection()
	}
}

// bytesPerTimeout is the least that a call is expected to get across in one Config.Timeout.
const bytesPerTimeout = 64 << 10

// isStuck reports whether the oldest call is overdue. A bulk call's time begins when the call ahead of it has been
// answered, so a narrow link is only slow. The caller holds mu.
func (c *Client) isStuck(now time.Time) bool {
	e := c.endpoint
	oldest := c.pending[slices.Min(slices.Collect(maps.Keys(c.pending)))]
	if c.repliedAt.After(oldest.since) {
		oldest.since = c.repliedAt
	}

	patience := time.Duration(2+oldest.size/bytesPerTimeout) * e.cfg.Timeout
	forLink := CallRoundTrips * e.clampRoundTrip(c.writer.c.traffic.RoundTrip())
	return now.Sub(oldest.since) > patience && time.Since(oldest.since) > patience+forLink
}
