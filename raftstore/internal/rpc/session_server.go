package rpc

import (
	"bufio"
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

const (
	maxSessions = 1 << 16
	// A client asks for the server's status at least twice a minute.
	sessionIdleTimeout = 2 * time.Minute
	// workerIdleTime is the longest that a goroutine waits for another call, so that an idle client costs none.
	workerIdleTime = 100 * time.Millisecond
)

// serverSession is the server's side of a session.
type serverSession struct {
	serve   func(context.Context, *ServerCall) []byte
	names   []string
	writer  *batchWriter
	ended   chan struct{}
	running sync.WaitGroup

	// The request that is arriving in parts. Only readRequests uses these.
	partialID uint64
	partial   []byte

	mu          sync.Mutex
	calls       map[uint64]*ServerCall
	load        sessionLoad
	idleWorkers []chan *ServerCall
	workerTimer *time.Timer // ends them; nil while none has become idle
	hasEnded    bool
}

// ServerCall is a client's call. Its methods belong to the goroutine that serves it.
type ServerCall struct {
	Names []string // in the client's certificate; nil without TLS
	Kind  byte
	Body  []byte

	session *serverSession
	id      uint64
	ctx     context.Context
	cancel  context.CancelFunc
	stalled time.Duration // see guestPatience

	isAbandoned atomic.Bool // set under session.mu

	// session.mu guards the rest.
	credit int // bytes that may be sent
	// Most calls need neither channel, so they are made on demand.
	credited, nudges chan struct{}
	wasNudged        bool
}

// serveSession serves a client until its connection ends, and then waits for its calls.
func (e *Endpoint) serveSession(c *conn, serve func(context.Context, *ServerCall) []byte) {
	s := &serverSession{
		serve: serve, names: c.certificateNames(), writer: newBatchWriter(c, e.goUnlessDisconnected),
		ended: make(chan struct{}), calls: map[uint64]*ServerCall{}, load: sessionLoad{isGuest: c.isGuest},
	}
	if e.addSession(s) {
		platform.Clients.Add(1)
		s.readRequests(c)
		platform.Clients.Add(-1)
	}

	s.writer.closeConnection()
	close(s.ended)
	s.mu.Lock()
	s.hasEnded = true
	s.endIdleWorkers()

	for _, call := range s.calls {
		call.abandonReply()
	}
	s.mu.Unlock()

	s.running.Wait()
	e.mu.Lock()
	delete(e.sessions, s)
	e.mu.Unlock()
}

func (e *Endpoint) addSession(s *serverSession) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.isDismissing {
		return false
	}
	e.sessions[s] = struct{}{}
	return true
}

// checkClientLimit returns why there is no room for another client, or nil. The hellos that are under way can exceed
// the limit.
func (e *Endpoint) checkClientLimit() *RefusedError {
	const advice = "raise the limit on file descriptors, or find the clients that leak"

	clients := e.Sessions()
	if clients < maxSessions && platform.Clients.Load() < int64(platform.ClientDescriptors()) {
		return nil
	}

	e.RejectedClients.Add(1)
	e.warnOfShortage("rejecting clients; "+advice, "clients", clients)
	return refusalf(helloBusy, "the server has too many clients; %s", advice)
}

// Sessions returns the number of connected clients.
func (e *Endpoint) Sessions() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.sessions)
}

// DismissClients refuses new clients, tells the others to leave, and waits until they have, or until ctx ends.
func (e *Endpoint) DismissClients(ctx context.Context) {
	e.mu.Lock()
	e.isDismissing = true
	sessions := make([]*serverSession, 0, len(e.sessions))
	for s := range e.sessions {
		sessions = append(sessions, s)
	}
	e.mu.Unlock()

	for _, s := range sessions {
		s.writer.queueControl(frameLeave, 0, nil)
	}

	for _, s := range sessions {
		select {
		case <-s.ended:
		case <-ctx.Done():
			return
		}
	}
}

// ReadmitClients undoes DismissClients.
func (e *Endpoint) ReadmitClients() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.isDismissing = false
}

func (s *serverSession) readRequests(c *conn) {
	r := bufio.NewReaderSize(&progressReader{conn: c, writer: s.writer}, sessionBuffer)
	for {
		if r.Buffered() == 0 {
			_ = c.SetDeadline(time.Now().Add(sessionIdleTimeout))
		}

		kind, id, body, err := readFrame(r)
		if err != nil || !s.handleFrame(kind, id, body) {
			return
		}
	}
}

// handleFrame returns false if the client has broken the protocol.
func (s *serverSession) handleFrame(kind byte, id uint64, body []byte) bool {
	switch kind {
	case frameRequestPart:
		s.partial, s.partialID = s.joinParts(id, body), id
		return len(s.partial) <= maxFrame
	case frameRequest:
		return s.receiveRequest(id, s.joinParts(id, body), time.Time{})
	case frameTimedRequest:
		d := codec.Decoder{B: body}
		left := time.Duration(min(d.Uint(), math.MaxInt64/2))
		return d.Err == nil && s.receiveRequest(id, s.joinParts(id, d.B), time.Now().Add(left))
	}

	if kind == frameAbandon && id == s.partialID {
		s.partial = nil
	}
	s.controlCall(kind, id, body)
	return true
}

// joinParts takes the parts of a request that have arrived so far, and returns them with the next one.
func (s *serverSession) joinParts(id uint64, next []byte) []byte {
	if id != s.partialID || s.partial == nil {
		return next
	}

	request := append(s.partial, next...)
	s.partial = nil
	return request
}

