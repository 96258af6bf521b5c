package raftstore

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// handoverLimit is for how many heartbeat timeouts a stop waits for something that may never happen.
const handoverLimit = 60

// RequestDemotion hands this node's vote to a standby. Without a standby, the node gives up its vote if three voters
// remain, or if it is one of two. So three voters stay three, and a whole cluster can stop and start again with one
// node missing. The node remains a member and goes on serving. The request holds until the store is closed; after the
// next Open, the node gets a vote as any learner does. Most programs call [Store.GracefulStop] instead.
//
// RequestDemotion returns nil when the node has no vote, or nobody can take the vote. It waits while the other voters
// that are up would be no quorum. If the quorum depends on a standby that has fallen silent, that standby counts for 30
// more heartbeat timeouts. A leader of v0.5.0 promotes no standby, and an older one does not demote either.
// After an error the node may remain a voter.
//
// Errors: ErrNoLeader if there is a vote to hand over, but no quorum; ErrNoMajority if a standby has not taken the
// vote within 60 heartbeat timeouts; ctx's error joined with ErrNoLeader; or the reason why the store stopped.
func (s *Store) RequestDemotion(ctx context.Context) error {
	s.node.yieldsVote.Store(true)
	return s.awaitHandover(ctx)
}

func (s *Store) awaitHandover(ctx context.Context) error {
	s.peers.bootstrapper.AnnounceToMembers() // any of them may lead once this node has stopped

	voters, changedAt := s.node.Voters(), time.Now()
	for {
		s.peers.wakeup.wakeLoop() // it tells the leader

		if now := s.node.Voters(); !slices.Equal(now, voters) {
			voters, changedAt = now, time.Now()
		}

		isDone, err := s.peers.checkHandover(ctx, time.Since(changedAt))
		if isDone {
			return nil
		}

		if err == nil {
			err = s.peers.pause(ctx)
		}
		if err != nil {
			return fmt.Errorf("raftstore: giving up the vote: %w", err)
		}
	}
}

// checkHandover leaves the decision to the leader, also for a learner: the leader may be promoting it right now.
func (pm *peerManager) checkHandover(ctx context.Context, waited time.Duration) (isDone bool, err error) {
	n := pm.node
	voters := n.Voters()
	votes := slices.Contains(voters, n.id)
	mayKeepRole := !votes || len(voters) <= autopilot.MinVoters
	isStuck := waited > handoverLimit*n.cfg.HeartbeatTimeout
	leader, isSelf := n.Leader()

	switch {
	case n.cfg.Learner || len(voters) == 0:
		return true, nil
	case n.life.isStopping():
		return mayKeepRole, n.life.stopReason()
	case isSelf && pm.mayStop(n.id):
		return true, nil
	case leader == "" && len(voters) == autopilot.MinVoters && len(n.Members()) == len(voters):
		return true, nil
	case pm.bootstrapper.LacksQuorum() && mayKeepRole && !(votes && pm.hearsStandby(voters)):
		return true, nil
	case pm.bootstrapper.IsInOutage() && (pm.bootstrapper.LacksQuorum() || isStuck):
		return !votes, ErrNoLeader
	case mayKeepRole && isStuck:
		return !votes, fmt.Errorf("%w: no standby has taken over", ErrNoMajority)
	case leader == "" || isSelf:
		return false, nil
	}

	ctx, cancel := context.WithTimeout(ctx, n.rpcTimeout())
	defer cancel()

	response, err := n.callPeer(ctx, leader, rpc.KindMayStop, nil)
	if rpc.IsRefusedCall(err) { // compat: v0.5.0
		return mayKeepRole, nil
	}
	return err == nil && (&codec.Decoder{B: response}).Bool(), nil
}

func (pm *peerManager) hearsStandby(voters []datadir.NodeID) bool {
	return slices.ContainsFunc(pm.bootstrapper.RecentPeers(), func(c autopilot.PeerStatus) bool {
		return !c.Learner && !c.YieldsVote && pm.node.isClusterMember(c.ID) && !slices.Contains(voters, c.ID)
	})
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
