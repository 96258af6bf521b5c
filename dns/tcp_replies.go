package dns

import (
	"encoding/binary"
	"sync"
)

const (
	maxOwedReplies = 128     // per connection; further requests stay unread until there is room
	maxUnsentBytes = 1 << 20 // queued behind a write; beyond that, the client does not read and is disconnected
)

// tcpReplies writes the replies of one connection in the order in which they are ready. Whoever finds no write in
// progress becomes the writer, until nothing is left. Only sendDeferred may be called by other goroutines than the one
// that reads the connection.
type tcpReplies struct {
	server  *Server
	conn    *tcpConn
	written chan struct{} // wakes the reader after a write

	mu          sync.Mutex // taken before that of the tcpConnSet
	owed        int        // requests that were read, and whose replies are not written yet
	unsent      []byte     // replies with their lengths
	unsentCount int
	writing     bool
	failed      bool
}

func newTCPReplies(s *Server, c *tcpConn) *tcpReplies {
	return &tcpReplies{server: s, conn: c, written: make(chan struct{}, 1)}
}

// noteRequest records that a request was read.
func (r *tcpReplies) noteRequest() {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.owed++
	if !r.writing {
		r.conn.markBusy()
	}
}

// dropRequest records that the last request gets no reply.
func (r *tcpReplies) dropRequest() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.owed--
}

// sendNow returns once reply is written, so a client that does not read is not read either.
func (r *tcpReplies) sendNow(reply []byte) {
	if r.enqueue(reply) {
		r.writeUnsent()
		return
	}
	r.awaitState(func() bool { return !r.writing })
}

// sendDeferred does not block. Its caller has registered work with the server.
func (r *tcpReplies) sendDeferred(reply []byte) {
	if r.enqueue(reply) {
		r.server.work.Go(r.writeUnsent)
	}
}

// enqueue copies reply, and reports whether the caller has become the writer.
func (r *tcpReplies) enqueue(reply []byte) (isWriter bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.unsent) > maxUnsentBytes {
		r.failLocked()
	}
	if r.failed {
		return false
	}

	r.unsent = binary.BigEndian.AppendUint16(r.unsent, uint16(len(reply)))
	r.unsent = append(r.unsent, reply...)
	r.unsentCount++

	isWriter = !r.writing
	r.writing = true
	return isWriter
}

// writeUnsent writes until nothing is left. The connection is idle during a write, and afterwards unless it owes more.
func (r *tcpReplies) writeUnsent() {
	r.mu.Lock()
	defer r.mu.Unlock()

	for r.unsentCount > 0 && !r.failed {
		out, count := r.unsent, r.unsentCount
		r.unsent, r.unsentCount = nil, 0
		r.conn.markIdle()

		r.mu.Unlock()
		_, err := r.conn.Write(out)
		r.mu.Lock()

		r.owed -= count
		if err != nil {
			r.failLocked()
		}
		r.wakeReader()
	}

	r.writing = false
	if r.owed > 0 {
		r.conn.markBusy()
	} else {
		r.conn.markIdle()
	}
}

func (r *tcpReplies) failLocked() {
	r.failed = true
	r.conn.evict()
	r.wakeReader()
}

func (r *tcpReplies) wakeReader() {
	select {
	case r.written <- struct{}{}:
	default:
	}
}

// awaitOwedBelow waits until fewer than n replies are owed. It returns false if the connection or the server has ended.
func (r *tcpReplies) awaitOwedBelow(n int) bool {
	return r.awaitState(func() bool { return r.owed < n })
}

// awaitState waits until isReached, which is called with the lock, returns true. It returns false if the connection or
// the server has ended.
func (r *tcpReplies) awaitState(isReached func() bool) bool {
	for {
		r.mu.Lock()
		failed, reached := r.failed, isReached()
		r.mu.Unlock()

		if failed || reached {
			return !failed
		}

		select {
		case <-r.written:
		case <-r.server.ctx.Done():
			return false
		}
	}
}

// yieldSlot evicts the connection, after its last reply, if a new one waits for a slot. It reports whether the
// connection has ended.
func (r *tcpReplies) yieldSlot() bool {
	if !r.conn.set.isCrowded() {
		return false
	}
	return !r.awaitOwedBelow(1) || r.conn.yieldSlot()
}
