package keeper

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// Mark tells the descendants of one command from the other processes of its container. It is their hard limit of file
// locks, which each process inherits and Linux does not enforce. 0 is no mark.
type Mark uint64

const (
	leastMark = 1 << 30 // twice as much still fits a limit of 32 bits

	// maxRacingSweeps is how often a kill finds new processes before it freezes the container.
	maxRacingSweeps = 4
	// sweepPatience is how long killed descendants may take to end. They may be many, and have little CPU.
	sweepPatience = 10 * time.Second
)

// newMark returns none in gVisor, whose processes the keeper does not see.
func (r *run) newMark() Mark {
	if r.isInGVisor() {
		return 0
	}
	return leastMark + rand.N[Mark](leastMark)
}

// setOn marks the runtime, from which the command inherits the mark. In a user namespace, runc could not set a limit
// without CAP_SYS_RESOURCE.
func (m Mark) setOn(runtime *process) {
	if m != 0 {
		limit := unix.Rlimit{Cur: uint64(m), Max: uint64(m)}
		_ = unix.Prlimit(runtime.pid, unix.RLIMIT_LOCKS, &limit, nil) // then a kill finds only the command's family
	}
}

// readMark reads /proc, since prlimit needs a capability for the process of another user.
func readMark(pid int) (mark Mark, exists bool) {
	limits, _ := os.ReadFile(procfs.Path(pid, "limits")) // it may have ended
	_, rest, exists := strings.Cut(string(limits), "Max file locks")

	var soft string
	_, _ = fmt.Sscan(rest, &soft, &mark) // "unlimited" is no mark
	return mark, exists
}

func (r *run) listPIDs() []int {
	if r.plan.Cgroup == "" {
		return slices.DeleteFunc(procfs.PIDs(), func(pid int) bool { return !r.hasInMountNS(pid) })
	}
	return r.plan.Cgroup.PIDs()
}

// findMarked returns the run's processes with a mark, and those that have ended before their mark could be read. The
// latter may have left children that are in neither list.
func (r *run) findMarked(mark Mark) (marked, unread []int) {
	for _, pid := range r.listPIDs() {
		if found, exists := readMark(pid); !exists {
			unread = append(unread, pid)
		} else if found == mark {
			marked = append(marked, pid)
		}
	}

	return marked, unread
}

// killMarked returns when no process of the run has the mark, or names one that stays.
func (r *run) killMarked(mark Mark) error {
	if mark == 0 {
		return nil
	}

	// Processes can fork as fast as they are killed, but not while they are frozen.
	if !r.sweepMarked(mark) && r.plan.Cgroup.CanFreeze() && r.beginHold(r.doomed) == nil {
		r.sweepMarked(mark)
		_ = r.endHold() // it thaws the run also if it fails
	}

	for began := time.Now(); ; time.Sleep(5 * time.Millisecond) {
		left, _ := r.findMarked(mark)
		switch {
		case len(left) == 0 || r.server.dir.IsPaused(r.ref): // with cgroup v1 a frozen process cannot end
			return nil
		case time.Since(began) > sweepPatience:
			return stuckError(left[0])
		}

		for _, pid := range left {
			killIfMarked(pid, mark)
		}
	}
}

// sweepMarked sends SIGKILL to the processes with a mark, and reports whether it has reached them all.
func (r *run) sweepMarked(mark Mark) bool {
	seen := map[int]bool{}
	for sweep := range maxRacingSweeps {
		before := len(seen)
		marked, unread := r.findMarked(mark)
		for _, pid := range slices.Concat(marked, unread) {
			killIfMarked(pid, mark)
			seen[pid] = true
		}

		if sweep > 0 && len(seen) == before { // one list can miss a process that is being forked
			return true
		}
	}

	return false
}

func killIfMarked(pid int, mark Mark) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil { // it has ended
		return
	}
	defer unix.Close(fd)

	// After the open, since the pid may be another's by now.
	if found, _ := readMark(pid); found == mark {
		_ = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)
	}
}
