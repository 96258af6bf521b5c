//go:build linux || darwin || freebsd

package poddisk

import "syscall"

// MeasureDisk returns the figures of the file system of dir, or zeros. Free is what a user who is not root can have.
func MeasureDisk(dir string) (size, free, used Amount) {
	var s syscall.Statfs_t
	if syscall.Statfs(dir, &s) != nil {
		return size, free, used
	}

	block := int64(s.Bsize) //nolint:unconvert // its type varies
	size = Amount{Bytes: int64(s.Blocks) * block, Inodes: int64(s.Files)}
	free = Amount{Bytes: int64(s.Bavail) * block, Inodes: int64(s.Ffree)}
	used = Amount{Bytes: size.Bytes - int64(s.Bfree)*block, Inodes: size.Inodes - free.Inodes}
	return size, free, used
}
