package cgroup

import (
	"os"
	"slices"
	"strconv"
	"strings"
)

// ExpectMove shortens a move between cgroups that another process makes a few milliseconds later. The first move after
// a quiet time waits for a grace period of RCU, 10 to 20 ms, and those that follow it closely do not. So ExpectMove
// moves this process to where it is, and takes that long. It does nothing in version 2, where a runtime can start a
// process within its cgroup.
func ExpectMove() {
	if Unified() {
		return
	}

	list, _ := os.ReadFile("/proc/self/cgroup") // each failure here costs only time
	_, rest, _ := strings.Cut(string(list), ":pids:")
	own, _, _ := strings.Cut(rest, "\n")

	// In a cgroup namespace that path may name another cgroup.
	dir, pid := Path(own).in("pids"), os.Getpid()
	if slices.Contains(dir.Words("cgroup.procs"), strconv.Itoa(pid)) {
		_ = dir.Add(pid)
	}
}
