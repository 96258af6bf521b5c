//go:build linux || darwin || freebsd

package statfs

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// OfPath describes the file system that has a path. The error is an *fs.PathError.
func OfPath(path string) (Info, error) {
	return ask(path, func(s *syscall.Statfs_t) error { return syscall.Statfs(path, s) })
}

// OfFile is [OfPath] for an open file.
func OfFile(f *os.File) (Info, error) {
	return ask(f.Name(), func(s *syscall.Statfs_t) error { return syscall.Fstatfs(int(f.Fd()), s) })
}

func ask(path string, call func(*syscall.Statfs_t) error) (Info, error) {
	var s syscall.Statfs_t
	err := call(&s)
	for errors.Is(err, syscall.EINTR) { // a signal can interrupt a file system that has a server
		err = call(&s)
	}
	if err != nil {
		return Info{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}

	const readOnly = 1 // ST_RDONLY and MNT_RDONLY
	block := blockSize(&s)

	return Info{
		Type:       uint32(s.Type),
		IsReadOnly: s.Flags&readOnly != 0,
		Size:       int64(s.Blocks) * block,
		Used:       int64(s.Blocks-s.Bfree) * block,
		Available:  max(int64(s.Bavail), 0) * block, // FreeBSD's is negative while root uses its reserve
		Inodes:     int64(s.Files),
		FreeInodes: int64(s.Ffree),
	}, nil
}
