package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/statfs"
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
	disk, err := statfs.OfPath(dir)
	if err != nil {
		return diskUsage{}, err
	}
	if disk.Size == 0 { // it has no limit
		return diskUsage{1 << 60, 1 << 60}, nil
	}
	return diskUsage{disk.Size, disk.Available}, nil
}

func syncFileSystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}
