package raftstore

import (
	"sync/atomic"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// forgottenRecorder keeps the peer table's forgotten nodes in the directory, so that they stay out after all nodes have
// restarted.
type forgottenRecorder struct {
	node *raftNode

	isBusy    atomic.Bool    // guards the fields below
	newest    datadir.NodeID // on disk; the list grows only at its end
	hasWarned bool
}

func (r *forgottenRecorder) load() {
	for _, id := range r.node.dir.Forgotten() {
		r.node.peerTable.Forget(id)
		r.newest = id
	}
}

// saveChanges does not wait for the disk, since a node whose disk hangs must still announce itself. Call it
// periodically.
func (r *forgottenRecorder) saveChanges() {
	ids := r.node.peerTable.Forgotten()
	if len(ids) == 0 || r.isBusy.Load() || ids[len(ids)-1] == r.newest {
		return
	}

	r.isBusy.Store(true)
	r.node.life.goUnlessStopping(func() {
		defer r.isBusy.Store(false)

		err := r.node.dir.RecordForgotten(ids)
		if err == nil {
			r.newest = ids[len(ids)-1]
		} else if !r.hasWarned {
			r.node.log.Warn("cannot record the forgotten peers; retrying", "error", err)
		}
		r.hasWarned = err != nil
	})
}