// receiveRequest returns false if the request is malformed. deadline is zero if the call has none.
func (s *serverSession) receiveRequest(id uint64, request []byte, deadline time.Time) bool {
	if len(request) == 0 || len(request) > maxFrame {
		return false
	}

	if !s.startCall(id, request, deadline) {
		s.sendInTurn(smallLane, nil, frameBusy, id, nil)
	}
	return true
}

// sendInTurn waits until a frame has room. It returns false if the connection has ended, or if the client has abandoned
// call meanwhile. call may be nil.
func (s *serverSession) sendInTurn(l lane, call *ServerCall, kind byte, id uint64, body []byte) bool {
	s.writer.takeTurn(context.Background(), l)
	defer s.writer.endTurn(l)

	if s.writer.awaitRoom(context.Background(), l) == 0 || call != nil && call.isAbandoned.Load() {
		return false
	}
	return s.writer.queueFrame(l, kind, id, nil, body)
}

func (s *serverSession) startCall(id uint64, request []byte, deadline time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.calls[id] != nil || !s.load.tryAdd(request) {
		return false
	}

	call := &ServerCall{Names: s.names, Kind: request[0], Body: request[1:], session: s, id: id, credit: sessionWindow}
	// A common parent of the contexts would be a common lock.
	if deadline.IsZero() {
		call.ctx, call.cancel = context.WithCancel(context.Background())
	} else {
		call.ctx, call.cancel = context.WithDeadline(context.Background(), deadline)
	}

	s.calls[id] = call
	if last := len(s.idleWorkers) - 1; last >= 0 {
		s.idleWorkers[last] <- call
		s.idleWorkers = s.idleWorkers[:last]
	} else {
		s.running.Go(func() { s.runWorker(call) })
	}

	return true
}

// runWorker serves one call after the other. A new goroutine for each would spend a tenth of a node's time on growing
// its stack.
func (s *serverSession) runWorker(call *ServerCall) {
	for next := make(chan *ServerCall, 1); call != nil; call = <-next {
		last := s.serve(call.ctx, call)
		_ = call.sendFragments(frameLast, last) // it fails only if the client has gone
		call.cancel()
		s.mu.Lock()
		delete(s.calls, call.id)
		s.load.removeCall(1 + len(call.Body))

		s.idleWorkers = append(s.idleWorkers, next)
		if s.hasEnded {
			s.endIdleWorkers()
		} else if s.workerTimer == nil {
			s.workerTimer = time.AfterFunc(workerIdleTime, func() {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.endIdleWorkers()
			})
		}
		s.mu.Unlock()
	}
}

// endIdleWorkers needs mu.
func (s *serverSession) endIdleWorkers() {
	for _, next := range s.idleWorkers {
		close(next)
	}
	if s.workerTimer != nil {
		s.workerTimer.Stop()
	}
	s.idleWorkers, s.workerTimer = nil, nil
}

// controlCall ignores frames for calls that have ended, and frames that a later version has added.
func (s *serverSession) controlCall(kind byte, id uint64, body []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()

	call := s.calls[id]
	if call == nil {
		return
	}

	switch kind {
	case frameCancel:
		call.cancel()
	case frameAbandon:
		call.abandonReply()
	case frameCredit:
		d := codec.Decoder{B: body}
		call.credit += int(min(d.Uint(), 1<<30))
		chans.Signal(call.credited)
	case frameNudge:
		call.wasNudged = true
		chans.Signal(call.nudges)
	}
}

// abandonReply needs session.mu.
func (c *ServerCall) abandonReply() {
	c.isAbandoned.Store(true)
	c.cancel()
	chans.Signal(c.credited)
}

// Nudges returns a channel that becomes ready when the client calls [Call.Nudge]. Nudges that wait are merged.
func (c *ServerCall) Nudges() <-chan struct{} {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	c.nudges = make(chan struct{}, 1)
	if c.wasNudged {
		chans.Signal(c.nudges)
	}
	return c.nudges
}

// Send sends a message that is not the last, and blocks while the client is behind. It fails if the client has gone.
func (c *ServerCall) Send(message []byte) error { return c.sendFragments(frameMessage, message) }

// SendPart is Send for the beginning of a message, or more of it.
func (c *ServerCall) SendPart(part []byte) error { return c.sendFragments(frameFragment, part) }

func (c *ServerCall) sendFragments(endKind byte, message []byte) error {
	if c.session.writer.conn.isGuest {
		defer c.limitStall()()
	}

	for {
		kind, n := endKind, len(message)
		if n > maxFragment {
			kind, n = frameFragment, maxFragment
		}
		if !c.takeCredit(frameHeader + n) {
			return ErrConnectionLost
		}

		if !c.session.sendInTurn(laneOf(c.Kind, n), c, kind, c.id, message[:n]) {
			return ErrConnectionLost
		}

		message = message[n:]
		if len(message) == 0 {
			return nil
		}
	}
}

// takeCredit returns false if the call is abandoned.
func (c *ServerCall) takeCredit(n int) bool {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()

	for c.credit < n && !c.isAbandoned.Load() {
		if c.credited == nil {
			c.credited = make(chan struct{}, 1)
		}
		c.session.mu.Unlock()
		<-c.credited
		c.session.mu.Lock()
	}

	c.credit -= n
	return !c.isAbandoned.Load()
}
