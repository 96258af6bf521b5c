package raftstore

import (
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// maxCopiedChanges is how much of a watcher's changes is copied before any is sent, in bytes. A copy lets the store
// free its memory while the client is slow. But one revision can delete the whole store, and each client may watch it.
const maxCopiedChanges = 256 << 10

// heldChange is a change that waits to be sent: a copy, or else its versions in the store's memory.
type heldChange struct {
	copied    *Change
	ver, prev mvcc.Version
}

// batchSender sends the batches of one call for the history.
type batchSender struct {
	call        *rpc.ServerCall
	keysOnly    bool
	message     wire
	copiedBytes int // since the last batch was sent
}

// hold takes the place of copyChange.
func (s *batchSender) hold(ver, prev mvcc.Version) (heldChange, int) {
	if s.copiedBytes >= maxCopiedChanges {
		return heldChange{ver: ver, prev: prev}, maxCopiedChanges // so that few further revisions are buffered
	}

	change, size := copyChange(ver, prev, s.keysOnly)
	s.copiedBytes += size + len(change.KV.Key) + mvcc.KeyOverhead
	return heldChange{copied: &change}, size
}

// send writes what wire.batch reads, and sends it in parts.
func (s *batchSender) send(rev Revision, changes []heldChange) error {
	m := &s.message
	wireNumber(m, &rev)
	wireNumber(m, new(len(changes)))

	for _, held := range changes {
		if len(m.out) >= rangeMessageBytes {
			if err := s.call.SendPart(m.out); err != nil {
				return err
			}
			m.out = m.out[:0]
		}

		if held.copied != nil {
			m.change(held.copied)
		} else {
			change, _ := copyChange(held.ver, held.prev, s.keysOnly)
			m.change(&change)
		}
	}

	err := s.call.Send(m.out)
	s.copiedBytes, m.out = 0, m.out[:0]
	if cap(m.out) > 1<<10 {
		m.out = nil // keeps idle watchers small
	}
	return err
}
