package raftstore

import (
	"context"

	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
)

func (s *Store) hasContenders(ctx context.Context, name string) (bool, error) {
	if _, err := s.reads.linearizableView(ctx); err != nil {
		return false, err
	}

	queue := s.lockQueues.Open(name)
	defer queue.Close()

	_, holder := queue.Holder()
	return holder.Exists(), nil
}

// awaitTurn watches only the contender's own key and the youngest older one, so that a release wakes a single waiter.
func (s *Store) awaitTurn(ctx context.Context, name string, contender lock.Contender, wait bool) (Revision, error) {
	if err := s.WaitRevision(ctx, contender.Token); err != nil {
		return 0, err
	}

	queue := s.lockQueues.Open(name)
	defer queue.Close()

	own := s.node.fsm.Hub.NewKeyWaiter(contender.Key)
	defer own.Close()

	before, beforeKey := s.node.fsm.Hub.NewKeyWaiter(contender.Key), contender.Key
	defer func() { before.Close() }()

	for {
		changed, gone := own.Changed(), before.Changed()
		v, older := queue.Predecessor(contender.Token)
		if !contender.ExistsIn(v) {
			return 0, ErrLost
		}

		if older.Key == "" {
			return v.Rev, nil
		}
		if !wait {
			return 0, ErrHeld
		}

		if older.Key != beforeKey {
			before.Close()
			before, beforeKey = s.node.fsm.Hub.NewKeyWaiter(older.Key), older.Key
			continue
		}

		select {
		case <-changed:
		case <-gone:
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-s.life.stopping:
			return 0, s.life.stopReason()
		}
	}
}

func (s *Store) awaitDeparture(ctx context.Context, contender lock.Contender) error {
	if err := s.WaitRevision(ctx, contender.Token); err != nil { // a client may have come from a node that is further
		return err
	}

	key := s.node.fsm.Hub.NewKeyWaiter(contender.Key)
	defer key.Close()

	for {
		changed := key.Changed()
		if !contender.ExistsIn(s.node.fsm.View()) {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-s.life.stopping:
			return s.life.stopReason()
		}
	}
}
