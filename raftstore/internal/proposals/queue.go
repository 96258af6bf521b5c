// Package proposals batches a node's operations into groups and tracks their outcomes, so that none is applied twice.
package proposals

import (
	"bytes"
	"cmp"
	"errors"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// ErrUnknownOutcome means that an operation was sent, and may or may not be applied.
var ErrUnknownOutcome = errors.New("raftstore: outcome unknown")

// Call is one operation of a caller on this node.
type Call struct {
	op    []byte
	done  chan struct{}
	out   mvcc.Outcome // valid once done is closed
	err   error
	ended atomic.Bool

	// Guarded by Queue.mu.
	inFlight  bool // part of a group that was sent
	abandoned bool // the caller no longer waits
	awaited   bool // EndWait will be called
	resuming  bool // counted in Queue.resuming
}

// NewCall returns a call for an encoded operation.
func NewCall(op []byte) *Call { return &Call{op: op, done: make(chan struct{})} }

// Done is closed when the outcome is known, or known to stay unknown.
func (c *Call) Done() <-chan struct{} { return c.done }

// Outcome returns the result. Call it only after Done is closed.
func (c *Call) Outcome() (mvcc.Outcome, error) { return c.out, c.err }

// setOutcome keeps the first outcome. A call that RefuseAwaited has failed may get a second one from the log.
func (c *Call) setOutcome(out mvcc.Outcome, err error) {
	if c.ended.Swap(true) {
		return
	}
	c.out, c.err = out, err
	close(c.done)
}

// sentGroup is a group of calls that was sent and has no outcome yet.
type sentGroup struct {
	seq   uint64
	calls []*Call
	sent  time.Time

	hasSequel  bool // it was full, and the next group has the calls that it left behind
	isGathered bool // see StopGatheringBehind
}

// matchesOps reports whether the group consists of exactly these operations.
func (b *sentGroup) matchesOps(ops [][]byte) bool {
	return slices.EqualFunc(b.calls, ops, func(c *Call, op []byte) bool {
		n := len(c.op) - len(op) // size of the length prefix
		return n == max((bits.Len(uint(len(op)))+6)/7, 1) && bytes.Equal(c.op[n:], op)
	})
}

const (
	// maxInFlight limits the bursts in flight; further calls accumulate for the next burst. The leader can write
	// one burst while another travels to the followers. More bursts would only be smaller and cost more CPU per put. A
	// follower has an extra round trip, so it may send one more burst while fewer than extraGroupMaxCalls calls are in
	// flight. Package admission limits their bytes.
	maxInFlight        = 2
	extraGroupMaxCalls = 64

	// MaxGroupBytes is the size at which a group is full.
	MaxGroupBytes = 256 << 10
)

// Queue batches calls into groups and tracks their outcomes. It is safe for concurrent use.
//
// Each group has the next sequence number of a session, and the state machine applies a session's groups only in
// ascending order. So the local state machine decides every outcome. If it applies a group, the calls complete. If it
// applies a later group first, the earlier one can never be applied, and its calls are sent again in a new group. If a
// group may be lost (a new leader, a broken connection), an empty group is sent after it as a probe, which forces the
// decision. An operation is thus sent again only once its first attempt is known to be lost, and no node has to cache
// results.
type Queue struct {
	ready chan struct{}

	mu                 sync.Mutex
	session            uint64 // 0 if none is open
	nonce              uint64 // identifies the pending request for a session; 0 if there is none
	sessionRequestedAt time.Time
	seq                uint64
	waiting            []*Call
	waitingBytes       int  // about the size of their operations; it decides only when a group is sent
	resuming           int  // number of callers that were woken and have not run yet
	isUrgent           bool // a call of the store's own may be waiting, such as the expiry of leases
	inFlight           []*sentGroup
	abandoned          int  // number of abandoned calls in waiting
	needsProbe         bool // send an empty group next
	probedAt           time.Time
	closed             error
	refusal            error // see RefuseAwaited
	retried            uint64
	unknown            uint64
}

// NewQueue returns an empty queue without a session.
func NewQueue() *Queue { return &Queue{ready: make(chan struct{}, 1)} }

// Ready is signaled when NextBurst may have a group.
func (q *Queue) Ready() <-chan struct{} { return q.ready }

// Wake signals Ready.
func (q *Queue) Wake() { chans.Signal(q.ready) }

// Session returns the current session and the nonce of a pending request for one. Either may be 0.
func (q *Queue) Session() (id, nonce uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.session, q.nonce
}

// Stats returns the numbers of calls that are queued, that were sent again, and whose outcome stayed unknown.
func (q *Queue) Stats() (queued int, retried, unknown uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting), q.retried, q.unknown
}

// Add queues a call.
func (q *Queue) Add(c *Call) error {
	q.mu.Lock()
	err := q.closed
	if err == nil && c.awaited {
		err = q.refusal
	}
	if err != nil {
		q.mu.Unlock()
		return err
	}

	q.waiting = append(q.waiting, c)
	q.waitingBytes += len(c.op)
	q.isUrgent = q.isUrgent || !c.awaited

	// Otherwise earlier calls are waiting, and whatever holds them back signals Ready when it ends.
	isDue := len(q.waiting) == 1 || !c.awaited || q.hasFullGroup() && q.burstsInFlight() < maxInFlight
	q.mu.Unlock()

	if isDue {
		q.Wake()
	}

	return nil
}

