package raftstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Quorum returns the view that the leader has last sent to this node, without waiting. The view may show a voter as
// healthy for about six heartbeat timeouts after it has stopped, and for minutes after a fault of its idle disk: see
// [Config.ProbeInterval]. So call [Store.CheckQuorum] before you stop a voter.
//
// The voters are unknown while this node has no leader; a voter then lists the Problems that it finds itself.
func (s *Store) Quorum() Quorum {
	leader, isSelf := s.node.Leader()
	switch {
	case isSelf:
		return newQuorum(s.node.peerTable.OwnQuorum())
	case leader == "":
		return Quorum{Problems: newQuorumProblems(s.peers.monitor.currentProof().Findings)}
	}
	return newQuorum(s.node.peerTable.QuorumFrom(leader, time.Now(), s.peers.bootstrapper.StatusTTL))
}

// CheckQuorum is like [Store.Quorum], but makes all voters probe their disks and each other first. So the result shows
// each fault that began before the call. A call costs each voter one synced write, and one new connection to each other
// voter. The leader waits three heartbeat timeouts for the voters' responses, and longer on slow links.
//
// Errors: ctx's error joined with ErrNoLeader, or the reason why the store stopped.
func (s *Store) CheckQuorum(ctx context.Context) (Quorum, error) {
	view, err := s.peers.askForQuorum(ctx, true)
	if err != nil {
		return Quorum{}, fmt.Errorf("raftstore: checking the quorum: %w", err)
	}
	return newQuorum(view), nil
}

// RequestPromotion asks for this node's vote as soon as the node has caught up. Without the request, a learner must
// keep up for 20 heartbeat timeouts first. Call RequestPromotion only when the node is sure to stay: with two voters,
// the cluster needs both. The request holds until the store is closed.
//
// RequestPromotion returns nil when the node votes, and an earlier node with its name no longer does. It also returns
// nil as soon as it is clear that the node gets no vote now: the node must be a learner, or the cluster needs no
// further voter.
//
// Errors: ctx's error joined with ErrNoLeader, or the reason why the store stopped.
func (s *Store) RequestPromotion(ctx context.Context) error {
	s.node.wantsVote.Store(true)
	for {
		isDecided, err := s.peers.isVoteDecided(ctx)
		if isDecided || err != nil {
			return err
		}

		s.peers.wakeup.wakeLoop() // it tells the leader how far this node has come
		if err := s.peers.pause(ctx); err != nil {
			return err
		}
	}
}

func (pm *peerManager) isVoteDecided(ctx context.Context) (bool, error) {
	self := pm.node.id
	if pm.node.cfg.Learner {
		return true, nil
	}
	if !pm.node.isClusterMember(self) {
		return false, nil
	}

	if slices.Contains(pm.node.Voters(), self) {
		return !pm.node.hasVotingNamesake(), nil
	}

	view, err := pm.askForQuorum(ctx, false)
	if err != nil {
		return false, err
	}

	// A node that the leader has promoted waits until its own log says so.
	isToVote := func(seat autopilot.Seat) bool { return seat.ID == self && seat.Standing != autopilot.Standby }
	return !slices.ContainsFunc(view.Seats, isToVote), nil
}

// CheckForget asks the leader whether [Store.Forget] would remove the named peer now, and changes nothing. The leader
// probes the other voters, as for [Store.CheckQuorum]. Call CheckForget before steps that cannot be undone. Forget
// can still fail afterwards, because a voter may fail in between.
//
// Errors: *clusterparts.FieldError for an invalid name; ErrNoMajority if too few other voters are healthy; ErrDenied;
// ctx's error joined with ErrNoLeader; or the reason why the store stopped.
func (s *Store) CheckForget(ctx context.Context, name string) error {
	if bad := datadir.CheckNodeName(name); bad != "" {
		return argumentError("CheckForget", "name", bad)
	}

	ids, err := s.findMembers(ctx, name)
	if err != nil {
		return fmt.Errorf("raftstore: looking for %s: %w", name, err)
	}

	for _, id := range ids {
		if err := s.peers.checkRemoval(ctx, id); err != nil {
			return fmt.Errorf("raftstore: checking the removal of %s: %w", name, err)
		}
	}

	return nil
}

func (pm *peerManager) checkRemoval(ctx context.Context, id datadir.NodeID) error {
	objection, err := pm.askLeader(ctx, rpc.KindCheckForget, []byte(id))
	if err == nil && len(objection) > 0 {
		return ErrNoMajority
	}

	return err
}

func (pm *peerManager) askForQuorum(ctx context.Context, probe bool) (autopilot.Quorum, error) {
	answer, err := pm.askLeader(ctx, rpc.KindQuorum, codec.AppendBool(nil, probe))
	if err != nil {
		return autopilot.Quorum{}, err
	}

	d := &codec.Decoder{B: answer}
	seats := autopilot.DecodeSeats(d)
	findings, _ := proof.DecodeFindings(d)
	if d.Err != nil {
		return autopilot.Quorum{}, fmt.Errorf("decoding the leader's answer: %w", d.Err)
	}

	return autopilot.Quorum{Seats: seats, Findings: findings}, nil
}

