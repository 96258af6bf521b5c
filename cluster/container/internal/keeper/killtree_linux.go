package keeper

import (
	"os"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// maxFamilyScans ends the search for a family that keeps growing, since its container may continue what was stopped.
// What is missed ends with the container.
const maxFamilyScans = 16

// processTable is the machine's processes.
type processTable struct {
	list func() []int
	stat func(pid int) procfs.Stat
	kill func(pid int, signal unix.Signal) error
}

// killTree kills what a command has started, and then the command. In the other order they could not be found.
func (p *process) killTree() {
	p.signal(unix.SIGSTOP)

	// With crun 1.8 the command has a session of its own without being its leader.
	session := procfs.ReadStat(p.pid).Session
	if session == 0 || session == procfs.ReadStat(os.Getpid()).Session {
		session = p.pid
	}

	processTable{procfs.PIDs, procfs.ReadStat, unix.Kill}.killFamily(p.pid, session)
	p.signal(unix.SIGKILL)
}

// killFamily kills the descendants of first and the processes of a session, but not first itself.
func (t processTable) killFamily(first, session int) {
	// A member may end during the search, and any process of the machine may then get its pid.
	starts := map[int]string{first: t.stat(first).Start}
	isMember := func(pid int) bool { return starts[pid] != "" && starts[pid] == t.stat(pid).Start }

	for scans, grown := 0, true; grown && scans < maxFamilyScans; scans++ {
		grown = false
		for _, pid := range t.list() {
			if stat := t.stat(pid); starts[pid] != stat.Start && (stat.Session == session || isMember(stat.Parent)) {
				_ = t.kill(pid, unix.SIGSTOP) // it may have ended
				starts[pid], grown = stat.Start, true
			}
		}
	}

	for pid := range starts {
		if pid != first && isMember(pid) {
			_ = t.kill(pid, unix.SIGKILL)
		}
	}
}
