package cgroup

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"path"
)

// MemoryRoom returns how many more bytes the cgroup can use within its own limit and those above it. The cgroup need
// not exist.
func (p Path) MemoryRoom() int64 {
	room := int64(math.MaxInt64)
	for ; len(p) > 1; p = Path(path.Dir(string(p))) {
		if limit := p.MemoryLimit(); limit > 0 {
			room = min(room, limit-p.Memory())
		}
	}
	return room
}

// ChargeMemoryOf makes the memory that a process takes from here on count for the cgroup. It makes the cgroup, but not
// its parent. On version 1 the process stays where it is in the other hierarchies. The empty Path does nothing.
func (p Path) ChargeMemoryOf(pid int) error {
	if p == "" {
		return nil
	}

	dir := p.in("memory")
	if err := os.Mkdir(string(dir), 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	return dir.Add(pid)
}
