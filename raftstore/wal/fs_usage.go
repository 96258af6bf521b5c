package wal

import (
	"os"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

// UsageFS is an FS that can measure its space, as the result of [OS] can.
type UsageFS interface {
	FS
	// Usage returns the total size of the files that List(dir) returns, and the free space and the capacity of their
	// file system, all in bytes. free and total are 0 if they are unknown. Usage may run beside any other call.
	Usage(dir string) (used, free, total int64, err error)
}

func (osFS) Usage(dir string) (used, free, total int64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, 0, 0, err
	}

	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() { // the file may just have been removed
			used += info.Size()
		}
	}

	space, _ := statfs.OfPath(dir) // zero if unknown
	return used, space.Available, space.Size, nil
}
