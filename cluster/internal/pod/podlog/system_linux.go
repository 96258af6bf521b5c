package podlog

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

func blockSize(info fs.FileInfo) int64 { return max(int64(info.Sys().(*syscall.Stat_t).Blksize), 1) }

// collapseHead removes a file's first blocks. The kernel holds back appending writers meanwhile. ext4, XFS and F2FS can
// do this.
func collapseHead(f *os.File, size int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_COLLAPSE_RANGE, 0, size)
}

// punchHead frees a file's first blocks, and keeps its offsets. tmpfs, btrfs and ZFS can do this too.
func punchHead(f *os.File, size int64) error {
	err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, size)
	if err != nil {
		return &fs.PathError{Op: "punch a hole in", Path: f.Name(), Err: err}
	}
	return nil
}

// lockFile fails if another descriptor has the lock, unless it is to wait, and on a file system without locks.
func lockFile(f *os.File, wait bool) (err error) {
	how := unix.LOCK_EX | unix.LOCK_NB
	if wait {
		how = unix.LOCK_EX
	}
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(f.Fd()), how)
	}
	return err
}

func unlockFile(f *os.File) { _ = unix.Flock(int(f.Fd()), unix.LOCK_UN) }
