package snapshots

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// sink writes one snapshot. Raft uses it from one goroutine.
type sink struct {
	s        *Store
	id, temp string
	file     wal.File
	off      int64
	synced   int64
	block    []byte // the block being filled, with room for its header
	sum      uint32
	total    uint64
	err      error // the first error; after it only Cancel works
	done     bool
}

func (k *sink) ID() string { return k.id }

func (k *sink) Write(p []byte) (n int, err error) {
	if k.err != nil || k.done {
		return 0, cmp.Or(k.err, fs.ErrClosed)
	}

	for len(p) > 0 {
		room := blockHeaderSize + blockSize - len(k.block)
		part := p[:min(room, len(p))]
		k.block = append(k.block, part...)
		n, p = n+len(part), p[len(part):]
		if len(k.block) == blockHeaderSize+blockSize {
			if err := k.flushBlock(); err != nil {
				return n, err
			}
		}
	}

	return n, nil
}

// flushBlock writes a block: uint32 length, uint32 checksum (of the one before it, the length and the data), the data.
func (k *sink) flushBlock() error {
	n := len(k.block) - blockHeaderSize
	if n == 0 {
		return nil
	}

	le.PutUint32(k.block, uint32(n))
	k.sum = chainChecksum(k.sum, k.block[blockHeaderSize:])
	le.PutUint32(k.block[4:], k.sum)
	k.total += uint64(n)
	err := k.appendToFile(k.block)
	k.block = k.block[:blockHeaderSize]
	return err
}

func (k *sink) appendToFile(b []byte) error {
	if _, err := k.file.WriteAt(b, k.off); err != nil {
		return k.recordWriteError(err)
	}

	k.off += int64(len(b))
	f, ok := k.file.(interface{ StartSync(off, n int64) error })
	if ok && k.off-k.synced >= writebackEvery && f.StartSync(k.synced, k.off-k.synced) == nil {
		k.synced = k.off // writeback has started; the final Sync reports any error
	}

	if k.off-k.synced >= syncEvery {
		if err := k.file.Sync(); err != nil {
			return k.recordWriteError(err)
		}
		k.synced = k.off
	}

	return nil
}

func (k *sink) recordWriteError(err error) error {
	k.err = fmt.Errorf("snapshots: writing: %w", err)
	return k.err
}

// Close makes the snapshot durable and renames it. After an error the snapshot may or may not exist. Both are safe,
// because the log is truncated only after success.
func (k *sink) Close() error {
	if k.err != nil || k.done {
		return k.err
	}

	if err := k.commitFile(); err != nil {
		return errors.Join(k.recordWriteError(err), k.Cancel())
	}

	k.done = true
	k.s.mu.Lock()
	k.s.owed = max(k.s.owed-1, 0)
	k.s.mu.Unlock()

	k.s.removeOldSnapshots()
	return nil
}

// commitFile writes the trailer, syncs the file and renames it. The trailer is: uint32 0 in place of a block length,
// uint32 the last block's checksum, uint64 bytes of all blocks, magic, uint32 zero, uint32 checksum of the trailer.
func (k *sink) commitFile() error {
	if err := k.flushBlock(); err != nil {
		return err
	}

	t := le.AppendUint32(le.AppendUint32(nil, 0), k.sum)
	t = append(le.AppendUint64(t, k.total), endMagic...)
	t = le.AppendUint32(t, 0)

	t = le.AppendUint32(t, crc32.Checksum(t, castagnoli))
	if err := k.appendToFile(t); err != nil {
		return err
	}
	if err := k.file.Sync(); err != nil {
		return fmt.Errorf("syncing snapshot %s: %w", k.id, err)
	}
	if err := k.file.Close(); err != nil {
		return fmt.Errorf("closing snapshot %s: %w", k.id, err)
	}

	k.file = nil
	if err := k.s.fs.Rename(k.temp, k.s.snapshotPath(k.id)); err != nil {
		if platform.IsFileInUse(err) { // the store goes on, so the file must not wait for the next Open
			err = errors.Join(err, k.s.removeUnfinished(k.temp))
		}
		return fmt.Errorf("committing snapshot %s: %w", k.id, err)
	}

	return k.s.fs.SyncDir(k.s.dir)
}

// Cancel removes what was written. After a Close that succeeded it does nothing.
func (k *sink) Cancel() error {
	if k.done {
		return nil
	}

	k.done = true
	if k.err == nil {
		k.err = errors.New("snapshots: cancelled")
	}
	if k.file == nil { // Close failed after the file was complete; the next Open deals with it
		return nil
	}

	if err := errors.Join(k.file.Close(), k.s.removeUnfinished(k.temp)); err != nil {
		return fmt.Errorf("snapshots: cancelling: %w", err)
	}

	return nil
}
