package raftstore

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// While ApplyBatch waits, Raft reads the following entries into its queue. A device with little memory was killed so.
func TestEntriesOfTheReplayAreDroppedWhileItRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &raftNode{life: &lifecycle{stopping: make(chan struct{})}}
		r := &replica{node: node, replayed: make(chan struct{}), aheadTo: 3}

		r.ApplyBatch([]*raft.Log{{Index: 1}, {Index: 2}}) // a wait would be a deadlock
		if r.aheadTo != 3 {
			t.Errorf("before the last replayed entry, the state is ahead to %d", r.aheadTo)
		}

		r.ApplyBatch([]*raft.Log{{Index: 3}})
		if r.aheadTo != 0 {
			t.Errorf("after the last replayed entry, the state is ahead to %d", r.aheadTo)
		}
	})
}
