package rpc

import (
	"encoding/binary"
	"runtime"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// A session is the connection of a client that is not a node. It carries many calls at once, in the frames of frame.go.
// A call has one request, and one or more messages in reply. These are split into fragments, and a call may have only
// sessionWindow bytes unread, so that neither a large reply nor a slow reader holds up the other calls.
const (
	frameRequest = 1 // from the client: the kind of the call, and its arguments
	frameCancel  = 2 // from the client: end the call; its last message still comes
	frameCredit  = 3 // from the client: uvarint, the bytes of the call that it has read
	frameNudge   = 4 // from the client: see ServerCall.Nudges
	frameAbandon = 5 // from the client: end the call, and send no more of it

	frameFragment = 16 // from the server: the beginning or the middle of a message
	frameMessage  = 17 // from the server: the end of a message
	frameLast     = 18 // from the server: the end of the call's last message
	frameBusy     = 19 // from the server: the call was not begun
	frameLeave    = 20 // from the server: it is about to stop

	maxFragment   = 32 << 10
	sessionWindow = 256 << 10
	sessionBuffer = 16 << 10 // for reading

	// MaxRequest bounds the arguments of a call, in bytes.
	MaxRequest = maxFrame - 1
)

// The kinds of calls that this package knows. The others are in package raftstore.
const (
	// CallStatus returns a ServerStatus. Its argument is a uvarint: the nanoseconds for which the server tries to
	// become ready.
	CallStatus = 0
	// CallLeases renews leases.
	CallLeases = 11
)

// sessionLoad limits the calls that run. Both sides count, so that a client does not send what would be refused.
type sessionLoad struct {
	calls, requestBytes int
	isGuest             bool // only the server knows
}

// tryAdd leaves room for the calls by which a client keeps its leases, and finds out that it should leave.
func (l *sessionLoad) tryAdd(request []byte) bool {
	maxCalls, maxBytes := 1<<16, 32<<20
	if l.isGuest {
		maxCalls, maxBytes = guestCalls, guestRequestBytes
	}
	if request[0] == CallStatus || request[0] == CallLeases {
		maxCalls, maxBytes = 2*maxCalls, 2*maxBytes
	}
	if l.calls >= maxCalls || l.requestBytes >= maxBytes {
		return false
	}

	l.calls, l.requestBytes = l.calls+1, l.requestBytes+len(request)
	return true
}

func (l *sessionLoad) removeCall(requestBytes int) {
	l.calls, l.requestBytes = l.calls-1, l.requestBytes-requestBytes
}

// batchWriter gathers the frames of many goroutines into few writes. While idle it has no goroutine and no buffer.
type batchWriter struct {
	conn  *conn
	spawn func(func()) bool

	mu         sync.Mutex
	hasRoom    sync.Cond
	pending    *[]byte
	isFlushing bool
	isClosed   bool
}

var batchBuffers = sync.Pool{New: func() any { return new([]byte) }}

func newBatchWriter(c *conn, spawn func(func()) bool) *batchWriter {
	w := &batchWriter{conn: c, spawn: spawn}
	w.hasRoom.L = &w.mu
	return w
}

// awaitRoom blocks while the peer is too far behind in reading.
func (w *batchWriter) awaitRoom() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.pending != nil && len(*w.pending) > sessionWindow && !w.isClosed {
		w.hasRoom.Wait()
	}
}

// queueFrame never blocks. It returns false if the connection has ended.
func (w *batchWriter) queueFrame(kind byte, call uint64, body []byte) bool {
	w.mu.Lock()
	if w.isClosed {
		w.mu.Unlock()
		return false
	}

	if w.pending == nil {
		w.pending = batchBuffers.Get().(*[]byte)
	}

	b := binary.LittleEndian.AppendUint32(*w.pending, uint32(len(body)))
	*w.pending = append(codec.AppendUint64(append(b, kind), call), body...)
	mustStart := !w.isFlushing
	w.isFlushing = true
	w.mu.Unlock()

	if mustStart && !w.spawn(w.flushPending) {
		w.closeConnection()
	}

	return true
}

func (w *batchWriter) flushPending() {
	for {
		runtime.Gosched() // the goroutines that are ready add their frames first
		w.mu.Lock()
		batch := w.pending
		w.pending, w.isFlushing = nil, batch != nil
		w.hasRoom.Broadcast()
		w.mu.Unlock()

		if batch == nil {
			return
		}

		if _, err := w.conn.Write(*batch); err != nil {
			w.closeConnection()
		}

		*batch = (*batch)[:0]
		if cap(*batch) <= 2*sessionWindow {
			batchBuffers.Put(batch)
		}
	}
}

func (w *batchWriter) closeConnection() {
	w.mu.Lock()
	w.isClosed, w.pending = true, nil
	w.hasRoom.Broadcast()
	w.mu.Unlock()
	w.conn.closeAbruptly()
}
