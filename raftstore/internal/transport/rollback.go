package transport

import (
	"errors"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

var errRolledBack = errors.New("transport: the follower has lost entries that it had stored")

// durableIndex returns the index that a peer's log must reach for as long as the peer is in term. Entries that it
// acknowledged in this term count, because a leader never takes its own back. Of earlier terms only committed ones
// count.
func (a *progressTracker) durableIndex(id datadir.NodeID, term uint64) (index uint64) {
	a.withPeer(id, func(p *followerProgress) {
		index = p.storedCommit
		if term == a.term {
			index = max(index, p.matchIndex)
		}
	})
	return index
}

// recordLeaderCommit notes a commit index that a leader has sent. That leader has the entry on its disk, so its
// successor can tell if it returns with less.
func (a *progressTracker) recordLeaderCommit(id datadir.NodeID, commit uint64) {
	a.withPeer(id, func(p *followerProgress) { p.storedCommit = max(p.storedCommit, commit) })
}

// refuseRolledBack tells a follower to stop. The error keeps Raft from filling the gap, which would hide it.
func (t *Transport) refuseRolledBack(id datadir.NodeID, durable, last uint64) error {
	var reported bool
	t.progress.withPeer(id, func(p *followerProgress) { reported, p.rolledBack = p.rolledBack, true })
	if !reported {
		t.cfg.Node.ReportRollback(id, durable, last)
	}

	_ = t.callPeer(id, rpc.KindRolledBack, codec.AppendUint64(nil, durable)) // Raft's next attempt repeats the call
	return errRolledBack
}
