package transport

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// This file lets a quorum elect a leader although its nodes have different configurations. The store's DESIGN.md has
// the safety argument.

// admitCandidate gets a candidate with a newer log past Raft's check that the candidate is a voter. Raft uses the
// header's ID for nothing else: it records a vote by the header's address.
func (t *Transport) admitCandidate(candidate *raft.RPCHeader, lastTerm, lastIndex uint64) {
	voters := t.cfg.Node.Voters()
	if len(voters) == 0 || slices.Contains(voters, datadir.NodeID(candidate.ID)) {
		return
	}

	ownTerm, ownIndex := t.cfg.Node.LastEntry()
	if lastTerm > ownTerm || lastTerm == ownTerm && lastIndex > ownIndex {
		candidate.ID = []byte(voters[0])
	}
}

// holdBackDemotion waits until q has no uncommitted entry that leaves its receiver without a vote.
func (t *Transport) holdBackDemotion(to datadir.NodeID, q *raft.AppendEntriesRequest) error {
	for _, entry := range q.Entries {
		for pause := time.Millisecond; t.isPendingDemotion(to, entry, q.Term); pause *= 2 {
			if !t.cfg.Node.IsLeaderInTerm(q.Term) {
				return raft.ErrLeadershipLost
			}

			pause = min(pause, t.cfg.HeartbeatTimeout/10)
			select {
			case <-time.After(pause):
			case <-t.cfg.Stop:
				return raft.ErrTransportShutdown
			}
		}
	}

	return nil
}

func (t *Transport) isPendingDemotion(of datadir.NodeID, entry *raft.Log, term uint64) bool {
	r := t.raft.Load()
	if entry.Type != raft.LogConfiguration || r == nil || entry.Index <= r.CommitIndex() {
		return false
	}

	// A new leader may not know yet that an old entry is committed, and needs its voters to find out. An entry of its
	// own is sent before Voters shows it.
	if entry.Term < term && slices.Contains(t.cfg.Node.Voters(), of) {
		return false
	}
	return !slices.Contains(datadir.VoterIDs(raft.DecodeConfiguration(entry.Data)), of)
}
