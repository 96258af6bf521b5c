package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
)

// WaitReady blocks until the node can serve linearizable reads and writes: its cluster has a leader, and it has caught
// up.
//
// Errors: the reason why the store stopped, or ctx's error joined with ErrNoLeader. An error with ErrNoLeader also
// matches ErrCertificate, ErrCluster, ErrVersion or ErrDenied if a recent connection to a peer was refused for that
// reason.
func (s *Store) WaitReady(ctx context.Context) error {
	_, err := s.reads.linearizableView(ctx)
	if !errors.Is(err, ErrNoLeader) {
		return err
	}

	if w := s.peers.bootstrapper.WaitingFor(); w != "" {
		err = fmt.Errorf("%w; waiting %s", err, w)
	} else if failures := s.node.rpc.DescribeFailures(); failures != "" { // a leader is known, but may refuse this node
		err = fmt.Errorf("%w; %s", err, failures)
	}

	if advice := s.peers.bootstrapper.DescribeWayBack(); advice != "" {
		err = fmt.Errorf("%w; %s", err, advice)
	}

	if refusal := s.node.rpc.RecentRefusal(); refusal != nil {
		err = fmt.Errorf("%w%.0w", err, refusal) // only for errors.Is: the text names it already
	}

	return err
}

// CheckReady is for a readiness probe, by which a rolling update decides that it may stop the next node. CheckReady
// waits like [Store.WaitReady], so give ctx a deadline. Then it returns nil if the node votes, or is not needed as a
// voter. A node that is new, has lost its directory or was demoted can serve some time before that. A voter stays ready
// while others are down, as long as there is a majority.
//
// Errors: those of WaitReady and [Store.CheckQuorum], or an error that tells an operator why the node has no vote.
func (s *Store) CheckReady(ctx context.Context) error {
	if err := s.WaitReady(ctx); err != nil {
		return err
	}

	self := s.node.OwnStatus()
	votes := slices.Contains(s.node.Voters(), self.ID)
	switch {
	case self.NameTaken:
		return errors.New("raftstore: not ready: this node has run beside another with its name; " +
			"stop it, " + emptyDirectory + ", and give it another name if the other still runs")
	case s.node.hasVotingNamesake():
		return errors.New("raftstore: not ready: this node has yet to replace the earlier voter with its name")
	case votes || self.Learner:
		return nil
	}

	view, err := s.peers.askForQuorum(ctx, false)
	if err != nil {
		return fmt.Errorf("raftstore: asking whether this node is to vote: %w", err)
	}

	// Two learners get their votes as a pair. The leader lists both as standbys until it hears that one has caught up.
	q := newQuorum(view)
	isStandby := slices.Contains(view.Seats, autopilot.Seat{ID: self.ID, Standing: autopilot.Standby})
	if !isStandby || len(q.Standby) > 1 && len(q.Voters) < self.Voters {
		if self.Degraded {
			return errors.New("raftstore: not ready: this node has no vote yet, and its discovery is degraded; " +
				"with gossip, check that UDP reaches the other nodes")
		}
		return errors.New("raftstore: not ready: this node has yet to get its vote")
	}

	// Whoever counts the ready nodes would take a standby for the missing voter, and stop another voter.
	if q.FailureTolerance() == 0 && q.HealthyVoters() < len(q.Voters) {
		return fmt.Errorf("raftstore: not ready: this node has no vote, and no further voter may fail. %s", q.Advice())
	}

	return nil
}
