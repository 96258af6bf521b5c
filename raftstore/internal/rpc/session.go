package rpc

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// ErrNotBegun means that a call had no effect, because its session takes no new calls or has too many.
var ErrNotBegun = errors.New("rpc: the server has not begun the call")

// SessionSource gives a client the sessions for its calls.
type SessionSource interface {
	// Current blocks until there is a session that takes calls. Its errors are fit for users.
	Current(ctx context.Context) (*Session, error)
	// DialLeader returns a new session with the leader, which the caller closes.
	DialLeader(ctx context.Context) (*Session, error)
	// TakeBase is [Session.TakeBase] of the current session. It returns nil if there is none.
	TakeBase() *admission.Base
}

// Dialer opens sessions.
type Dialer struct {
	Network clusterparts.Network
	TLS     *tls.Config // optional
	Cluster string      // the cluster's name
}

// Session is a client's connection to one node. It is safe for concurrent use.
type Session struct {
	Server string // the node's name
	Addr   string // as dialed

	writer       *batchWriter
	frames       atomic.Uint64 // received
	ticketsSince atomic.Uint64
	takesParts   atomic.Bool                    // the server reads frameRequestPart and frameTimedRequest
	base         atomic.Pointer[admission.Base] // see TakeBase
	retired      chan struct{}
	ended        chan struct{}
	goroutines   sync.WaitGroup

	dialer    *Dialer
	life      context.Context // ends with the connection
	backlog   backlog
	bypass    atomic.Pointer[Session] // the last one; see Bypass
	hasBypass atomic.Bool             // keepBypass runs

	mu        sync.Mutex
	calls     map[uint64]*Call
	load      sessionLoad
	lastID    uint64
	isRetired bool
	hasEnded  bool

	leader     string // to which roundTrips have gone
	roundTrips admission.Minimum
}

// Dial connects to a node. ctx does not limit the lifetime of the session.
func (d *Dialer) Dial(ctx context.Context, addr string) (*Session, error) {
	nc, err := d.Network.DialContext(ctx, "tcp", addr)
	if err == nil {
		nc, err = prepareOutbound(nc, d.TLS, "")
	}
	if err != nil {
		return nil, err
	}

	c := &conn{Conn: nc}
	stop := context.AfterFunc(ctx, c.closeAbruptly)
	me := hello{clusterName: d.Cluster}

	server, err := exchangeHellos(ctx, c, purposeClient, me, d.TLS)
	if !stop() {
		err = ctx.Err()
	} else if errors.Is(err, io.EOF) || errors.Is(err, codec.ErrMalformed) {
		err = fmt.Errorf(
			"it is not the address of a store's port for nodes, or the node is too old to serve clients: %w", err,
		)
	}

	if err != nil {
		c.closeAbruptly()
		return nil, err
	}

	s := &Session{
		Server:  server.id.Name(),
		Addr:    addr,
		retired: make(chan struct{}),
		ended:   make(chan struct{}),
		dialer:  d,
		calls:   map[uint64]*Call{},
	}

	var endLife context.CancelFunc
	s.life, endLife = context.WithCancel(context.Background())
	s.writer = newBatchWriter(c, s.goUnlessEnded)
	s.goroutines.Go(func() {
		defer endLife()
		s.readReplies(c)
	})
	s.goroutines.Go(func() { certs.FollowSecrets(d.TLS, s.ended, c.closeIfWithdrawn) })
	return s, nil
}

func (s *Session) goUnlessEnded(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hasEnded {
		s.goroutines.Go(f)
	}
	return !s.hasEnded
}

// Close ends all calls with ErrConnectionLost, and waits for the session's goroutines.
func (s *Session) Close() {
	s.writer.closeConnection()
	<-s.ended
	s.goroutines.Wait()
}

// Retired is closed once the session takes no new calls: it has failed, the server is leaving, or Drain was called.
func (s *Session) Retired() <-chan struct{} { return s.retired }

