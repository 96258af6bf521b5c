package transport

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// SetHeartbeatHandler installs Raft's fast path for heartbeats, but only for those that change neither term nor role.
//
// Raft handles heartbeats on the connection's goroutine, so that a slow disk does not delay them. That can
// change the term while the main loop still acts as leader and appends an entry, now under the new leader's term. Two
// different entries then have the same index and term, and this node's state diverges for good. So a change of term or
// role is left to the new leader's first request with entries, which the main loop handles.
func (t *Transport) SetHeartbeatHandler(f func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(call raft.RPC) { t.handleHeartbeat(call, f) })
}

func (t *Transport) handleHeartbeat(call raft.RPC, f func(raft.RPC)) {
	q, _ := call.Command.(*raft.AppendEntriesRequest)
	r := t.raft.Load()
	if r == nil || q == nil {
		call.Respond(&raft.AppendEntriesResponse{}, nil)
		return
	}

	t.heartbeatMu.RLock()
	defer t.heartbeatMu.RUnlock()

	if term := r.CurrentTerm(); q.Term > term || q.Term == term && r.State() != raft.Follower {
		call.Respond(&raft.AppendEntriesResponse{RPCHeader: q.RPCHeader, Term: term}, nil)
		return
	}

	f(call)
}

var errTermRegressed = errors.New("transport: a heartbeat has set the term back")

// RequestVote first waits for heartbeats that arrived before this node became a candidate. Handling one of them could
// set the term back.
func (t *Transport) RequestVote(
	id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse,
) error {
	t.heartbeatMu.Lock()
	t.heartbeatMu.Unlock() //nolint:staticcheck // only waits for the readers
	if self := t.raft.Load(); self != nil && self.CurrentTerm() != q.Term {
		return errTermRegressed
	}

	// A vote takes three syncs. Raft grants the same request again without any.
	pool := t.conns.forRequests(id)
	for {
		began := time.Now()
		err := retryOnNewConn(pool, func() error { return pool.RequestVote(id, to, q, r) })

		hasTimedOut := err != nil && time.Since(began) >= t.cfg.RPCTimeout
		if !hasTimedOut || !t.isCandidateInTerm(q.Term) {
			return err
		}
	}
}

func (t *Transport) isCandidateInTerm(term uint64) bool {
	self := t.raft.Load()
	return self != nil && self.State() == raft.Candidate && self.CurrentTerm() == term
}
