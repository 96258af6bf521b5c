package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// replica carries the state machine across a restart, and knows whether local reads may use it. Raft alone would start
// from the last snapshot, and apply nothing until a leader names the commit index.
//
// The node records in the background how far it has applied, and Open replays the log that far. The replica is synced
// if no reader can have seen more: no command follows in the log, or the record is sealed. Otherwise, and on a node
// without a record, it is synced by the first linearizable read.
//
// Raft knows nothing of the replay, so replica stands between Raft and the state machine.
type replica struct {
	node           *raftNode
	recorder       *appliedRecorder
	isRecordFinal  bool   // there is a record, and before this start no reader saw more than it says
	replayEnd      uint64 // the last entry that replayLog applies; 0 for none
	hasRaftStarted atomic.Bool
	replayed       chan struct{} // closed when replayLog has ended
	synced         chan struct{}
	markSynced     func()

	// aheadTo is replayEnd until Raft has got there too, and then 0. It belongs to Raft's goroutine.
	aheadTo uint64
}

// replayBatchEntries is the size of a batch that Raft would apply.
const replayBatchEntries = 32

var errNotSynced = fmt.Errorf("%w: the local replica may lack data until this node has caught up", ErrNoLeader)

func newReplica(n *raftNode) (*replica, error) {
	r := &replica{node: n, recorder: newAppliedRecorder(n), replayed: make(chan struct{}), synced: make(chan struct{})}
	r.markSynced = sync.OnceFunc(func() { close(r.synced) })

	record := n.dir.Applied.AtOpen
	r.isRecordFinal = record.Index > 0 && (record.Sealed || !n.dir.HasCommandsAfter(record.Index))

	// Nothing is replayed unless the log has the recorded entry.
	last, err := n.dir.Log.Get(record.Index)
	if err != nil && !errors.Is(err, wal.ErrNotFound) {
		return nil, fmt.Errorf("reading the last applied entry: %w", err)
	}
	if err == nil && last.Term == record.Term {
		r.replayEnd, r.aheadTo = record.Index, record.Index
	}

	return r, nil
}

func (r *replica) isSynced() bool { return chans.IsClosed(r.synced) }

// awaitSynced returns once local reads may use the state machine.
func (r *replica) awaitSynced(ctx context.Context) error {
	if r.isSynced() {
		return nil
	}

	select {
	case <-r.synced:
		return nil
	case <-ctx.Done():
		return wrapErrors(errNotSynced, ctx.Err())
	case <-r.node.life.stopping:
		return r.node.life.stopReason()
	}
}

// replayLog applies the entries between the snapshot and the record. Raft already runs, so that an election need not
// wait. The entries are committed, so Raft removes them only after Snapshot or Restore, which wait for the replay.
func (r *replica) replayLog() {
	defer close(r.replayed)

	n, record := r.node, r.node.dir.Applied.AtOpen
	if err := r.applyThrough(r.replayEnd); err != nil {
		n.FailStorage(fmt.Errorf("replaying the log: %w", err))
		return
	}

	if r.isRecordFinal && n.fsm.View().Applied >= record.Index {
		r.markSynced()
	}
}

func (r *replica) applyThrough(end uint64) error {
	n := r.node

	var batch []*raft.Log
	for at := max(n.fsm.View().Applied+1, n.logs.OldestIndex()); at <= end && !n.life.isStopping(); at++ {
		e := new(raft.Log)
		if err := n.logs.GetLog(at, e); err != nil {
			return fmt.Errorf("entry %d: %w", at, err)
		}

		batch = append(batch, e)
		if len(batch) == replayBatchEntries || at == end {
			n.fsm.ApplyBatch(batch)
			batch = nil
		}
	}

	return nil
}

// commitIndex tells the state machine how far it is about to get.
func (r *replica) commitIndex() uint64 {
	if !chans.IsClosed(r.replayed) {
		return r.node.dir.Applied.AtOpen.Index
	}
	return r.node.raft.CommitIndex()
}

// awaitReplay holds back Raft's goroutine. It fails if the node stops, which may have cut the replay short.
func (r *replica) awaitReplay() error {
	select {
	case <-r.replayed:
	case <-r.node.life.stopping:
	}
	return r.node.life.errIfStopping()
}

// Apply implements raft.FSM. Raft calls ApplyBatch instead.
func (r *replica) Apply(e *raft.Log) any { return r.ApplyBatch([]*raft.Log{e})[0] }

// ApplyBatch applies those of the entries that are not replayed. It drops the others without waiting for the replay,
// since Raft would meanwhile queue the whole log in memory. A node that is stopping applies nothing more, and takes no
// snapshot either.
func (r *replica) ApplyBatch(entries []*raft.Log) []any {
	responses := make([]any, len(entries))

	fresh := entries
	for len(fresh) > 0 && fresh[0].Index <= r.aheadTo {
		fresh = fresh[1:]
	}
	if entries[len(entries)-1].Index >= r.aheadTo {
		r.aheadTo = 0
	}

	if len(fresh) > 0 && r.awaitReplay() == nil && r.recorder.beginChange() == nil {
		defer r.recorder.endChange()
		r.node.fsm.ApplyBatch(fresh)
	}

	return responses
}

// Snapshot refuses while the state is ahead of Raft, which would label the snapshot with an index that is too low.
func (r *replica) Snapshot() (raft.FSMSnapshot, error) {
	if err := r.awaitReplay(); err != nil {
		return nil, err
	}
	if r.aheadTo != 0 {
		return nil, raft.ErrNothingNewToSnapshot
	}
	return r.node.fsm.Snapshot()
}

// Restore loads the node's own snapshot while Raft starts, and later a leader's. The transport lets a leader's snapshot
// through only if the log lacks its last entry, so the state does not go back.
func (r *replica) Restore(snapshot io.ReadCloser) error {
	if !r.hasRaftStarted.Load() {
		return r.node.fsm.Restore(snapshot)
	}
	if err := r.awaitReplay(); err != nil {
		return err
	}

	if err := r.recorder.beginChange(); err != nil {
		return err
	}
	defer r.recorder.endChange()

	if err := r.node.fsm.Restore(snapshot); err != nil {
		return err
	}

	r.aheadTo = 0
	return nil
}
