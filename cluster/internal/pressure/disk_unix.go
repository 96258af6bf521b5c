//go:build linux || darwin || freebsd

package pressure

import (
	"io/fs"
	"syscall"
)

// measureDisk counts as free what a user who is not root can have.
func measureDisk(dir string, room *Room) bool {
	var s syscall.Statfs_t
	if syscall.Statfs(dir, &s) != nil {
		return false
	}
	room.DiskBytes, room.DiskFreeBytes = int64(s.Blocks)*int64(s.Bsize), int64(s.Bavail)*int64(s.Bsize)
	room.Inodes, room.InodesFree = int64(s.Files), int64(s.Ffree)
	return true
}

// inspectFile returns the bytes that a file takes on its device, which are fewer than its size if it has holes.
func inspectFile(info fs.FileInfo) (device uint64, bytes int64) {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return uint64(s.Dev), s.Blocks * 512
	}
	return 0, info.Size()
}
