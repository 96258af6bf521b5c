package raftstore

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// A cluster switches to the newest version of log entries once the leader has heard that all members support it. This
// file is for a TTL or an add that comes before that, as it can on the data of an earlier release.

// baselineEntryVersion is supported by every release that may run beside this one.
const baselineEntryVersion = mvcc.ExpiryVersion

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

// rejectOldLeader stops this node if its leader is too old to run beside it, as in a rolling upgrade that skips
// releases. Only the first leader counts, so that an old node that returns cannot stop nodes that already serve. Such a
// node stops by itself once the log has switched.
func (r *settingsReplicator) rejectOldLeader() {
	if r.hasMetLeader {
		return
	}

	leader, isSelf := r.node.Leader()
	if !isSelf && r.isSilent(leader) {
		return
	}

	r.hasMetLeader = true
	if !isSelf && r.node.peerTable.StatusOf(leader).MaxEntryVersion < minLeaderEntryVersion {
		r.node.life.stopOnFault(fmt.Errorf("%w: the leader %s runs a release that is too old for a rolling upgrade; "+
			"stop all nodes, and then start them with the new binary", ErrVersion, leader.Name()))
	}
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
		// compat: v0.7.0. Only a leader of that release names a member whose version it does not know.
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
//
// compat: v0.7.0. A leader of that release switches only when it is asked, and its followers ask in the same way.
func (r *settingsReplicator) requestUpgrade(ctx context.Context) upgradeBlocker {
	if _, isLeader := r.node.ReadyTerm(); isLeader {
		return r.beginUpgrade()
	}

	response, err := r.node.askLeader(ctx, rpc.KindUpgrade, nil)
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
		if version := n.peerTable.StatusOf(id).MaxEntryVersion; version != 0 && version < mvcc.ExpiryVersion {
			return upgradeBlocker{name: id.Name(), isOld: true}
		}
	}

	r.recheck.wakeLoop()
	return upgradeBlocker{}
}
