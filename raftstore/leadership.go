package raftstore

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// leadership is a node's view of the Raft leader.
type leadership struct {
	leader datadir.NodeID // "" if none is known
	term   uint64
	self   bool // this node is the leader
}

// queryLeadership asks Raft for the leader. Role and term are separate reads. The term only grows, so if it is the same
// before and after, the role belongs to it.
func (n *raftNode) queryLeadership() leadership {
	for {
		term := n.raft.CurrentTerm()
		self := n.raft.State() == raft.Leader && !n.transport.HasResigned(term)
		_, id := n.raft.LeaderWithID()
		if n.raft.CurrentTerm() != term {
			continue
		}
		if self {
			return leadership{n.id, term, true}
		}

		if datadir.NodeID(id) == n.id {
			id = "" // it has just stepped down, or resigned
		}

		return leadership{datadir.NodeID(id), term, false}
	}
}

// IsLeaderInTerm asks Raft whether this node leads in that term right now.
func (n *raftNode) IsLeaderInTerm(term uint64) bool {
	l := n.queryLeadership()
	return l.self && l.term == term
}

// Leader returns the cached leader, or "" if none is known.
func (n *raftNode) Leader() (id datadir.NodeID, isSelf bool) {
	l := n.leadership.Load()
	return l.leader, l.self
}

// LateLeader returns the leader if two of its heartbeats in a row are missing, and otherwise "".
func (n *raftNode) LateLeader() datadir.NodeID {
	leader, isSelf := n.Leader()
	if isSelf || time.Since(n.raft.LastContact()) <= n.cfg.HeartbeatTimeout/2+2*n.rpc.SlowRoundTrip(leader) {
		return ""
	}
	return leader
}

// appliedLeaderTerm returns the latest term whose leader's first entry is applied.
func (n *raftNode) appliedLeaderTerm() uint64 { return n.fsm.View().LeaderTerm }

// ReadyTerm returns the term, and whether this node leads and has applied its first entry in it.
func (n *raftNode) ReadyTerm() (term uint64, ok bool) {
	l := n.leadership.Load()
	return l.term, l.self && n.appliedLeaderTerm() == l.term
}

// isNewLeader reports whether some voters may have yet to report to this leader, or to finish storing their votes.
func (n *raftNode) isNewLeader() bool {
	electedAt, _ := n.electedAt.Load().(time.Time)
	return len(n.Voters()) > 1 && time.Since(electedAt) < 5*n.probeTimeout(n.Voters())
}

// Campaign starts an election immediately.
func (n *raftNode) Campaign() { n.life.goUnlessStopping(n.transport.Campaign) }

// watchLeadership keeps the cached leadership current and informs the store's parts of each change. It also runs the
// periodic timeouts. It uses an observer because Raft's leader channel keeps only its last value.
func (s *Store) watchLeadership() {
	n := s.node
	observed := make(chan raft.Observation, 8)
	o := raft.NewObserver(observed, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.RaftState, raft.LeaderObservation, raft.PeerObservation:
			return true
		}
		return false
	})

	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)

	period := n.cfg.HeartbeatTimeout / 4
	tick := time.NewTimer(n.life.cadence.UntilTick(period))
	defer tick.Stop()
	defer n.leadership.Store(&leadership{}) // a stopped node has no leader

	var proposedTerm uint64 // the term whose first entry was proposed
	var termBegun <-chan struct{}
	var slowDiskWarnedAt, releasedAt time.Time
	tuner := electionTuner{node: n}
	for {
		now := n.queryLeadership()
		tuner.adjustTimeouts(now, time.Now())
		if now.self && *n.leadership.Load() != now {
			n.electedAt.Store(time.Now())
		}
		if was := n.leadership.Swap(&now); *was != now {
			s.writes.queue.Probe()
			s.reads.rounds.retryNow()
			s.peers.wakeup.wakeLoop()
			if was.self && n.transport.HasResigned(was.term) && n.IsDiskHanging() {
				n.log.Warn("gave up leadership, because a write to the log hangs", "term", was.term)
			}

			if now.leader != was.leader {
				n.log.Info("leader changed", "leader", string(now.leader), "term", now.term)
				n.notices.Send(Notice{Kind: NoticeLeader, Peer: now.leader.Name()})
			}
		}

		if now.self && proposedTerm != now.term && n.appliedLeaderTerm() != now.term {
			proposedTerm = now.term
			termBegun = s.settings.beginTerm()
		}

		select {
		case <-observed:
		case <-termBegun: // until now, reads have failed
			termBegun = nil
			s.reads.rounds.retryNow()
		case t := <-tick.C:
			tick.Reset(n.life.cadence.UntilTick(period))
			s.writes.queue.ProbeIfOverdue(t, 2*n.cfg.HeartbeatTimeout)
			s.writes.measureBase(s.reads.rounds)
			s.writes.lag.checkReplica(period)
			n.rpc.PruneClients(t.Add(-rpc.CallRoundTrips * n.slowRoundTripAmong(n.Voters())))
			s.leases.stall.checkProgress(t)
			if n.LateLeader() != "" {
				s.peers.wakeup.wakeLoop() // its machine may be back soon, with an empty disk
			}
			if t.Sub(releasedAt) >= 10*n.cfg.HeartbeatTimeout {
				releasedAt = t
				n.releaseDeparted(t)
			}

			took := n.logs.CurrentWriteDuration(t)
			if took > n.cfg.HeartbeatTimeout && t.Sub(slowDiskWarnedAt) >= time.Minute {
				slowDiskWarnedAt = t
				n.log.Warn("the disk is slow: a write to the log has not finished", "took", took)
				n.notices.Send(Notice{Kind: NoticeSlowDisk, Took: took})
			}

			if now.self && termBegun == nil && n.appliedLeaderTerm() != now.term {
				proposedTerm = 0 // propose it again: it may have gone to another leader
			}
		case <-s.life.stopping:
			return
		}
	}
}
