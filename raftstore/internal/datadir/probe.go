package datadir

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/clusterparts/clusterparts/internal/statfs"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

const probeFile = "probe"

// probeBytes is a block, which no file system keeps in the inode.
const probeBytes = 4 << 10

// logRoom is for an election and the writes that have waited for it. It is well below half of the smallest segment,
// from where the log prepares the next one by itself, so that a probe rarely holds up a write.
const logRoom = 256 << 10

// ProbeDisk returns nil if the directory is in place, a new block can be written and synced, and the log has room for
// more entries. It waits as long as the disk does. Only one call may run at a time.
func (d *Dir) ProbeDisk() error {
	if err := d.CheckInPlace(); err != nil {
		return err
	}
	if err := d.writeProbeFile(); err != nil {
		return fmt.Errorf("writing a probe: %w", err)
	}
	return d.Log.Reserve(1, logRoom)
}

// writeProbeFile leaves the file empty, so that the next probe needs free space again. It does not remove the file,
// which would trip a program that copies the directory.
func (d *Dir) writeProbeFile() (err error) {
	f, err := d.fs.Create(filepath.Join(d.path, probeFile))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	// More than Create may just have freed.
	if _, err := f.WriteAt(make([]byte, 2*probeBytes), 0); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}

	return f.Truncate(0)
}

// LooksWritable checks what it can without a write: the file of an earlier ProbeDisk opens for writing, and the file
// system and the log have room.
func (d *Dir) LooksWritable() bool {
	f, err := d.fs.Open(filepath.Join(d.path, probeFile))
	if err != nil {
		return false
	}
	_ = f.Close() // nothing was written

	if d.isOnOS() {
		info, _ := statfs.OfPath(d.path) // zero if unknown
		if info.Size > 0 && info.Available < 2*probeBytes {
			return false
		}
	}

	return d.Log.Reserve(1, logRoom) == nil
}

func (d *Dir) isOnOS() bool {
	wrapper, isWrapped := d.fs.(interface{ Unwrap() wal.FS })
	return d.fs == wal.OS() || isWrapped && wrapper.Unwrap() == wal.OS()
}

// RewriteProbe syncs a block of the file of an earlier ProbeDisk, and must not overlap with one. The block stays, since
// allocating and freeing it would cost the device several more.
func (d *Dir) RewriteProbe() (err error) {
	f, err := d.fs.Open(filepath.Join(d.path, probeFile))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	if _, err := f.WriteAt(make([]byte, probeBytes), 0); err != nil {
		return err
	}
	return f.Sync()
}
