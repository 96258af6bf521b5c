package statfs

import (
	"cmp"
	"syscall"
)

// blockSize returns the unit of the counts of blocks. Bsize is the best size for a transfer, and may be far larger.
func blockSize(s *syscall.Statfs_t) int64 { return int64(cmp.Or(s.Frsize, s.Bsize)) }
