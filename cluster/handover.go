package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// GracefulStop is [Node.Shutdown] for a program that cannot tell a restart from the replacement of its machine. A
// server also hands its vote to a standby, which is a running server that could vote and does not. So old servers may
// stop in any order, or all at once, if three new ones are ready. Without a standby, only one of two voters gives up
// its vote. Call [Node.Forget] for each server that does not return: until then it may count as a failed voter.
//
// Errors: those of Shutdown, and those of raftstore.Store.RequestDemotion, which gets up to 2 × Config.Failover. The
// node is closed in any case.
func (n *Node) GracefulStop(ctx context.Context) error { return n.wiring.shutdown(ctx, mayNotReturn) }

// stopIntent says what a stopping node knows of its future.
type stopIntent int

const (
	willReturn stopIntent = iota
	mayNotReturn
)

// stepDownWithVote is stepDown with a handover of the vote. Both run at once, since either can use up ctx.
func (s *server) stepDownWithVote(ctx context.Context) (errs []error, err error) {
	limited, cancel := context.WithTimeout(ctx, 2*s.timings.Failover)
	defer cancel()

	handedOver := make(chan error)
	go func() { handedOver <- s.handVoteToStandby(limited) }()

	errs, err = s.stepDown(ctx)
	if err != nil { // there is no quorum
		cancel()
	}

	return append(errs, <-handedOver), err
}

// handVoteToStandby leaves five voters without a standby as they are, so that any three can start a stopped cluster. A
// standby calls it too, so that it gets no vote while it stops.
func (s *server) handVoteToStandby(ctx context.Context) error {
	isLearner := func(p raftstore.Peer) bool { return p.Learner }
	switch {
	case !s.hasOtherPeers() || s.cfg.Learner:
		return nil
	case s.Store.Stats().Voters == 2: // the other would have no quorum
		return s.Store.RequestDemotion(ctx)
	case !slices.ContainsFunc(s.Store.Peers(), isLearner):
		return nil
	}

	quorum, err := s.Store.CheckQuorum(ctx)
	if err != nil {
		return fmt.Errorf("cluster: looking for a standby for %s: %w", s.name, err)
	}
	if len(quorum.Standby) == 0 && len(quorum.Joining) == 0 {
		return nil
	}

	return s.Store.RequestDemotion(ctx)
}
