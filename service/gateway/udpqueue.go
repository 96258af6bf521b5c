package gateway

import (
	"bytes"
	"sync/atomic"
)

// The limits on the datagrams that wait while their sessions connect, in bytes.
const (
	maxWaitingInGateway = 64 << 20
	maxWaitingInSession = 4 << 20 // more than the listener's socket holds for an established session

	// maxWaitingUnderPressure replaces maxWaitingInSession once half of maxWaitingInGateway is in use. A few clients
	// that flood thus leave room for the first datagrams of thousands of others.
	maxWaitingUnderPressure = 8 << 10

	datagramOverhead = 64 // is counted for each datagram, so that empty ones are bounded too
)

// datagramQueue holds the datagrams of a session that is connecting.
type datagramQueue struct {
	total     *atomic.Int64 // the size of all queues of the gateway
	datagrams [][]byte
	size      int64
	isClosed  bool
}

// tryPush adds a copy of a datagram, unless there is no room or the queue is closed.
func (q *datagramQueue) tryPush(datagram []byte) bool {
	size := int64(len(datagram)) + datagramOverhead
	if q.isClosed || q.size+size > maxWaitingInSession {
		return false
	}

	total := q.total.Add(size)
	if total > maxWaitingInGateway || total > maxWaitingInGateway/2 && q.size+size > maxWaitingUnderPressure {
		q.total.Add(-size)
		return false
	}

	q.size += size
	q.datagrams = append(q.datagrams, bytes.Clone(datagram))
	return true
}

// closeAndTake returns the datagrams in their order, and nothing when it is called again.
func (q *datagramQueue) closeAndTake() [][]byte {
	datagrams := q.datagrams
	q.total.Add(-q.size)
	q.datagrams, q.size, q.isClosed = nil, 0, true
	return datagrams
}
