package raftstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// CheckForget asks the leader whether [Store.Forget] would remove the named peer now, and changes nothing. Call
// CheckForget before steps that cannot be undone. Forget can still fail afterwards: a voter may fail in between, and a
// leader of an older release cannot say which voters it reaches.
//
// Errors: *clusterparts.FieldError for an invalid name; ErrNoMajority if too few other voters are reachable; ErrDenied;
// ctx's error joined with ErrNoLeader; or the reason why the store stopped.
func (s *Store) CheckForget(ctx context.Context, name string) error {
	if bad := datadir.CheckNodeName(name); bad != "" {
		return argumentError("CheckForget", "name", bad)
	}

	// After a lost directory a name can have two IDs.
	for _, server := range s.node.raftServers() {
		id := datadir.NodeID(server.ID)
		if id.Name() != name {
			continue
		}

		err := s.peers.checkRemoval(ctx, id)
		if err != nil {
			return fmt.Errorf("raftstore: checking the removal of %s: %w", name, err)
		}
	}

	return nil
}

// checkRemoval asks until a leader answers.
func (pm *peerManager) checkRemoval(ctx context.Context, id datadir.NodeID) error {
	tick := time.NewTicker(pm.node.cfg.HeartbeatTimeout / 10)
	defer tick.Stop()

	answer := make(chan error, 1)
	asked := false
	for {
		select {
		case <-tick.C:
			if !asked {
				asked = true
				pm.askIfRemovable(id, answer)
			}
		case err := <-answer:
			if err == nil || errors.Is(err, ErrNoMajority) || errors.Is(err, ErrDenied) {
				return err
			}
			asked = false
		case <-ctx.Done():
			return wrapErrors(ErrNoLeader, ctx.Err())
		case <-pm.life.stopping:
			return pm.life.stopReason()
		}
	}
}

// askIfRemovable sends exactly one answer, for which the channel must have room.
func (pm *peerManager) askIfRemovable(id datadir.NodeID, answer chan<- error) {
	leadership := pm.node.leadership.Load()
	if leadership.self {
		answer <- pm.checkRemovalAsLeader(id)
		return
	}
	if leadership.leader == "" {
		answer <- ErrNoLeader
		return
	}

	pm.node.rpc.ClientFor(leadership.leader).Call(rpc.KindCheckForget, []byte(id), func(body []byte, err error) {
		switch {
		case rpc.IsRefusedCall(err): // an older leader does not know the call, and leaves the decision to Forget
			answer <- nil
		case err == nil && len(body) > 0:
			answer <- ErrNoMajority
		default:
			answer <- err
		}
	})
}

func (pm *peerManager) checkRemovalAsLeader(id datadir.NodeID) error {
	view, ok := pm.autopilotView()
	if !ok {
		return ErrNotLeader
	}
	if !autopilot.Removable(view, id) {
		return ErrNoMajority
	}
	return nil
}

// handleCheckForget puts an objection into the body, because older nodes answer an unknown call with rpc.Refused.
func (pm *peerManager) handleCheckForget(body []byte, reply rpc.ReplyFunc) {
	err := pm.checkRemovalAsLeader(datadir.NodeID(body))
	switch {
	case errors.Is(err, ErrNoMajority):
		reply(rpc.OK, []byte("no majority would be left"))
	case err != nil:
		reply(rpc.NotLeader, nil)
	default:
		reply(rpc.OK, nil)
	}
}
