package raftstore

import (
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// appliedRecorder records how far a synced [replica] has applied the log, for the next start.
//
// Commands that follow the recorded entry in the log would leave that start in doubt whether readers saw them. So if
// they cannot be applied for now, because the node stops or has no leader, the record is sealed. Breaking the seal is
// the only write here for which the state machine waits while there is a leader.
type appliedRecorder struct {
	node *raftNode

	// turn is the lock for changing the state. It is held across the writes that make and break a seal.
	turn chan struct{}
	// isSealed means that the file may have a seal. Then the file is written only under turn.
	isSealed atomic.Bool

	written   datadir.Applied // by recordProgress
	isDurable bool            // written was synced
}

func newAppliedRecorder(n *raftNode) *appliedRecorder {
	r := &appliedRecorder{node: n, turn: make(chan struct{}, 1)}
	r.isSealed.Store(n.dir.Applied.AtOpen.Sealed)
	return r
}

func (r *appliedRecorder) lastApplied() datadir.Applied {
	v := r.node.fsm.View()
	return datadir.Applied{Index: v.Applied, Term: v.Term}
}

// beginChange breaks the seal, and prevents a new one until endChange. If it fails, it has stopped the node.
func (r *appliedRecorder) beginChange() error {
	r.turn <- struct{}{}
	if !r.isSealed.Load() {
		return nil
	}

	if err := r.node.dir.Applied.Write(r.lastApplied(), true); err != nil {
		r.endChange()
		r.node.FailStorage(err)
		return err
	}

	r.isSealed.Store(false)
	return nil
}

func (r *appliedRecorder) endChange() { <-r.turn }

// runRecordLoop syncs the file only in a pause between writes. While entries arrive, the log is ahead of any record,
// and a sync would only compete with those of the log.
func (r *appliedRecorder) runRecordLoop() {
	n := r.node
	period := n.cfg.HeartbeatTimeout / 2
	tick := time.NewTimer(n.life.cadence.UntilTick(period))
	defer tick.Stop()

	for {
		select {
		case <-tick.C:
			tick.Reset(n.life.cadence.UntilTick(period))
		case <-n.life.stopping:
			return
		}

		if r.isSealed.Load() {
			continue
		}

		var err error
		isIdle := r.lastApplied() == r.written
		if leader, _ := n.Leader(); isIdle && leader == "" {
			err = r.recordStandstill()
		} else {
			err = r.recordProgress(isIdle)
		}

		if err != nil && !platform.IsDiskFull(err) { // spaceGuard decides what a full disk means
			n.FailStorage(err)
			return
		}
	}
}

// recordProgress writes a record without a seal, unless the file has it already.
func (r *appliedRecorder) recordProgress(durably bool) error {
	record := r.lastApplied()
	if record == r.written && r.isDurable {
		return nil
	}

	err := r.node.dir.Applied.Write(record, durably)
	r.written, r.isDurable = record, durably && err == nil
	return err
}

// recordStandstill leaves a record with which the next start is synced at once.
func (r *appliedRecorder) recordStandstill() error {
	if !r.isSealed.Load() && !r.node.dir.HasCommandsAfter(r.lastApplied().Index) {
		return r.recordProgress(true)
	}

	r.turn <- struct{}{}
	defer r.endChange()

	record := r.lastApplied()
	record.Sealed = true
	r.isSealed.Store(true) // even a write that fails may reach the disk
	return r.node.dir.Applied.Write(record, true)
}
