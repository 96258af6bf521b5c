package forward

import "time"

const (
	shortBacklog   = 16                     // queries ahead of one whose latency still counts as that without a queue
	minQueueDelay  = 100 * time.Millisecond // beyond one and a half times that latency, which shows a queue
	maxQueueDelay  = time.Second            // beyond that latency, for which a query is still sent
	backlogTimeout = time.Second            // without a reply, after which an upstream may be dead instead of busy

	retryReserve    = 100 // further tries that an upstream can get without a reply to any
	retriesPerReply = 0.2
)

// backlog estimates the queue at an upstream. It consists of the queries that were sent after the newest one that has a
// reply, so slow names and lost packets are no part of it. The Forwarder's lock guards it.
type backlog struct {
	sent, passed uint64 // the numbers of the last query, and of the newest one that has a reply
	lastShort    uint64 // the number of the last query that had a short backlog
	repliedAt    time.Duration

	baseLatency time.Duration // of a query with a short backlog
	limit       uint64        // the backlog that takes maxQueueDelay; 0: the replies show no queue

	retriesSpent float64 // of retryReserve
}

// noteQuery gives x its place in the queue.
func (b *backlog) noteQuery(x *exchange) {
	x.ahead = b.sent - b.passed
	b.sent++
	x.number = b.sent
	if x.ahead < shortBacklog {
		b.lastShort = x.number
	}
}

// noteReply derives the limit from how long the upstream took for the queries ahead of x.
func (b *backlog) noteReply(x *exchange, now time.Duration) {
	b.repliedAt = now

	earned := retriesPerReply
	if x.isCharged {
		earned = 1
	}
	b.retriesSpent = max(0, b.retriesSpent-earned)

	if x.number <= b.passed {
		return
	}

	// A reply that overtakes a query with a short backlog has waited in no long queue either.
	took := now - x.sent
	wasShort := x.ahead < shortBacklog || b.passed < b.lastShort && b.lastShort < x.number
	if wasShort || took < b.baseLatency {
		b.baseLatency = took
	}

	b.passed, b.limit = x.number, 0
	if took > b.baseLatency+b.baseLatency/2+minQueueDelay {
		b.limit = max(1, uint64(float64(x.ahead)*float64(b.baseLatency+maxQueueDelay)/float64(took)))
	}
}

// noteAbandonedReply records a reply that nobody waits for any more. It has left the queue all the same.
func (b *backlog) noteAbandonedReply(now time.Duration) {
	b.repliedAt, b.passed = now, min(b.passed+1, b.sent)
}

// isFull reports whether another query would wait for longer than maxQueueDelay.
func (b *backlog) isFull(now time.Duration) bool {
	return b.limit > 0 && b.sent-b.passed >= b.limit && now < b.repliedAt+backlogTimeout
}

// isQueued reports whether x waits behind earlier queries, which its upstream is working off.
func (x *exchange) isQueued(now time.Duration) bool {
	b := &x.to.backlog
	return x.number > b.passed && now < b.repliedAt+x.to.hedgeDelay()
}

// admitRetry decides on a further try of fl at u. It must not add to an overload, so it is free only if the earlier
// tries have failed or met silence. Otherwise it is charged to u's budget, and a reply to it pays that back.
func (fl *flight) admitRetry(u *upstream, now time.Duration) (isAdmitted, isCharged bool) {
	if fl.turn.upstream == u && fl.triesTo(u) == 0 { // each upstream gets its turn
		return true, false
	}

	for _, x := range fl.tries {
		if x.done || x.to.isSilent(now) {
			continue
		}
		if x.isQueued(now) {
			return false, false
		}
		isCharged = true
	}

	// Each try gets less of the reserve, so that names that never get a reply leave some for a lost packet.
	b, reserve := &u.backlog, retryReserve/float64(len(fl.tries))
	if b.isFull(now) || isCharged && b.retriesSpent+1 > reserve {
		return false, false
	}

	if isCharged {
		b.retriesSpent++
	}
	return true, isCharged
}
