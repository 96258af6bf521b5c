package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// LossRoundTrips is how many round trips a request may take on a working link, with a lost packet or a new connection.
const LossRoundTrips = 4

// slowHeartbeat is a heartbeat that may outlast the call that has sent it.
type slowHeartbeat struct {
	term         uint64
	trustedUntil time.Time // zero after a heartbeat that has failed

	done     chan struct{}
	response raft.AppendEntriesResponse
	err      error
}

// sendHeartbeat reports success for a heartbeat that is still on its way over a slow link. Raft's leader steps down
// unless a quorum responds within each heartbeat timeout, and that limit cannot be changed while Raft runs. Only
// liveness depends on it: reads and leases confirm the leader's term themselves.
func (t *Transport) sendHeartbeat(
	to datadir.NodeID, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse,
) error {
	roundTrip := t.cfg.RPC.SlowRoundTrip(to)
	if roundTrip == 0 {
		return t.sendPacedHeartbeat(to, q, r)
	}

	beat := t.joinHeartbeat(to, *q, LossRoundTrips*roundTrip)

	var reportEarly <-chan time.Time
	if time.Now().Before(beat.trustedUntil) {
		reportEarly = time.After(t.cfg.HeartbeatTimeout / 4)
	}

	select {
	case <-beat.done:
		*r = beat.response
		return beat.err
	case <-reportEarly:
		return nil
	case <-t.cfg.Stop:
		return raft.ErrTransportShutdown
	}
}

// joinHeartbeat returns the heartbeat that is on its way to a follower, or sends q.
func (t *Transport) joinHeartbeat(to datadir.NodeID, q raft.AppendEntriesRequest, trust time.Duration) *slowHeartbeat {
	var last *slowHeartbeat
	t.progress.withPeer(to, func(p *followerProgress) { last = p.heartbeat })

	isFirst := last == nil || last.term != q.Term
	if !isFirst && !chans.IsClosed(last.done) {
		return last
	}

	next := &slowHeartbeat{term: q.Term, done: make(chan struct{})}
	if isFirst || last.err == nil {
		next.trustedUntil = time.Now().Add(trust)
	}

	t.progress.withPeer(to, func(p *followerProgress) { p.heartbeat = next })
	t.cfg.Go(func() {
		defer close(next.done)
		next.err = t.sendAppend(to, &q, &next.response, true)
	})

	return next
}
