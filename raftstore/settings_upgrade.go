package raftstore

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// A cluster switches to the newest version of log entries once the leader has heard that all members support it. This
// file is for a TTL or an add that comes before that, as it can on the data of an earlier release.

// baselineEntryVersion is supported by every release that may run beside this one.
const baselineEntryVersion = mvcc.ExpiryVersion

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
	for r.node.fsm.View().Version < mvcc.ExpiryVersion {
		if old := r.findOldMember(); old != "" {
			return fmt.Errorf("%w: TTLs and adds need all nodes to be upgraded, and %s is not", ErrVersion, old)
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

// findOldMember returns the name of a member that is known to keep the cluster from switching, or "".
func (r *settingsReplicator) findOldMember() string {
	n := r.node
	if n.maxEntryVersion < mvcc.ExpiryVersion {
		return n.cfg.Name
	}

	for _, id := range n.OtherMembers() {
		if !r.isSilent(id) && n.peerTable.StatusOf(id).MaxEntryVersion < mvcc.ExpiryVersion {
			return id.Name()
		}
	}

	return ""
}
