package transport

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// lastMatchedIndex returns the index up to which a follower that accepts q has the leader's log.
func lastMatchedIndex(q *raft.AppendEntriesRequest) uint64 {
	if n := len(q.Entries); n > 0 {
		return q.Entries[n-1].Index
	}
	return q.PrevLogEntry
}

// progressTracker records what each follower has, and which commit index it knows. Progress is reset in each term. It
// is safe for concurrent use.
type progressTracker struct {
	mu    sync.Mutex
	term  uint64
	peers map[datadir.NodeID]*followerProgress
}

// followerProgress is what the leader knows about one follower.
type followerProgress struct {
	ID      datadir.NodeID
	wake    chan struct{} // wakes its runCommitSender
	dropped chan struct{} // closed when the tracker drops this record

	matchIndex  uint64    // the follower has the log up to here
	knownCommit uint64    // the highest commit index that it was sent
	lastRequest time.Time // its last forwarded group or read-index request
	hasSender   bool      // runCommitSender was started for it

	// These outlast the term.
	storedCommit uint64         // a committed index that the peer has had on its disk
	rolledBack   bool           // it was found to have lost entries
	writing      int            // unanswered requests that need its disk
	preVoteAt    time.Time      // when this node asked it for a pre-vote; zero once that request has ended
	troubleAt    time.Time      // when a request last failed or was slow
	batchBytes   int64          // the size up to which a request is extended
	catchUpUntil time.Time      // until then it counts as behind and making progress
	catchUpIndex uint64         // the last entry that it has, or will have from the snapshot that it is getting
	heartbeat    *slowHeartbeat // the last one, if the link is slow
	idle         idleLink       // if it is not
}

// progressLocked returns a follower's progress in a term, or nil if the term is over. The caller holds mu.
func (a *progressTracker) progressLocked(id datadir.NodeID, term uint64) *followerProgress {
	if term < a.term {
		return nil
	}

	if term > a.term {
		a.term = term
		for _, p := range a.peers {
			p.matchIndex, p.knownCommit = 0, 0
		}
	}

	return a.peerLocked(id)
}

// peerLocked returns a peer's record, and creates it if necessary. The caller holds mu.
func (a *progressTracker) peerLocked(id datadir.NodeID) *followerProgress {
	p := a.peers[id]
	if p == nil {
		p = &followerProgress{
			ID: id, wake: make(chan struct{}, 1), dropped: make(chan struct{}), batchBytes: firstBatchBytes,
		}
		if a.peers == nil {
			a.peers = map[datadir.NodeID]*followerProgress{}
		}
		a.peers[id] = p
	}
	return p
}

// dropExcept drops the records of all other peers.
func (a *progressTracker) dropExcept(members []datadir.NodeID) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for id, p := range a.peers {
		if !slices.Contains(members, id) {
			close(p.dropped)
			delete(a.peers, id)
		}
	}
}

// withPeer calls f with a peer's record, under the lock.
func (a *progressTracker) withPeer(id datadir.NodeID, f func(*followerProgress)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f(a.peerLocked(id))
}

// recordAck notes that a follower has the log up to match and was sent a commit index. It reports whether that is the
// follower's first progress in the term.
func (a *progressTracker) recordAck(id datadir.NodeID, term, match, commit uint64) (isFirst bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.progressLocked(id, term); p != nil {
		isFirst = p.matchIndex == 0 && match > 0
		p.matchIndex = max(p.matchIndex, match)
		p.knownCommit = max(p.knownCommit, min(match, commit))
		p.storedCommit = max(p.storedCommit, p.knownCommit)
	}
	return isFirst
}

// StoredIndex returns the index up to which a follower is known to have the log of this node, which leads in term.
func (t *Transport) StoredIndex(id datadir.NodeID, term uint64) uint64 {
	return t.progress.durableIndex(id, term)
}

// recordRequest notes that a follower has callers that wait for the next commit.
func (a *progressTracker) recordRequest(id datadir.NodeID, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.peers[id]; p != nil {
		p.lastRequest = now
	}
}

// followersToNotify returns the followers among ids that have the log up to index but do not know that it is committed.
// needSender is the subset that has no sender goroutine yet. If idleAfter is not 0, followers without a request for
// that long are left out, and deferred reports whether there were any.
func (a *progressTracker) followersToNotify(
	ids []datadir.NodeID, term, index uint64, idleAfter time.Duration, now time.Time,
) (due, needSender []*followerProgress, deferred bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, id := range ids {
		p := a.progressLocked(id, term)
		switch {
		case p == nil || p.matchIndex < index || p.knownCommit >= index:
			continue
		case idleAfter > 0 && now.Sub(p.lastRequest) > idleAfter:
			deferred = true
			continue
		case !p.hasSender:
			p.hasSender = true
			needSender = append(needSender, p)
		}

		due = append(due, p)
	}

	return due, needSender, deferred
}
