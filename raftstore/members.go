package raftstore

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// raftServers returns Raft's latest configuration. Callers must not modify it.
func (n *raftNode) raftServers() []raft.Server {
	f := n.raft.GetConfiguration() // does not block
	if f.Error() != nil {
		return nil
	}
	return f.Configuration().Servers
}

// autopilotServers is raftServers in the autopilot's terms.
func (n *raftNode) autopilotServers() (servers []autopilot.Server) {
	for _, m := range n.raftServers() {
		servers = append(servers, autopilot.Server{
			ID: datadir.NodeID(m.ID), Addr: datadir.NetworkAddress(m.Address), Voter: m.Suffrage == raft.Voter,
		})
	}
	return servers
}

// awaitStableConfiguration waits up to a heartbeat timeout until no change of members is in progress, and reports
// whether none is. Until a change is on disk, raftServers does not show it, and a decision would rest on the members
// before it.
//
// The change's own future may never complete if Raft stops. So this asks for a change at an impossible index, which
// Raft takes only after the one before is committed, and then refuses at once.
func (n *raftNode) awaitStableConfiguration() bool {
	return !errors.Is(n.raft.RemoveServer("", math.MaxUint64, n.cfg.HeartbeatTimeout).Error(), raft.ErrEnqueueTimeout)
}

// Members returns all voters and learners.
func (n *raftNode) Members() (ids []datadir.NodeID) {
	for _, m := range n.raftServers() {
		ids = append(ids, datadir.NodeID(m.ID))
	}
	return ids
}

// Voters returns the voters, sorted by ID.
func (n *raftNode) Voters() []datadir.NodeID {
	ids := datadir.VoterIDs(raft.Configuration{Servers: n.raftServers()})
	slices.Sort(ids)
	return ids
}

// OtherMembers returns all members except this node.
func (n *raftNode) OtherMembers() (out []datadir.NodeID) {
	for _, m := range n.raftServers() {
		if id := datadir.NodeID(m.ID); id != n.id {
			out = append(out, id)
		}
	}
	return out
}

// releaseDeparted drops what this node keeps for peers that have left the cluster.
func (n *raftNode) releaseDeparted(now time.Time) {
	members := n.Members()
	n.transport.ReleaseDeparted(members)
	n.rpc.ReleaseDeparted(members, now.Add(-60*n.rpcTimeout()))
}

func (n *raftNode) isClusterMember(id datadir.NodeID) bool {
	return slices.ContainsFunc(n.raftServers(), func(m raft.Server) bool { return datadir.NodeID(m.ID) == id })
}

// hasVotingNamesake reports whether another node with this node's name is a voter.
func (n *raftNode) hasVotingNamesake() bool {
	isNamesake := func(id datadir.NodeID) bool { return id != n.id && id.Name() == n.id.Name() }
	return slices.ContainsFunc(n.Voters(), isNamesake)
}

// LastEntry returns the term and index of the last entry in the log or a snapshot. It does not wait for the disk.
func (n *raftNode) LastEntry() (term, index uint64) {
	stats := n.raft.Stats()
	inLog, _ := strconv.ParseUint(stats["last_log_term"], 10, 64)
	inSnapshot, _ := strconv.ParseUint(stats["last_snapshot_term"], 10, 64)
	return max(inLog, inSnapshot), n.raft.LastIndex()
}

// Addresses returns where a node may be: first according to Discover, then according to Raft's configuration. The
// configuration comes last so that a cluster finds itself even if all its nodes have moved.
func (n *raftNode) Addresses(id datadir.NodeID) []string {
	if id == n.id {
		return []string{n.rpc.Advertise()}
	}

	var out []string
	if a := n.peerTable.HintedAddress(id.Name()); a != "" {
		out = append(out, a)
	}

	for _, m := range n.raftServers() {
		if datadir.NodeID(m.ID) == id {
			out = append(out, datadir.NetworkAddress(m.Address))
		}
	}

	return slices.Compact(out)
}

// OwnStatus returns what this node announces about itself.
func (n *raftNode) OwnStatus() autopilot.PeerStatus {
	c := autopilot.PeerStatus{
		ID: n.id, Addr: n.rpc.Advertise(), Cluster: n.dir.Identity.Get().Cluster,
		Expect: n.cfg.BootstrapExpect, Voters: n.cfg.Voters,
		Learner: n.cfg.Learner, Applied: n.fsm.View().Applied, MaxEntryVersion: n.maxEntryVersion,
		WantsVote: n.wantsVote.Load(), YieldsVote: n.yieldsVote.Load() || n.retiring.Load() > 0, Boot: n.boot,
		ShutsDown: n.isShuttingDown.Load(),
	}
	if n.dir.HasVerdict(datadir.NameTaken) {
		c.NameTaken, c.Learner = true, true
	}

	// A follower reports only its own links, or an outdated value would circle between it and its leader.
	if _, leads := n.Leader(); leads {
		c.SlowRoundTrip = n.slowRoundTripAmong(n.Voters())
	} else {
		c.SlowRoundTrip = n.rpc.SlowRoundTrip(n.Voters()...)
	}

	if n.asksForRemoval.Load() {
		c.Gone = []string{string(n.id)}
	}

	n.peerTable.CompleteOwnStatus(&c, n.autopilotServers())
	return c
}
