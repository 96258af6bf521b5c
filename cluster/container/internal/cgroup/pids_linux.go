package cgroup

import (
	"io/fs"
	"path/filepath"

	"github.com/clusterparts/clusterparts/internal/cgroupfs"
)

// PIDs returns the processes of the cgroup, and of those within it.
func (p Path) PIDs() (pids []int) {
	if p == "" {
		return nil
	}

	_ = filepath.WalkDir(string(p.in("memory")), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() { // the cgroup may have gone
			pids = append(pids, cgroupfs.Dir(path).PIDs()...)
		}
		return nil
	})

	return pids
}
