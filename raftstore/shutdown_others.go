package raftstore

import (
	"context"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// maxSaversSilence is for how many RPC timeouts a member that was finishing may stall, as one does that is busy saving.
// By then its locks have run out, unless they have a TTL above the default.
const maxSaversSilence = 10

// stopReport is what a member tells a voter that is about to close.
type stopReport struct {
	id          datadir.NodeID
	isSilent    bool // it has neither answered nor closed its connection
	hasAnswered bool
	isStopping  bool
	isFinishing bool // a function of Lead or Register has been told to end, and may still write
}

func (s *Store) handleStopReport(reply rpc.ReplyFunc) {
	report := codec.AppendBool(nil, s.node.isShuttingDown.Load())
	reply(rpc.OK, codec.AppendBool(report, s.life.lockCalls.isFinishing()))
}

// awaitOthersWork keeps this node's vote for as long as the last writes of other members need it. When all are stopped
// together, the quick ones would otherwise take the quorum from the slowest.
func (s *Store) awaitOthersWork(ctx context.Context) {
	finishing := map[datadir.NodeID]time.Time{} // when each member has last said that it is
	s.life.pollFor(ctx, s.timeLeft(ctx), func() bool { return !s.isNeededByOthers(ctx, finishing) })
}

// isNeededByOthers asks the members. Each says that it stops before it asks, so two never count on each other to stay.
func (s *Store) isNeededByOthers(ctx context.Context, finishing map[datadir.NodeID]time.Time) bool {
	voters, others := s.node.Voters(), s.node.OtherMembers()
	if !slices.Contains(voters, s.node.id) || len(finishing) == 0 && s.peers.bootstrapper.LacksQuorum() {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, s.node.rpcTimeout())
	defer cancel()

	reports := make(chan stopReport, len(others))
	for _, id := range others {
		go func() { reports <- s.askForStopReport(ctx, id) }()
	}

	staying := 0
	for range others {
		report := <-reports
		switch {
		case report.isFinishing:
			finishing[report.id] = time.Now()
		case !report.isSilent || time.Since(finishing[report.id]) > maxSaversSilence*s.node.rpcTimeout():
			delete(finishing, report.id)
		}

		if report.hasAnswered && !report.isStopping && slices.Contains(voters, report.id) {
			staying++
		}
		if 2*staying > len(voters) { // they are a quorum, as in a rolling restart
			return false
		}
	}
	return len(finishing) > 0
}

func (s *Store) askForStopReport(ctx context.Context, id datadir.NodeID) stopReport {
	response, err := s.node.callPeer(ctx, id, rpc.KindStopReport, nil)
	if err != nil {
		isOlder := rpc.IsRefusedCall(err) // compat: v0.8.0 does not know the call
		return stopReport{id: id, isSilent: ctx.Err() != nil, hasAnswered: isOlder}
	}

	d := codec.Decoder{B: response}
	return stopReport{id: id, hasAnswered: true, isStopping: d.Bool(), isFinishing: d.Bool()}
}
