package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// GracefulStop is [Node.Shutdown] for a program that cannot tell a restart from the replacement of its machine. A
// server also hands its vote to a standby, which is a running server that could vote and does not. So old servers may
// stop in any order, or all at once, if three new ones are ready. Without a standby, a server gives up its vote only
// if the number of voters is even. Call [Node.Forget] for each server that does not return: until then it may count as
// a failed voter.
//
// Errors: those of Shutdown, and those of raftstore.Store.RequestDemotion. While the handover depends on a silent
// server, that call tries until ctx's deadline; [Node.Close] ends it immediately. The node is closed in any case.
func (n *Node) GracefulStop(ctx context.Context) error { return n.wiring.shutdown(ctx, mayNotReturn) }

// stopIntent says what a stopping node knows of its future.
type stopIntent int

const (
	willReturn stopIntent = iota
	mayNotReturn
)

// stepDownWithVote is stepDown with a handover of the vote. Both run at once, since either can use up ctx. The handover
// goes on if stepDown finds no quorum: the store knows whether that may be a short outage.
func (s *server) stepDownWithVote(ctx context.Context) (errs []error, err error) {
	// Gossip and the store need a moment for their own shutdown.
	limited := ctx
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
		reserve := min(2*s.timings.Heartbeat, time.Until(deadline)/2)

		var cancel context.CancelFunc
		limited, cancel = context.WithDeadline(ctx, deadline.Add(-reserve))
		defer cancel()
	}

	handedOver := make(chan error)
	go func() { handedOver <- s.handVoteToStandby(limited) }()

	errs, err = s.stepDown(ctx)
	return append(errs, <-handedOver), err
}

func (w *worker) hasSuccessor() bool { return false }

func (s *server) hasSuccessor() bool {
	isOwnVote := func(p raftstore.Peer) bool { return p.Name == s.name && !p.Learner }
	return s.needsHandover() && slices.ContainsFunc(s.Store.Peers(), isOwnVote)
}

// needsHandover leaves five voters without a standby as they are, so that any three can start a stopped cluster.
func (s *server) needsHandover() bool {
	switch {
	case !s.hasOtherPeers() || s.cfg.Learner:
		return false
	case s.Store.Stats().Voters%2 == 0:
		// One voter less tolerates as many failures. A standby may have just got its vote, as half of a handover.
		return true
	}

	// A standby asks too, so that it gets no vote while it stops.
	return s.Store.HasStandby()
}

func (s *server) handVoteToStandby(ctx context.Context) error {
	if !s.needsHandover() {
		return nil
	}
	return s.Store.RequestDemotion(ctx)
}
