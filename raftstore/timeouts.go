package raftstore

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
	"github.com/clusterparts/clusterparts/raftstore/internal/transport"
)

// maxElectionBackoff is how often the election timeout may double.
const maxElectionBackoff = 4

// writesPerElection is how many writes an election may need one after the other: a term and a vote in two parts, on the
// candidate and then on a voter.
const writesPerElection = 6

// electionTuner raises Raft's timeouts on slow links and disks, and after failed elections. On a LAN with fast disks,
// the first two elections after a failure have the configured timeout. Only Store.watchLeadership uses it.
type electionTuner struct {
	node *raftNode

	term      uint64
	since     time.Time     // when the term was first seen, or the timeouts were last free to fall
	resetAt   time.Time     // when the timeouts were last free to fall
	elections int           // in a row that have given no leader yet
	slack     time.Duration // the most that the links have needed since they were last free to fall
}

func (e *electionTuner) adjustTimeouts(l leadership, now time.Time) {
	n := e.node
	base := n.cfg.HeartbeatTimeout
	current := n.raft.ReloadableConfig()

	// A candidate that was told to campaign and has lost learns of the leader, and yet waits for its timer.
	hasLeader := l.leader != "" && n.raft.State() != raft.Candidate

	// Raft restarts a candidate's timer whenever its timeout falls, and round trips vary all the time. So without a
	// leader, the timeouts fall only once that timer must have run out. If the term has stayed so long, the pre-votes
	// fail for want of a quorum, and a longer timeout would only delay the recovery.
	switch {
	case hasLeader, l.term == e.term && now.Sub(e.since) > 2*current.ElectionTimeout+4*n.rpcTimeout():
		e.elections, e.slack, e.since, e.resetAt = 0, 0, now, now
	case l.term != e.term && !e.since.IsZero():
		e.elections++
	}
	if l.term != e.term {
		e.term, e.since = l.term, now
	}

	e.slack = max(e.slack, n.linkSlack(n.Voters()...))
	backoff := min(max(e.elections-1, 0), maxElectionBackoff)
	election := max(base<<backoff, writesPerElection*n.logs.VoteWriteTime(e.resetAt)) + e.slack

	heartbeat := election
	if l.self {
		heartbeat = base // it sets the pace of the heartbeats
	} else if hasLeader {
		heartbeat = min(election, base+n.linkSlack(l.leader))
	}

	if heartbeat != current.HeartbeatTimeout || election != current.ElectionTimeout {
		n.reloadRaft(func(c *raft.ReloadableConfig) {
			if !l.self && now.Before(n.succeedsUntil) {
				election = max(election, c.ElectionTimeout)
			}
			c.HeartbeatTimeout, c.ElectionTimeout = heartbeat, election
		})
	}
}

// PrepareSuccession gives the next election time for slow disks, on which each vote takes three syncs. A successor has
// no rival, so a long timeout costs nothing. It cannot back off instead: the old leader may win a second election.
func (n *raftNode) PrepareSuccession() {
	timeout := 4*n.cfg.HeartbeatTimeout + n.linkSlack(n.Voters()...)
	n.reloadRaft(func(c *raft.ReloadableConfig) {
		n.succeedsUntil = time.Now().Add(timeout)
		c.ElectionTimeout = max(c.ElectionTimeout, timeout)
	})
}

// linkSlack is what a request to any of some nodes may take beyond its timeout. It is 0 on a LAN.
func (n *raftNode) linkSlack(to ...datadir.NodeID) time.Duration {
	return transport.LossRoundTrips * n.rpc.SlowRoundTrip(to...)
}

// probeTimeout is the time for the probes among some nodes. A probe of a link opens a connection, and makes a request.
func (n *raftNode) probeTimeout(nodes []datadir.NodeID) time.Duration {
	return min(n.rpcTimeout()+2*transport.LossRoundTrips*n.slowRoundTripAmong(nodes), proof.MaxPatience)
}

// slowRoundTripAmong includes the links between the other nodes, as far as those have lately announced them.
func (n *raftNode) slowRoundTripAmong(nodes []datadir.NodeID) time.Duration {
	longest := n.rpc.SlowRoundTrip(nodes...)
	for _, id := range nodes {
		if status := n.peerTable.StatusOf(id); time.Since(status.ReceivedAt) < 2*n.rpcTimeout() {
			longest = max(longest, status.SlowRoundTrip)
		}
	}
	return longest
}

func (n *raftNode) reloadRaft(change func(*raft.ReloadableConfig)) {
	n.reloadMu.Lock()
	defer n.reloadMu.Unlock()

	cfg := n.raft.ReloadableConfig()
	change(&cfg)
	if err := n.raft.ReloadConfig(cfg); err != nil {
		n.log.Warn("could not change Raft's settings", "error", err)
	}
}
