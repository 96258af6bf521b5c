package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

func readIDMaps() (idMaps, error) {
	if os.Geteuid() != 0 {
		return idMaps{}, fmt.Errorf("%w: unpacking needs root, or the root of a user namespace (unshare --map-root-user)", os.ErrPermission)
	}
	var texts [2]string
	for i, path := range []string{"/proc/self/uid_map", "/proc/self/gid_map"} {
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) { // a kernel without user namespaces
			text, err = []byte("0 0 4294967295"), nil
		}
		if err != nil {
			return idMaps{}, err
		}
		texts[i] = string(text)
	}
	return parseIDMaps(texts[0], texts[1]), nil
}

func lockFile(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return os.NewSyscallError("flock", err)
}

// unlockFile also closes it. Closing alone would leave the lock with a child that is between fork and exec.
func unlockFile(f *os.File) {
	_ = unix.Flock(int(f.Fd()), unix.LOCK_UN)
	f.Close()
}

// isOverlay reports whether dir lies on an overlayfs, like the root of a container. No whiteout can be made there.
func isOverlay(dir string) bool {
	var stat unix.Statfs_t
	return unix.Statfs(dir, &stat) == nil && stat.Type == unix.OVERLAYFS_SUPER_MAGIC
}

// isOurs reports whether this process's user owns a file.
func isOurs(f *os.File) bool {
	var stat unix.Stat_t
	return unix.Fstat(int(f.Fd()), &stat) == nil && int(stat.Uid) == os.Geteuid()
}

func hasXattr(path, name string) bool {
	_, err := unix.Getxattr(path, name, nil)
	return err == nil
}

func setXattr(path, name string) error { return unix.Setxattr(path, name, []byte("y"), 0) }

func readDiskUsage(dir string) (diskUsage, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return diskUsage{}, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	if stat.Blocks == 0 { // it has no size
		return diskUsage{1 << 60, 1 << 60}, nil
	}
	return diskUsage{int64(stat.Blocks) * int64(stat.Bsize), int64(stat.Bavail) * int64(stat.Bsize)}, nil
}

func syncFileSystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}
