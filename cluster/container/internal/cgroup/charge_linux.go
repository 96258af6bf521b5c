package cgroup

import (
	"os"
	"path"
	"slices"
)

// HasRoom reports whether a process that Charge has moved can take more bytes of memory and more threads, within the
// cgroup's own limits and those above it. The cgroup need not exist.
func (p Path) HasRoom(memory, threads int64) bool {
	if Unified() && threads > 0 && !p.HasPIDsLeft(threads) {
		return false
	}

	for ; len(p) > 1; p = Path(path.Dir(string(p))) {
		if !p.hasMemoryLeft(memory) {
			return false
		}
	}

	return true
}

// HasPIDsLeft reports whether so many more threads fit into the cgroup's own limit and those above it.
func (p Path) HasPIDsLeft(count int64) bool {
	for ; len(p) > 1; p = Path(path.Dir(string(p))) {
		if limit := p.in("pids").Sum("pids.max"); limit > 0 && limit-p.Processes() < count {
			return false
		}
	}
	return true
}

// hasMemoryLeft subtracts the cached files only if it has to, since the kernel takes long to count them.
func (p Path) hasMemoryLeft(bytes int64) bool {
	withCache := "memory.usage_in_bytes"
	if Unified() {
		withCache = "memory.current"
	}

	limit := p.MemoryLimit()
	return limit == 0 || limit-p.in("memory").Sum(withCache) >= bytes || limit-p.Memory() >= bytes
}

// Charge makes the CPU and the memory that a process takes from here on count for the cgroup, which it makes if
// necessary. On version 1 the process stays where it is in the other hierarchies. The empty Path does nothing.
func (p Path) Charge(pid int) error {
	for _, controller := range []string{"memory", "cpu", "cpuacct"} {
		dir := p.in(controller)
		if p == "" || !Path("/").Has(controller, "cgroup.procs") || slices.Contains(dir.PIDs(), pid) {
			continue
		}

		if err := os.MkdirAll(string(dir), 0o755); err != nil {
			return err
		}
		if err := dir.Add(pid); err != nil {
			return err
		}
	}

	return nil
}
