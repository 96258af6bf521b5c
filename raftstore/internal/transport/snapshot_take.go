package transport

import "github.com/hashicorp/raft"

// TakeSnapshot makes Raft take a snapshot and truncate its log, and waits for that. While the leader's snapshot is
// being installed it returns raft.ErrNothingNewToSnapshot.
//
// Raft lets the two overlap, and takes the one that finishes last for the newer. Its last index would then fall
// below what this node has acknowledged, as if the directory had been rolled back.
func (t *Transport) TakeSnapshot() error {
	select {
	case t.snapshotTurn <- struct{}{}:
		defer func() { <-t.snapshotTurn }()

		err := t.raft.Load().Snapshot().Error() // this future completes even if Raft stops
		if err == nil {
			t.cfg.FSM.SnapshotStored()
		}
		return err
	default:
		return raft.ErrNothingNewToSnapshot
	}
}