// Frames counts what has come from the server.
func (s *Session) Frames() uint64 { return s.frames.Load() }

// TicketsSince returns the latest [ServerStatus.TicketsSince].
func (s *Session) TicketsSince() uint64 { return s.ticketsSince.Load() }

// AdvanceTickets records a [ServerStatus.TicketsSince]. It does no harm if a late one replaces a higher.
func (s *Session) AdvanceTickets(since uint64) { s.ticketsSince.Store(since) }

// TakeBase returns what a status call has measured since the last call, or nil.
func (s *Session) TakeBase() *admission.Base {
	if s.base.Load() == nil { // as for nearly all calls, which then share the cache line
		return nil
	}
	return s.base.Swap(nil)
}

// baseMemory is for how long a session keeps its shortest round trips. An overload that lasts longer makes each client
// take the others' queue for the distance.
const baseMemory = 5 * time.Minute

func (s *Session) recordBase(roundTrips time.Duration, status *ServerStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if status.Leader != s.leader {
		s.leader, s.roundTrips = status.Leader, admission.Minimum{}
	}
	least := s.roundTrips.Update(roundTrips, baseMemory)
	s.base.Store(&admission.Base{RoundTrips: roundTrips, LeastRoundTrips: least, Sync: status.SyncTime})
}

// Drain closes the session without making outcomes unknown where it can help it. Calls that can be repeated fail at
// once. Writes get half of patience to finish, and the other half to be canceled, by which the server tells whether
// they were proposed.
func (s *Session) Drain(ctx context.Context, patience time.Duration) {
	defer s.Close()
	s.retire()
	for range 2 {
		timer := time.NewTimer(patience / 2)
		select {
		case <-s.ended:
		case <-ctx.Done():
		case <-timer.C:
		}

		timer.Stop()
		for _, c := range s.runningCalls() {
			c.Cancel()
		}
	}
}

func (s *Session) runningCalls() (calls []*Call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.calls {
		calls = append(calls, c)
	}
	return calls
}

// retire fails all calls but writes. The connection is closed when the last of these has its reply.
func (s *Session) retire() {
	s.mu.Lock()
	if !s.isRetired {
		s.isRetired = true
		close(s.retired)
	}

	for _, c := range s.calls {
		if !c.isWrite || s.hasEnded {
			s.endCall(c, ErrConnectionLost)
		}
	}

	isUnused := len(s.calls) == 0
	s.mu.Unlock()
	if isUnused {
		s.writer.closeConnection()
	}
}

// endCall needs mu.
func (s *Session) endCall(c *Call, err error) {
	c.err = err
	s.load.removeCall(c.requestBytes)
	delete(s.calls, c.id)
	chans.Signal(c.arrived)
}

func (s *Session) readReplies(c *conn) {
	defer close(s.ended)
	for r := bufio.NewReaderSize(c, 4*sessionBuffer); ; {
		kind, id, body, err := readFrame(r)
		if err != nil {
			break
		}
		s.frames.Add(1)
		s.backlog.moved.Add(uint64(len(body)))
		if kind == frameLeave || s.deliverFrame(id, fragment{kind, body}) {
			s.retire()
		}
	}

	s.mu.Lock()
	s.hasEnded = true
	s.mu.Unlock()

	s.retire()
}

// deliverFrame reports whether the session has done its last work.
func (s *Session) deliverFrame(id uint64, f fragment) (isFinished bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch c := s.calls[id]; {
	case c == nil || f.kind < frameFragment || f.kind > frameBusy:
	case f.kind == frameBusy:
		s.endCall(c, ErrNotBegun)
	default:
		c.fragments = append(c.fragments, f)
		if f.kind == frameLast {
			s.endCall(c, io.EOF)
		}
		chans.Signal(c.arrived)
	}

	return s.isRetired && len(s.calls) == 0
}

