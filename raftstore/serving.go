package raftstore

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// WaitReady blocks until the node can serve linearizable reads and writes: its cluster has a leader, and it has caught
// up.
//
// Errors: the reason why the store stopped, or ctx's error joined with ErrNoLeader. An error with ErrNoLeader also
// matches ErrCertificate, ErrCluster or ErrVersion if a recent connection to a peer was refused for that reason.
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

	if refusal := s.node.rpc.RecentRefusal(); refusal != nil {
		err = fmt.Errorf("%w%.0w", err, refusal) // only for errors.Is: the text names it already
	}

	return err
}

// Shutdown sends the node's clients to other nodes, transfers leadership if this node leads and there is another voter,
// and then closes the store. If ctx ends first, Shutdown closes the store immediately. The node remains a member and is
// expected to return.
func (s *Store) Shutdown(ctx context.Context) error {
	patience := s.node.rpcTimeout()
	if deadline, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(deadline)/2) // a silent client must leave time for the transfer
	}

	dismissal, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	s.node.rpc.DismissClients(dismissal)
	if _, isSelf := s.node.Leader(); isSelf && len(s.node.Voters()) > 1 {
		_ = s.TransferLeadership(ctx, "") // on failure an election finds the next leader
	}

	return s.Close()
}
