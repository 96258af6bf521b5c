//go:build darwin || freebsd

package statfs

import "syscall"

// blockSize returns the unit of the counts of blocks.
func blockSize(s *syscall.Statfs_t) int64 { return int64(s.Bsize) }