// askLeader repeats a question until a leader answers it.
func (pm *peerManager) askLeader(ctx context.Context, kind byte, question []byte) ([]byte, error) {
	for {
		answer, err := pm.askLeaderOnce(ctx, kind, question)
		if err == nil || errors.Is(err, ErrDenied) {
			return answer, err
		}

		if err := pm.pause(ctx); err != nil {
			return nil, err
		}
	}
}

func (pm *peerManager) askLeaderOnce(ctx context.Context, kind byte, question []byte) ([]byte, error) {
	leader, isSelf := pm.node.Leader()
	if isSelf {
		return pm.answerAsLeader(ctx, pm.node.id, kind, question)
	}
	if leader == "" {
		return nil, ErrNoLeader
	}

	ctx, cancel := context.WithTimeout(ctx, 2*pm.node.probeTimeout(pm.node.Voters())) // the leader may have changed
	defer cancel()

	return pm.node.callPeer(ctx, leader, kind, question)
}

// callPeer makes one call, and waits for its reply.
func (n *raftNode) callPeer(ctx context.Context, id datadir.NodeID, kind byte, body []byte) ([]byte, error) {
	type reply struct {
		body []byte
		err  error
	}

	replies := make(chan reply, 1)
	n.rpc.ClientFor(id).Call(kind, body, func(body []byte, err error) {
		replies <- reply{bytes.Clone(body), err}
	})

	select {
	case r := <-replies:
		return r.body, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-n.life.stopping:
		return nil, n.life.stopReason()
	}
}

// pause waits between two attempts. It fails once ctx has ended or the store has stopped.
func (pm *peerManager) pause(ctx context.Context) error {
	timer := time.NewTimer(pm.node.cfg.HeartbeatTimeout / 10)
	defer timer.Stop()

	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return wrapErrors(ErrNoLeader, ctx.Err())
	case <-pm.life.stopping:
		return pm.life.stopReason()
	}
}

// handleQuestion answers on another goroutine than the connection's, since it waits for the voters.
func (pm *peerManager) handleQuestion(c rpc.Request, reply rpc.ReplyFunc) {
	question := bytes.Clone(c.Body)
	started := pm.life.goUnlessStopping(func() {
		answer, err := pm.answerAsLeader(pm.life.ctx, c.From, c.Kind, question)
		if err != nil {
			reply(rpc.NotLeader, nil)
			return
		}
		reply(rpc.OK, answer)
	})

	if !started {
		reply(rpc.NotLeader, nil)
	}
}

// answerAsLeader answers rpc.KindCheckForget and rpc.KindQuorum.
func (pm *peerManager) answerAsLeader(
	ctx context.Context, from datadir.NodeID, kind byte, question []byte,
) ([]byte, error) {
	view, leads := pm.autopilotView()
	if !leads {
		return nil, ErrNotLeader
	}

	var leaving datadir.NodeID
	if kind == rpc.KindCheckForget {
		leaving = datadir.NodeID(question)
	}

	if leaving != "" || (&codec.Decoder{B: question}).Bool() {
		probed, err := pm.probeVoters(ctx, leaving)
		if err != nil {
			return nil, err
		}
		view = probed
	}

	switch {
	case kind == rpc.KindQuorum:
		q := autopilot.AssessQuorum(view, from)
		pm.progress.MarkStalled(&q, view)
		return proof.AppendFindings(autopilot.AppendSeats(nil, q.Seats), q.Findings), nil
	case !autopilot.Removable(view, leaving):
		if pm.node.isNewLeader() { // the caller asks again
			return nil, ErrNotLeader
		}

		return []byte("no majority would be left"), nil
	}

	return nil, nil
}

// probeVoters runs a round among the voters but one, and returns the leader's view with that proof. A voter of which
// nothing is heard counts as unreachable until it announces itself again.
func (pm *peerManager) probeVoters(ctx context.Context, except datadir.NodeID) (autopilot.View, error) {
	voters := slices.DeleteFunc(pm.node.Voters(), func(id datadir.NodeID) bool { return id == except })
	round := pm.prober.runRound(ctx, voters)
	if err := ctx.Err(); err != nil {
		return autopilot.View{}, err
	}

	for _, id := range round.silent {
		pm.node.peerTable.ExpireStatus(id, time.Now(), pm.bootstrapper.StatusTTL)
	}
	if except == "" {
		pm.monitor.publishRound(round)
	}
	pm.wakeup.wakeLoop() // it passes the result on to all peers

	view, leads := pm.autopilotView()
	if !leads || pm.life.isStopping() {
		return autopilot.View{}, ErrNotLeader
	}

	view.Proof = round.Proof
	return view, nil
}
