package raftstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// A cluster switches to mvcc.ExpiryVersion only for its first TTL or add, so that it can be downgraded until then.
// compat: v0.5.0

// upgradeBlocker is a member that keeps the cluster from switching.
type upgradeBlocker struct {
	name  string // "" if there is none
	isOld bool   // otherwise the leader does not know its version
}

func (b upgradeBlocker) encode() []byte {
	return codec.AppendBool(codec.AppendString(nil, b.name), b.isOld)
}

func decodeUpgradeBlocker(response []byte) upgradeBlocker {
	d := codec.Decoder{B: response}
	return upgradeBlocker{name: d.Text(), isOld: d.Bool()}
}

// requireExpiryVersion returns once this replica has applied the switch. Errors: ErrVersion, ErrDiskFull, ctx's error
// joined with ErrNoLeader, or the reason why the store stopped.
func (r *settingsReplicator) requireExpiryVersion(ctx context.Context) error {
	var unknownSince time.Time
	for r.node.fsm.View().Version < mvcc.ExpiryVersion {
		blocker := r.requestUpgrade(ctx)
		switch {
		case blocker.isOld:
			return fmt.Errorf("%w: TTLs and adds need all nodes to be upgraded, and %s is not", ErrVersion, blocker.name)
		case blocker.name == "":
			unknownSince = time.Time{}
		case unknownSince.IsZero(): // a new leader has yet to hear from its peers
			unknownSince = time.Now()
		case time.Since(unknownSince) > 3*r.node.rpcTimeout():
			return fmt.Errorf("%w: the first TTL or add needs the version of each node; start %s, or forget it",
				ErrVersion, blocker.name)
		}

		if err := r.queue.Refusal(); err != nil {
			return err
		}
		if err := r.node.pauseForLeader(ctx); err != nil {
			return err
		}
	}
	return nil
}

// requestUpgrade asks the leader to switch. Without a response it returns no blocker.
func (r *settingsReplicator) requestUpgrade(ctx context.Context) upgradeBlocker {
	if _, isLeader := r.node.ReadyTerm(); isLeader {
		return r.beginUpgrade()
	}

	leader, _ := r.node.Leader()
	response, err := r.node.askLeader(ctx, rpc.KindUpgrade)
	if rpc.IsRefusedCall(err) || errors.Is(err, ErrDenied) { // it does not know the request
		return upgradeBlocker{name: leader.Name(), isOld: true}
	}
	if err != nil {
		return upgradeBlocker{}
	}

	return decodeUpgradeBlocker(response)
}

func (r *settingsReplicator) handleUpgrade(reply rpc.ReplyFunc) {
	if _, isLeader := r.node.ReadyTerm(); !isLeader {
		reply(rpc.NotLeader, nil)
		return
	}

	reply(rpc.OK, r.beginUpgrade().encode())
}

// beginUpgrade runs on the leader, and starts the switch unless it returns a blocker.
func (r *settingsReplicator) beginUpgrade() upgradeBlocker {
	n := r.node
	if n.fsm.View().Version >= mvcc.ExpiryVersion {
		return upgradeBlocker{}
	}
	if n.maxEntryVersion < mvcc.ExpiryVersion {
		return upgradeBlocker{name: n.cfg.Name, isOld: true}
	}

	for _, id := range n.OtherMembers() {
		if version := n.peerTable.StatusOf(id).MaxEntryVersion; version < mvcc.ExpiryVersion {
			return upgradeBlocker{name: id.Name(), isOld: version != 0}
		}
	}

	r.wantsExpiry.Store(true)
	r.recheck.wakeLoop()
	return upgradeBlocker{}
}