// Call is a call in progress. One goroutine receives from it; any may call Cancel and Nudge.
type Call struct {
	session      *Session
	id           uint64
	isWrite      bool
	requestBytes int
	arrived      chan struct{}

	partial  []byte // of the next message
	received int    // bytes for which no credit was given yet

	// session.mu guards the rest.
	fragments []fragment
	first     [1]fragment // is all the room that most calls need
	err       error       // comes after the fragments
}

type fragment struct {
	kind byte
	body []byte
}

// Start sends a request, which begins with the kind of the call. It waits until the connection has taken the request,
// so a call whose context ends first leaves nothing behind. The server learns the deadline of a write. The only error
// is ErrNotBegun. The call must be closed.
func (s *Session) Start(ctx context.Context, request []byte, isWrite bool) (*Call, error) {
	c := &Call{session: s, isWrite: isWrite, requestBytes: len(request), arrived: make(chan struct{}, 1)}
	c.fragments = c.first[:0]
	s.mu.Lock()

	if s.isRetired || !s.load.tryAdd(request) {
		s.mu.Unlock()
		return nil, ErrNotBegun
	}

	s.lastID++
	c.id, s.calls[s.lastID] = s.lastID, c
	s.mu.Unlock()

	s.backlog.moved.Add(uint64(len(request)))
	if !c.sendRequest(ctx, request) {
		c.end()
		return nil, ErrNotBegun
	}

	return c, nil
}

// sendRequest reports whether the whole request was queued. It keeps its lane's turn between the parts, since the
// server puts only one request together at a time, and since interleaved requests would all arrive late.
func (c *Call) sendRequest(ctx context.Context, request []byte) bool {
	s, w, l := c.session, c.session.writer, laneOf(request[0], len(request))
	if !w.takeTurn(ctx, l) {
		return false
	}
	defer w.endTurn(l)

	// compat: v0.8.0. A node of that release takes a request in one frame, without a deadline.
	takesParts := s.takesParts.Load()

	for rest := request; ; {
		room := w.awaitRoom(ctx, l)
		if room == 0 || chans.IsClosed(s.retired) {
			if len(rest) < len(request) {
				w.queueControl(frameAbandon, c.id, nil)
			}
			return false
		}

		if takesParts && l == largeLane && len(rest) > room {
			w.queueFrame(l, frameRequestPart, c.id, nil, rest[:room]) // awaitRoom finds a failure
			rest = rest[room:]
			continue
		}

		deadline, hasDeadline := ctx.Deadline()
		if !takesParts || !hasDeadline || !c.isWrite {
			return w.queueFrame(l, frameRequest, c.id, nil, rest)
		}

		var head [binary.MaxVarintLen64]byte
		left := codec.AppendUint(head[:0], uint64(max(time.Until(deadline), 0)))
		return w.queueFrame(l, frameTimedRequest, c.id, left, rest)
	}
}

// Receive returns the next message of the reply. Errors: ErrNotBegun, ErrConnectionLost, and ctx's, after which Receive
// may be called again.
func (c *Call) Receive(ctx context.Context) (message []byte, isLast bool, err error) {
	for {
		f, ok, err := c.takeFragment()
		if err != nil {
			return nil, false, err
		}

		if !ok {
			select {
			case <-c.arrived:
				continue
			case <-ctx.Done():
				return nil, false, ctx.Err()
			}
		}

		c.received += frameHeader + len(f.body)
		if c.received >= sessionWindow/4 && f.kind != frameLast {
			c.grantCredit(c.received)
			c.received = 0
		}

		if c.partial != nil {
			f.body = append(c.partial, f.body...)
		}

		c.partial = nil
		if f.kind != frameFragment {
			return f.body, f.kind == frameLast, nil
		}

		c.partial = f.body
	}
}

func (c *Call) takeFragment() (f fragment, ok bool, err error) {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	if len(c.fragments) == 0 {
		return f, false, c.err
	}
	f, c.fragments[0], c.fragments = c.fragments[0], fragment{}, c.fragments[1:]
	return f, true, nil
}

