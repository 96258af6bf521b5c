package raftstore

import (
	"sync/atomic"
	"time"
)

// stallLimit is for how many RPC timeouts a replica may stand still behind its leader.
const stallLimit = 5

// stallDetector notices a follower that hears its leader but applies nothing, as when its disk hangs or its link drops
// large packets. Such a node must not renew leases: it would keep its locks, and could do no work under them.
type stallDetector struct {
	node      *raftNode
	isStalled atomic.Bool

	// Used only by checkProgress.
	applied  uint64
	keptUpAt time.Time // when the replica last advanced, or had nothing to apply
}

// checkProgress compares with the leader, so a cluster in which all disks are slow loses no lease.
func (d *stallDetector) checkProgress(now time.Time) {
	n := d.node
	leader, isSelf := n.Leader()
	applied := n.fsm.View().Applied

	isBehind := !isSelf && applied < n.peerTable.StatusOf(leader).Applied
	if !isBehind || applied > d.applied {
		d.applied, d.keptUpAt = applied, now
	}

	// A replica learns what it may apply between two writes. A write that hangs does not count in SyncTime.
	isStalled := now.Sub(d.keptUpAt) > stallLimit*n.rpcTimeout()+2*n.logs.SyncTime()
	if wasStalled := d.isStalled.Swap(isStalled); isStalled && !wasStalled {
		n.log.Warn("renewing no leases until this node applies the log again; check its disk and its link",
			"leader", string(leader), "applied", applied)
	}
}
