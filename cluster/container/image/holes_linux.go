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
	blockBytes    = 4096

	maxSavedHoles  = 256 << 20 // in bytes, which take time and room on their way
	maxFilledHoles = 1 << 20   // the same of files without the mark, by which a pod grows in a save
)

var errManyHoles = tooLargef("the files have too many holes")

// countHoles fails for changes that are better packed.
func (w *changeWalker) countHoles(h *tar.Header, n *inode) error {
	holes := min(max(h.Size-n.stat.Blocks*512, 0), maxSavedHoles+1)
	w.holes += holes
	if h.PAXRecords[commentRecord] != hasHoles {
		w.filledHoles += holes
	}

	if w.mayPack && (w.holes > maxSavedHoles || w.filledHoles > maxFilledHoles) {
		return errManyHoles
	}
	return nil
}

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

	chunk := make([]byte, holeBytes)
	for at := int64(0); err == nil && ctx.Err() == nil; at += holeBytes {
		var read int
		read, err = file.ReadAt(chunk, at)
		punchZeros(file, at, chunk[:read])
	}

	_ = dir.Chtimes(name, time.Time{}, info.ModTime())
}

var zeroBlock [blockBytes]byte

// punchZeros frees the whole blocks of zeros in a chunk that a file has at an offset.
func punchZeros(file *os.File, offset int64, chunk []byte) {
	for start := 0; start < len(chunk); {
		end := start
		for bytes.HasPrefix(chunk[end:], zeroBlock[:]) {
			end += blockBytes
		}

		if end > start {
			const mode = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
			_ = unix.Fallocate(int(file.Fd()), mode, offset+int64(start), int64(end-start))
		}
		start = end + blockBytes
	}
}
