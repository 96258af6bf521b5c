// Package procfs reads what Linux's /proc says of processes, for the runners and their supervisors.
//
// A process may end at any moment, or belong to another user. So no function fails: each returns the zero value for
// what it cannot read, and on systems without /proc.
package procfs

import (
	"os"
	"strconv"
	"strings"
	"time"
)

// Path returns the path of one of a process's files, such as "stat" or "ns/mnt".
func Path(pid int, name string) string { return "/proc/" + strconv.Itoa(pid) + "/" + name }

// PIDs returns the processes of this PID namespace.
func PIDs() (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			pids = append(pids, pid)
		}
	}

	return pids
}

// Stat is a part of proc_pid_stat(5).
type Stat struct {
	Name            string
	State           string // a letter, such as "Z" for a zombie
	Parent, Session int
	Threads         int
	// CPU includes the children that the process has waited for, so a sum does not fall when a child ends.
	CPU time.Duration
	// Start is in ticks since the boot, and tells apart the processes that have had one pid. Records on disk have it,
	// so its form must not change. Start is empty if there is no such process.
	Start string
}

// ReadStat returns the Stat of a process.
func ReadStat(pid int) Stat {
	text, _ := os.ReadFile(Path(pid, "stat"))
	return parseStat(string(text))
}

func parseStat(text string) Stat {
	// The fields are counted from the first after the name, which may contain spaces and parentheses.
	const state, parent, session, userTime, childSystemTime, threads, start = 0, 1, 3, 11, 14, 17, 19
	const tick = 10 * time.Millisecond // USER_HZ is 100 on all architectures that Go has

	from := strings.IndexByte(text, '(')
	to := strings.LastIndexByte(text, ')')
	fields := strings.Fields(text[to+1:])
	if from < 0 || to < from || len(fields) <= start {
		return Stat{}
	}

	s := Stat{Name: text[from+1 : to], State: fields[state], Start: fields[start]}
	s.Parent, _ = strconv.Atoi(fields[parent])
	s.Session, _ = strconv.Atoi(fields[session])
	s.Threads, _ = strconv.Atoi(fields[threads])
	for _, field := range fields[userTime : childSystemTime+1] {
		ticks, _ := strconv.ParseInt(field, 10, 64)
		s.CPU += time.Duration(ticks) * tick
	}

	return s
}

// HasEnded reports whether the process has let go of everything, and only waits to be reaped. The first thread is
// already a zombie while the others still hold the process's files.
func (s Stat) HasEnded() bool { return s.State == "X" || s.State == "Z" && s.Threads == 1 }

// DeletedSuffix ends the path of an open file that has been deleted.
const DeletedSuffix = " (deleted)"

// OpenFiles returns the paths of a process's files, by the paths of their descriptors.
func OpenFiles(pid int) map[string]string {
	files := map[string]string{}
	entries, _ := os.ReadDir(Path(pid, "fd"))
	for _, entry := range entries {
		descriptor := Path(pid, "fd/"+entry.Name())
		files[descriptor], _ = os.Readlink(descriptor)
	}

	return files
}
