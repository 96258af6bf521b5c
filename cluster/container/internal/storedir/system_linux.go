package storedir

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

// Lock does not wait.
func Lock(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return os.NewSyscallError("flock", err)
}

// Unlock also closes the file. Closing alone would leave the lock with a child that is between fork and exec.
func Unlock(f *os.File) {
	_ = unix.Flock(int(f.Fd()), unix.LOCK_UN)
	f.Close()
}

// IsOurs reports whether this process's user owns a file.
func IsOurs(f *os.File) bool {
	var stat unix.Stat_t
	return unix.Fstat(int(f.Fd()), &stat) == nil && int(stat.Uid) == os.Geteuid()
}

// IsOverlay reports whether dir lies on an overlayfs, like the root of a container. No layer can be made there.
func IsOverlay(dir string) bool {
	system, err := statfs.OfPath(dir)
	return err == nil && system.Type == unix.OVERLAYFS_SUPER_MAGIC
}
