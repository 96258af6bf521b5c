package raftstore

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// RequestDemotion hands this node's vote to a standby. Without a standby, the node gives up its vote if three voters
// remain, or if it is one of two. So three voters stay three, and a whole cluster can stop and start again with one
// node missing. The node remains a member and goes on serving. The request holds until the store is closed; after the
// next Open, the node gets a vote as any learner does. Most programs call [Store.GracefulStop] instead.
//
// RequestDemotion returns nil when the node has no vote, or nobody can take the vote. It tries until ctx's deadline,
// or for 120 heartbeat timeouts without one, in two cases:
//
//   - The quorum depends on a standby (see [Store.HasStandby]), even if that standby or the leader is silent.
//   - There are more than three voters, and some stay, but too few of them are up to be a quorum.
//
// After an error the node may remain a voter, and the error says what to do.
//
// Errors: ErrNoLeader if there is a vote to hand over, but no quorum; ErrNoMajority if no standby has taken the vote
// in time, which is 60 heartbeat timeouts if the quorum does not depend on it, or if the quorum needs the vote; ctx's
// error joined with ErrNoLeader; or the reason why the store stopped.
func (s *Store) RequestDemotion(ctx context.Context) error {
	// compat: v0.5.0. A leader of that release promotes no standby, and an older one does not demote either.
	s.peers.observeMembers()
	s.node.yieldsVote.Store(true)
	return s.peers.awaitHandover(ctx)
}

// HasStandby reports whether this node is a standby, or knows of one that [Store.RequestDemotion] would count on. Such
// a standby has not said that it stops, and was heard within 30 heartbeat timeouts before now, or before the present
// outage or stop of a voter began. Unlike [Store.Quorum], HasStandby needs no leader. It does not wait.
func (s *Store) HasStandby() bool {
	s.peers.observeMembers()

	view := s.peers.localView()
	stop := s.peers.attendance.DescribeStop(view, view.Now)
	return len(stop.Standbys) > 0 || stop.Voters > 0 && !stop.Votes && !view.Self.Learner
}

// observeMembers keeps what a later stop needs to know of the time before it.
func (pm *peerManager) observeMembers() {
	n := pm.node
	leader, isSelf := n.Leader()

	// A follower goes by the leader's last response, since it notices an outage only some time after that.
	seats, at := n.peerTable.OwnQuorum().Seats, time.Now()
	if !isSelf {
		status := n.peerTable.StatusOf(leader)
		seats, at = status.Seats, status.ReceivedAt
	}
	if time.Since(at) > pm.bootstrapper.StatusTTL {
		return
	}

	voters := n.Voters()
	isStoppingVoter := func(c autopilot.PeerStatus) bool { return c.YieldsVote && slices.Contains(voters, c.ID) }
	isStopping := n.yieldsVote.Load() || n.retiring.Load() > 0 ||
		slices.ContainsFunc(pm.bootstrapper.RecentPeers(), isStoppingVoter)
	pm.attendance.Observe(n.id, n.autopilotServers(), seats, at, isStopping)
}

// awaitHandover gathers the facts for autopilot.Timing.DecideStop until that ends the wait.
func (pm *peerManager) awaitHandover(ctx context.Context) error {
	n := pm.node
	began := time.Now()
	voters, changedAt := n.Voters(), began

	// Any member may lead once this node has stopped. The responses tell which of the members stay.
	isAnnounced, announcedAt := pm.bootstrapper.AnnounceToMembers(), began

	for {
		pm.wakeup.wakeLoop() // it tells the leader
		if time.Since(announcedAt) >= n.cfg.HeartbeatTimeout {
			pm.bootstrapper.AnnounceToMembers()
			announcedAt = time.Now()
		}

		if now := n.Voters(); !slices.Equal(now, voters) {
			voters, changedAt = now, time.Now()
		}

		stop := pm.describeStop(ctx, began, changedAt)
		var err error
		switch pm.attendance.DecideStop(stop) {
		case autopilot.MayStop:
			pm.finishHandover(ctx, stop, isAnnounced)
			return nil
		case autopilot.KeepWaiting:
			err = pm.pause(ctx)
		case autopilot.NoQuorum:
			err = ErrNoLeader
		case autopilot.NoSuccessor:
			err = fmt.Errorf("%w: no standby has taken over", ErrNoMajority)
		case autopilot.VoteNeeded:
			err = fmt.Errorf("%w: too few other voters are up", ErrNoMajority)
		}

		if err != nil {
			return fmt.Errorf("raftstore: giving up the vote: %w%s", err, adviseAfterStop(stop))
		}
	}
}

