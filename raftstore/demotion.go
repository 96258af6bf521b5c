package raftstore

import (
	"cmp"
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
// RequestDemotion returns nil when it knows that nothing is left to do:
//
//   - The node has no vote.
//   - Its vote cannot be dropped, no member could take it, and the leader knows of the stop.
//   - All members that could go on have said that they stop too, with this call or with [Store.Shutdown].
//   - It is one of three voters, the other two respond and stay, and the standbys are silent.
//
// Otherwise RequestDemotion tries until ctx's deadline, or for 120 heartbeat timeouts without one, since a silent
// member may only be cut off. It logs once for whom it waits. [Store.Close] ends the wait. After an error the node may
// remain a voter, and the error says what to do.
//
// Errors: ErrNoMajority if the time is up, joined with ErrNoLeader if there is no leader, and with ErrNoLeader and
// ctx's error if ctx has ended; or the reason why the store stopped.
func (s *Store) RequestDemotion(ctx context.Context) error {
	s.node.yieldsVote.Store(true)
	return s.peers.awaitHandover(ctx)
}

// HasStandby reports whether this node is a standby, or knows of one that [Store.RequestDemotion] would count on: a
// member that has no vote, may get one, and has not said that it stops, however long it has been silent. Unlike
// [Store.Quorum], HasStandby needs no leader. It does not wait.
func (s *Store) HasStandby() bool {
	members := s.describeMembers()
	return len(members.Standbys) > 0 || members.Voters > 0 && !members.Votes && !s.node.OwnStatus().Learner
}

// HasStoppedQuorum reports whether this node has no quorum because voters have said that they stop, themselves or
// through a discovery source. No write can then succeed until some of them start again, so a program that stops too can
// skip its last writes. Voters that are only silent do not count, since they may be cut off. It does not wait, and
// turns true within a few heartbeat timeouts after the quorum has ended.
func (s *Store) HasStoppedQuorum() bool {
	members := s.describeMembers()
	members.LacksQuorum = s.peers.bootstrapper.LacksQuorum() || s.peers.bootstrapper.FailsToDialQuorum()
	return members.HasStoppedQuorum()
}

// describeMembers sorts the members by what is known of them, and takes each recent status for a response.
func (s *Store) describeMembers() autopilot.Stop {
	return autopilot.DescribeStop(s.peers.localView(), time.Time{})
}

// observeMembers keeps what the leader says of the members, since an outage is too late to ask.
func (pm *peerManager) observeMembers() {
	n := pm.node
	if leader, isSelf := n.Leader(); leader != "" && !isSelf {
		n.peerTable.AdoptSeats(leader, time.Now(), pm.timing)
	}
}

// awaitHandover gathers the facts for autopilot.DecideStop until that ends the wait, or the time is up.
func (pm *peerManager) awaitHandover(ctx context.Context) error {
	began := time.Now()

	// Any member may lead once this node has stopped. The responses tell which of the members stay.
	listUntold, toldAt := pm.bootstrapper.Tell(pm.node.Members()), began

	for isLogged := false; ; {
		pm.wakeup.wakeLoop() // it tells the leader
		if time.Since(toldAt) >= pm.node.cfg.HeartbeatTimeout {
			pm.bootstrapper.Tell(pm.node.Members())
			toldAt = time.Now()
		}

		stop := pm.describeStop(ctx, began)
		if autopilot.DecideStop(stop) {
			// A member that has not heard of this stop would wait for this node. One of three voters leaves that to
			// Shutdown's shorter wait, so that a dead member does not slow down each restart.
			if !stop.KeepsVote() {
				pm.awaitTold(ctx, pm.timing.OutageAfter, listUntold)
			}
			return nil
		}

		if !isLogged && time.Since(began) >= pm.timing.OutageAfter {
			isLogged = true
			pm.node.log.Warn("the stop waits until the vote is handed over, or until its deadline",
				"for", describeAwaited(stop))
		}

		if err := pm.pauseOrGiveUp(ctx, stop, began); err != nil {
			return fmt.Errorf("raftstore: giving up the vote: %w%s", err, adviseAfterStop(stop))
		}
	}
}

// awaitTold waits until an announcement has reached the members that may be up.
func (pm *peerManager) awaitTold(ctx context.Context, limit time.Duration, listUntold func() []datadir.NodeID) {
	pm.life.pollFor(ctx, limit, func() bool { return autopilot.AreKnownDown(pm.localView(), listUntold()) })
}

func (pm *peerManager) describeStop(ctx context.Context, began time.Time) autopilot.Stop {
	n := pm.node
	agrees := pm.askWhetherToStop(ctx)

	pm.observeMembers()
	stop := autopilot.DescribeStop(pm.localView(), began)
	leader, isSelf := n.Leader()

	// A leader that has just been cut off still agrees with itself. If the silent voters are a quorum, they may elect a
	// successor that has not heard of this stop.
	isUnheard := isSelf && 2*len(stop.Silent) > stop.Voters
	stop.IsLearner, stop.LeaderAgrees = n.cfg.Learner, agrees && !isUnheard

	isClosed := pm.life.isStopping()
	stop.HasLeader, stop.LacksQuorum = leader != "" && !isClosed, isClosed || pm.bootstrapper.LacksQuorum()
	return stop
}

func (pm *peerManager) askWhetherToStop(ctx context.Context) (agrees bool) {
	n := pm.node
	leader, isSelf := n.Leader()
	if leader == "" || isSelf || n.cfg.Learner && !slices.Contains(n.Voters(), n.id) {
		return pm.mayStop(n.id)
	}

	ctx, cancel := context.WithTimeout(ctx, n.rpcTimeout())
	defer cancel()

	response, err := n.callPeer(ctx, leader, rpc.KindMayStop, nil)
	return err == nil && (&codec.Decoder{B: response}).Bool()
}

// pauseOrGiveUp waits between two attempts. It fails if the time is up, or the store has stopped.
func (pm *peerManager) pauseOrGiveUp(ctx context.Context, stop autopilot.Stop, began time.Time) error {
	err := pm.pause(ctx)

	// Without a deadline, there is time for an outage and then for a slow handover.
	_, hasDeadline := ctx.Deadline()
	isOutOfTime := !hasDeadline && time.Since(began) >= 2*pm.timing.HandoverLimit
	if pm.life.isStopping() || err == nil && !isOutOfTime {
		return err
	}

	if err == nil && !stop.HasLeader {
		err = ErrNoLeader
	}

	unfinished := fmt.Errorf("%w: it has waited for %s", ErrNoMajority, describeAwaited(stop))
	if err == nil {
		return unfinished
	}
	return wrapErrors(unfinished, err)
}

// describeAwaited names those who keep a stop waiting.
func describeAwaited(stop autopilot.Stop) string {
	var awaited []string
	if len(stop.Silent) > 0 {
		awaited = append(awaited, "the voters "+strings.Join(stop.Silent, ", "))
	}
	if len(stop.Standbys) > 0 && stop.Votes {
		awaited = append(awaited, "the standbys "+strings.Join(stop.Standbys, ", "))
	}
	return cmp.Or(strings.Join(awaited, " and "), "the leader")
}

// adviseAfterStop continues the error of a handover that has failed.
func adviseAfterStop(stop autopilot.Stop) string {
	const advice = "; this node still votes, so keep its directory, and start it again if the others have no quorum"
	switch {
	case !stop.Votes:
		return ""
	case len(stop.Standbys) > 0:
		return advice + "; check the network and the disks of the standbys"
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