// HasMore reports whether more of the reply has arrived than has been received.
func (c *Call) HasMore() bool {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	return len(c.fragments) > 0
}

func (c *Call) grantCredit(n int) {
	c.session.writer.queueControl(frameCredit, c.id, codec.AppendUint(nil, uint64(n)))
}

// Cancel asks the server to end the call. The reply still comes.
func (c *Call) Cancel() { c.session.writer.queueControl(frameCancel, c.id, nil) }

// Nudge signals [ServerCall.Nudges].
func (c *Call) Nudge() { c.session.writer.queueControl(frameNudge, c.id, nil) }

// Close cancels the call if it still runs, and discards the rest of the reply.
func (c *Call) Close() {
	if c.end() {
		c.session.writer.queueControl(frameAbandon, c.id, nil)
	}
}

// end takes the call out of its session, and reports whether it was still there.
func (c *Call) end() (wasRunning bool) {
	s := c.session
	s.mu.Lock()
	defer s.mu.Unlock()

	wasRunning = c.err == nil
	if wasRunning {
		s.endCall(c, ErrConnectionLost)
	}
	return wasRunning
}

// ServerStatus is what a client needs to know to choose a server.
type ServerStatus struct {
	IsReady bool // it has just served a linearizable read
	Cluster datadir.ClusterID
	Leader  string   // the name; "" if none is known
	Addrs   []string // of the members that serve clients

	TicketsSince uint64 // a log index that the server has applied; 0 if its cluster takes no tickets

	SyncTime time.Duration // of its disk
}

// AppendTo encodes the status.
func (s *ServerStatus) AppendTo(b []byte) []byte {
	b = codec.AppendString(append(codec.AppendBool(b, s.IsReady), s.Cluster[:]...), s.Leader)
	b = codec.AppendUint(b, uint64(len(s.Addrs)))
	for _, a := range s.Addrs {
		b = codec.AppendString(b, a)
	}
	b = codec.AppendUint(b, s.TicketsSince)

	// A client takes a status without this flag for that of a server from before TTLs.
	b = codec.AppendBool(b, true)

	// This field also announces frameRequestPart and frameTimedRequest.
	return codec.AppendUint(b, uint64(s.SyncTime))
}

// AskStatus gives the server wait to become ready. With 0 it answers at once, and is not ready.
func (s *Session) AskStatus(ctx context.Context, wait time.Duration) (status ServerStatus, err error) {
	began, moved := time.Now(), s.backlog.moved.Load()
	call, err := s.Start(ctx, codec.AppendUint([]byte{CallStatus}, uint64(wait)), false)
	if err != nil {
		return status, err
	}
	defer call.Close()

	reply, _, err := call.Receive(ctx)
	if err != nil {
		return status, err
	}

	s.backlog.cleared.Store(moved)
	d := codec.Decoder{B: reply}
	status.IsReady = d.Bool()
	copy(status.Cluster[:], d.Bytes(uint64(len(status.Cluster))))

	status.Leader = d.Text()
	for n := d.Count(); n > 0 && d.Err == nil; n-- {
		status.Addrs = append(status.Addrs, d.Text())
	}

	if len(d.B) > 0 {
		status.TicketsSince = d.Uint()
	}
	if d.Err == nil && len(d.B) == 0 { // it could not decode this client's reads
		return status, fmt.Errorf("%w: %s runs a release from before TTLs; upgrade that node", ErrVersion, s.Server)
	}

	d.Bool()
	if len(d.B) > 0 {
		status.SyncTime = time.Duration(d.Uint())
		s.takesParts.Store(true)
	}
	if status.IsReady { // the call has gone to the leader and its quorum, as a write does
		s.recordBase(time.Since(began), &status)
	}

	s.AdvanceTickets(status.TicketsSince)
	return status, d.Err // a later version may add fields
}