func (pm *peerManager) finishHandover(ctx context.Context, stop autopilot.Stop, isAnnounced func() bool) {
	// A distant voter that has not heard of this stop would take this node for a standby, and wait for it.
	if !stop.Votes {
		pm.life.pollFor(ctx, pm.attendance.OutageAfter, isAnnounced)
	}

	if stop.EndsQuorum() && len(stop.DeadStandbys) > 0 {
		pm.node.log.Warn("keeping the vote, because the standbys have long been silent", "standbys", stop.DeadStandbys,
			"advice", "if they are to take over, start this node again on its directory")
	}
}

func (pm *peerManager) describeStop(ctx context.Context, began, changedAt time.Time) autopilot.Stop {
	agrees, isLeaderOld := pm.askWhetherToStop(ctx)

	stop := pm.attendance.DescribeStop(pm.localView(), began)
	_, stop.HasDeadline = ctx.Deadline()
	stop.IsLearner, stop.IsClosed = pm.node.cfg.Learner, pm.life.isStopping()

	// An older leader cannot be asked, and promotes no standby. So only a vote that is to spare is worth a wait.
	stop.LeaderAgrees = agrees || isLeaderOld && stop.MayKeepRole()

	stop.LacksQuorum = pm.bootstrapper.LacksQuorum()
	stop.Unchanged, stop.Leaderless = time.Since(changedAt), pm.bootstrapper.LeaderlessFor()
	return stop
}

func (pm *peerManager) askWhetherToStop(ctx context.Context) (agrees, isLeaderOld bool) {
	n := pm.node
	leader, isSelf := n.Leader()
	if leader == "" || isSelf || n.cfg.Learner {
		return pm.mayStop(n.id), false
	}

	ctx, cancel := context.WithTimeout(ctx, n.rpcTimeout())
	defer cancel()

	response, err := n.callPeer(ctx, leader, rpc.KindMayStop, nil)
	if rpc.IsRefusedCall(err) { // compat: v0.5.0
		return false, true
	}
	return err == nil && (&codec.Decoder{B: response}).Bool(), false
}

// adviseAfterStop continues the error of a handover that has failed.
func adviseAfterStop(stop autopilot.Stop) string {
	const advice = "; this node still votes, so keep its directory, and start it again if the others have no quorum"
	switch {
	case !stop.Votes:
		return ""
	case len(stop.Standbys) > 0:
		return advice + "; check the network and the disks of the standbys " + strings.Join(stop.Standbys, ", ")
	}
	return advice
}

// handedOver is autopilot.Planner.HandedOver, as of a leader's last decision.
type handedOver struct {
	term  uint64
	nodes []datadir.NodeID
}

// mayStop reports whether this node leads, and needs nothing more of a node that yields its vote.
func (pm *peerManager) mayStop(id datadir.NodeID) bool {
	term, leads := pm.node.ReadyTerm()
	last := pm.handedOver.Load()
	return leads && last != nil && last.term == term && slices.Contains(last.nodes, id)
}

func (pm *peerManager) hearsStandby(voters []datadir.NodeID) bool {
	return slices.ContainsFunc(pm.bootstrapper.RecentPeers(), func(c autopilot.PeerStatus) bool {
		return !c.Learner && !c.YieldsVote && pm.node.isClusterMember(c.ID) && !slices.Contains(voters, c.ID)
	})
}
