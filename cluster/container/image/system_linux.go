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
		return idMaps{}, fmt.Errorf(
			"%w: unpacking needs root, or the root of a user namespace (unshare --map-root-user)", os.ErrPermission,
		)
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
