package transport

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// This file lets a quorum elect a leader although its nodes have different configurations.
//
// Raft rejects a candidate that has no vote in the receiver's configuration, which may be outdated. Lifting that check
// for a candidate whose log is strictly newer than the receiver's is safe:
//
//   - Raft's proof does not use the check. A node still casts one vote in a term, and only for a log that is as new as
//     its own. The candidate counts votes by its own configuration, and the quorums of consecutive configurations
//     overlap.
//   - A removed node that has missed its removal needs pre-votes from a quorum of its old configuration. One of those
//     nodes has the next configuration, and so a newer log. The removed node therefore never starts an election at a
//     timeout. Its fast failover, which skips the pre-vote, needs a quorum that has no other leader either.
//
// In a connected quorum, the voter with the newest log then gets all votes, provided that it campaigns. A node does not
// campaign once its log takes away its vote, even by an uncommitted entry. So the leader sends such an entry to that
// node only after the others have committed it.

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

// outranksRival reports whether a pre-vote has crossed this node's own on a slow link, and must be denied. If both were
// granted, each node would vote for itself, and a round lasts seconds there. The rival grants this node's, unless its
// log is newer. A request that takes longer than a working link needs may never arrive, and outranks nobody.
func (t *Transport) outranksRival(q *raft.RequestPreVoteRequest) bool {
	rival := datadir.NodeID(q.ID)

	var askedAt time.Time
	t.progress.withPeer(rival, func(p *followerProgress) { askedAt = p.preVoteAt })
	if rival < t.cfg.Self || time.Since(askedAt) >= LossRoundTrips*t.cfg.RPC.SlowRoundTrip(rival) {
		return false
	}

	ownTerm, ownIndex := t.cfg.Node.LastEntry()
	return q.Term == t.raft.Load().CurrentTerm()+1 && q.LastLogTerm == ownTerm && q.LastLogIndex == ownIndex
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
