package raftstore

import (
	"context"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// stopReport is what a member tells a voter that is about to close.
type stopReport struct {
	id          datadir.NodeID
	hasAnswered bool
	isStopping  bool
	isFinishing bool // a function of Lead or Register has been told to end, and may still write
}

func (s *Store) handleStopReport(reply rpc.ReplyFunc) {
	reply(rpc.OK, codec.AppendBool(codec.AppendBool(nil, s.isShuttingDown.Load()), s.life.lockCalls.isFinishing()))
}

// awaitOthersWork keeps this node's vote for as long as the last writes of other members need it. When all are stopped
// together, the quick ones would otherwise take the quorum from the slowest.
func (s *Store) awaitOthersWork(ctx context.Context) {
	s.life.pollFor(ctx, s.timeLeft(ctx), func() bool { return !s.isNeededByOthers(ctx) })
}

// isNeededByOthers asks the members. Each says that it stops before it asks, so two never count on each other to stay.
func (s *Store) isNeededByOthers(ctx context.Context) bool {
	voters, others := s.node.Voters(), s.node.OtherMembers()
	if !slices.Contains(voters, s.node.id) || s.peers.bootstrapper.LacksQuorum() {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, s.node.rpcTimeout())
	defer cancel()

	reports := make(chan stopReport, len(others))
	for _, id := range others {
		go func() { reports <- s.askForStopReport(ctx, id) }()
	}

	staying, isAnyFinishing := 0, false
	for range others {
		report := <-reports
		isAnyFinishing = isAnyFinishing || report.isFinishing
		if report.hasAnswered && !report.isStopping && slices.Contains(voters, report.id) {
			staying++
		}
		if 2*staying > len(voters) { // they are a quorum, as in a rolling restart
			return false
		}
	}
	return isAnyFinishing
}

func (s *Store) askForStopReport(ctx context.Context, id datadir.NodeID) stopReport {
	response, err := s.node.callPeer(ctx, id, rpc.KindStopReport, nil)
	if err != nil {
		return stopReport{id: id, hasAnswered: rpc.IsRefusedCall(err)} // compat: v0.8.0 does not know the call
	}

	d := codec.Decoder{B: response}
	return stopReport{id: id, hasAnswered: true, isStopping: d.Bool(), isFinishing: d.Bool()}
}