// Abandon notes that the caller no longer waits, and reports whether the call may still be applied.
func (q *Queue) Abandon(c *Call) (inFlight bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if c.abandoned { // by RefuseAwaited
		return c.inFlight
	}

	c.abandoned = true
	if c.inFlight {
		q.unknown++
		return true
	}

	// Without a leader nothing drains the queue, so abandoned calls must not accumulate in it.
	c.op = nil
	q.abandoned++
	if q.abandoned > 64 && q.abandoned > len(q.waiting)/2 {
		q.waiting, q.abandoned = slices.DeleteFunc(q.waiting, func(c *Call) bool { return c.abandoned }), 0
	}

	return false
}

// Group is an encoded group.
type Group struct {
	Seq   uint64
	Bytes []byte

	entry []byte // if not nil, Bytes behind room for the header of a log entry
}

// NextBurst returns the groups to send now. A burst has all waiting calls, so that they share one sync of the log.
// remoteLeader means that another node leads.
func (q *Queue) NextBurst(now time.Time, remoteLeader bool) (burst []Group) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for {
		seq, entry, ok := q.nextGroup(now, remoteLeader)
		if !ok {
			return burst
		}

		burst = append(burst, Group{seq, entry[entryHeaderBytes:], entry})
		if !q.isBurstOpen() {
			return burst
		}
	}
}

// isBurstOpen reports whether the last group has left calls behind. The caller holds mu.
func (q *Queue) isBurstOpen() bool {
	return len(q.inFlight) > 0 && q.inFlight[len(q.inFlight)-1].hasSequel
}

// nextGroup returns the next group to send, if there is one, encoded behind room for the header of a log entry. The
// caller holds mu.
func (q *Queue) nextGroup(now time.Time, remoteLeader bool) (seq uint64, group []byte, ok bool) {
	if q.session == 0 {
		if q.nonce != 0 && !q.needsProbe {
			return 0, nil, false
		}

		// A repeated request keeps its nonce, or a slow cluster would always apply an outdated one. The sessions that
		// the repetitions open stay unused.
		q.nonce = cmp.Or(q.nonce, rand.Uint64()|1)
		q.sessionRequestedAt, q.needsProbe = now, false
		return 0, mvcc.AppendGroup(newEntry(0), 0, q.nonce, 0), true
	}

	if q.needsProbe && len(q.inFlight) > 0 {
		q.needsProbe, q.probedAt = false, now
		q.seq++
		return q.seq, mvcc.AppendGroup(newEntry(0), q.session, q.seq, 0), true
	}

	q.needsProbe = false
	if !q.hasWindowSpace(remoteLeader) {
		return 0, nil, false
	}

	b := &sentGroup{sent: now, calls: make([]*Call, 0, min(len(q.waiting), 1024))}
	size, n := 0, 0
	for _, c := range q.waiting {
		if !c.abandoned && len(b.calls) > 0 && size+len(c.op) > MaxGroupBytes {
			break
		}
		n++
		if !c.abandoned {
			size += len(c.op)
			b.calls = append(b.calls, c)
			c.inFlight = true
		}
	}

	q.abandoned = max(q.abandoned-(n-len(b.calls)), 0)
	clear(q.waiting[:n])

	q.waiting = q.waiting[n:]
	q.isUrgent = q.isUrgent && len(q.waiting) > 0
	q.waitingBytes -= size
	if len(q.waiting) == 0 {
		q.waiting, q.waitingBytes = nil, 0
	}
	if len(b.calls) == 0 {
		return 0, nil, false
	}

	q.seq++
	b.seq, b.hasSequel = q.seq, len(q.waiting) > 0
	q.inFlight = append(q.inFlight, b)

	group = mvcc.AppendGroup(newEntry(size), q.session, b.seq, len(b.calls))
	for _, c := range b.calls {
		group = append(group, c.op...)
	}

	return b.seq, group, true
}

// hasWindowSpace reports whether another group may be sent. The caller holds mu.
func (q *Queue) hasWindowSpace(remoteLeader bool) bool {
	bursts := q.burstsInFlight()
	if !remoteLeader || bursts != maxInFlight {
		return bursts < maxInFlight
	}
	return q.isBurstOpen() || q.callsInFlight() < extraGroupMaxCalls
}

// burstsInFlight counts the bursts that hold back the next one, by their last groups. The caller holds mu.
func (q *Queue) burstsInFlight() (bursts int) {
	for _, b := range q.inFlight {
		if !b.hasSequel && !b.isGathered {
			bursts++
		}
	}
	return bursts
}

// callsInFlight counts the calls of all groups in flight. The caller holds mu.
func (q *Queue) callsInFlight() (calls int) {
	for _, b := range q.inFlight {
		calls += len(b.calls)
	}
	return calls
}
