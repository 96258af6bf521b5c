package image

import (
	"archive/tar"
	"bytes"
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A layer has a file's holes as zeros. If they stayed so, a pod's first write to the file would count them all against
// its limit. So a snapshot marks such a file in a record that other tools ignore.
const (
	commentRecord = "comment"
	hasHoles      = "sparse"
	holeBytes     = 64 << 10
)

// recordHoles leaves out a file with privileges, since a punch would take them.
func recordHoles(h *tar.Header, n *inode) {
	isPrivileged := h.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 || h.PAXRecords[xattrPrefix+capabilityXattr] != ""
	if !isPrivileged && h.Size-n.stat.Blocks*512 >= holeBytes {
		setRecord(h, commentRecord, hasHoles)
	}
}

// punchHoles frees the runs of zeros in a file below root. After any failure they only take room.
func punchHoles(ctx context.Context, root, name string, size int64) {
	dir, err := os.OpenRoot(root)
	if err != nil {
		return
	}
	defer dir.Close()

	info, err := dir.Lstat(name)
	if err != nil || !info.Mode().IsRegular() || info.Size() != size { // a later entry may have replaced it
		return
	}

	file, err := dir.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer file.Close()

	block, zeros := make([]byte, holeBytes), make([]byte, holeBytes)
	for at := int64(0); err == nil && ctx.Err() == nil; at += holeBytes {
		_, err = file.ReadAt(block, at)
		if err == nil && bytes.Equal(block, zeros) {
			err = unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, holeBytes)
		}
	}

	_ = dir.Chtimes(name, time.Time{}, info.ModTime())
}
