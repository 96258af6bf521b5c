//go:build linux || darwin || freebsd

package rmtree

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

func remove(path string) error {
	if path == "" {
		return nil
	}
	path = filepath.Clean(path)
	return removeAt(unix.AT_FDCWD, path, path)
}

// removeAt enters a directory only after the kernel has said that it is not empty. Of a mount point it says that it is
// busy, whatever is mounted; comparing devices would miss a bind mount.
func removeAt(parent int, name, path string) error {
	err := unlink(parent, name, 0)
	if errors.Is(err, unix.EISDIR) || errors.Is(err, unix.EPERM) {
		if asDir := unlink(parent, name, unix.AT_REMOVEDIR); !errors.Is(asDir, unix.ENOTDIR) {
			err = asDir
		}
	}

	if errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, unix.EEXIST) {
		if err := removeContent(parent, name, path); err != nil {
			return err
		}
		err = unlink(parent, name, unix.AT_REMOVEDIR)
	}

	return describe(path, err)
}

func removeContent(parent int, name, path string) error {
	fd, err := openDirectory(parent, name)
	for errors.Is(err, unix.EINTR) {
		fd, err = openDirectory(parent, name)
	}

	if err != nil {
		return describe(path, err)
	}

	dir := os.NewFile(uintptr(fd), path)
	defer dir.Close()

	names, err := dir.Readdirnames(0) // all at once, since removing may reorder the rest
	for _, name := range names {
		removeErr := removeAt(fd, name, filepath.Join(path, name)) // also after a failure, to free as much as possible
		err = cmp.Or(err, removeErr)
	}

	return err
}

const openFlags = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC

func unlink(parent int, name string, flags int) error {
	for {
		if err := unix.Unlinkat(parent, name, flags); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func describe(path string, err error) error {
	switch {
	case err == nil || errors.Is(err, unix.ENOENT):
		return nil
	case errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EXDEV):
		err = ErrMounted
	}
	return &fs.PathError{Op: "remove", Path: path, Err: err}
}
