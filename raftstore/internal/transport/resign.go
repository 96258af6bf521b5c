package transport

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

var errResigned = errors.New("transport: this node has resigned")

// abstention is for how many RPC timeouts a node is no candidate after Resign.
const abstention = 5

// Resign makes this leader silent for the rest of term, and keeps it out of the election that follows. It may have the
// longest log, and would often win.
func (t *Transport) Resign(term uint64) {
	t.resignedAt.Store(new(time.Now()))
	t.resignedTerm.Store(term)
}

// transfer is a leadership transfer that the successor has accepted.
type transfer struct {
	term uint64
	at   time.Time
}

// TimeoutNow asks the successor to start an election.
func (t *Transport) TimeoutNow(
	id raft.ServerID, to raft.ServerAddress, q *raft.TimeoutNowRequest, r *raft.TimeoutNowResponse,
) error {
	term, _ := t.cfg.Node.LastEntry()
	err := t.conns.forRequests(id).TimeoutNow(id, to, q, r)
	if err == nil {
		t.lastTransfer.Store(transfer{term, time.Now()})
	}
	return err
}

// AwaitsSuccessor reports whether this node has transferred the leadership of a term so recently that a successor with
// a slow disk may still be campaigning.
func (t *Transport) AwaitsSuccessor(term uint64) bool {
	last, _ := t.lastTransfer.Load().(transfer)
	return last.term == term && time.Since(last.at) < 3*t.cfg.RPCTimeout
}

// RequestPreVote fails for a while after Resign, and after a transfer until the successor's first entry has arrived.
func (t *Transport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse,
) error {
	if at := t.resignedAt.Load(); at != nil && time.Since(*at) < abstention*t.cfg.RPCTimeout {
		return errResigned
	}
	if t.AwaitsSuccessor(q.LastLogTerm) {
		return errResigned
	}

	peer := datadir.NodeID(id)
	t.progress.withPeer(peer, func(p *followerProgress) { p.preVoteAt = time.Now() })
	defer t.progress.withPeer(peer, func(p *followerProgress) { p.preVoteAt = time.Time{} })

	pool := t.conns.forRequests(id)
	return retryOnNewConn(pool, func() error { return pool.RequestPreVote(id, to, q, r) })
}

// HasResigned reports whether this node has given up leading in term. Raft does not learn of it while the disk hangs.
func (t *Transport) HasResigned(term uint64) bool { return term != 0 && t.resignedTerm.Load() == term }

// resignIfDiskHangs reports whether this leader must stay silent for the rest of term, so that the others elect a new
// one. Raft sends heartbeats whatever the disk does, and a leadership transfer needs its main loop, which waits for the
// disk.
func (t *Transport) resignIfDiskHangs(term uint64) bool {
	now, limit := time.Now(), 2*t.cfg.RPCTimeout
	if t.cfg.Log.CurrentWriteDuration(now) > limit && t.cfg.Node.IsLeaderInTerm(term) &&
		t.hasHealthyMajority(now.Add(-limit)) {
		t.resignedTerm.Store(term)
	}
	return t.HasResigned(term)
}

// hasHealthyMajority reports whether the other voters that have answered promptly since a time are a majority. If they
// are not, as when all share one slow volume, resigning would replace a slow leader by none.
func (t *Transport) hasHealthyMajority(since time.Time) bool {
	voters, healthy := t.cfg.Node.Voters(), 0
	for _, id := range voters {
		t.progress.withPeer(id, func(p *followerProgress) {
			if id != t.cfg.Self && p.writing == 0 && p.troubleAt.Before(since) {
				healthy++
			}
		})
	}
	return healthy > len(voters)/2
}

// trackRequest calls send, and records for hasHealthyMajority how the follower did.
func (t *Transport) trackRequest(id datadir.NodeID, needsDisk bool, send func() error) error {
	// The record may be dropped meanwhile, and a new one must not count the end of this request.
	var peer *followerProgress
	t.progress.withPeer(id, func(p *followerProgress) {
		peer = p
		if needsDisk {
			p.writing++
		}
	})

	start := time.Now()
	err := send()

	t.progress.mu.Lock()
	defer t.progress.mu.Unlock()
	if needsDisk {
		peer.writing--
	}
	if err != nil || time.Since(start) > t.cfg.RPCTimeout {
		peer.troubleAt = time.Now()
	}

	return err
}
