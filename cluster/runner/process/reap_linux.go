package process

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unsafe"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// adoptsOrphans reports whether this process becomes the parent of those that lose theirs, as in a container without an
// init.
func adoptsOrphans() bool {
	var subreaper int32
	// If it fails, it is none.
	_, _, _ = unix.Syscall(unix.SYS_PRCTL, unix.PR_GET_CHILD_SUBREAPER, uintptr(unsafe.Pointer(&subreaper)), 0)
	return os.Getpid() == 1 || subreaper != 0
}

func hasEndedChild() bool {
	var info unix.Siginfo
	return unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == nil && info.Signo != 0
}

// reapOrphans waits for the ended processes of a pod, and for no other child: the program has its own. It reports
// whether another call may find more.
func (p *process) reapOrphans(sessions []int) (more bool) {
	p.probesMu.Lock()
	defer p.probesMu.Unlock()

	for _, pid := range procfs.PIDs() {
		session, _ := unix.Getsid(pid)
		if pid == p.Shim.PID || p.probes[pid] || !slices.Contains(sessions, session) && !p.cgroup.hasMember(pid) {
			continue
		}
		_, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
		more = more || !errors.Is(err, unix.ECHILD) || !inspectProcess(pid).ended
	}

	return more
}

// hasMember also knows the processes that have ended in the cgroup, even once it is removed.
func (c cgroup) hasMember(pid int) bool {
	if c == "" {
		return false
	}
	text, _ := os.ReadFile(procfs.Path(pid, "cgroup")) // it may be gone
	return strings.Contains(string(text), "/"+filepath.Base(string(c)))
}

// killWriters kills the processes whose output goes to a copier.
func killWriters(copier processID) {
	descriptor := func(pid int, fd string) string {
		target, _ := os.Readlink(procfs.Path(pid, "fd/"+fd)) // it may be gone, or another user's
		return target
	}

	pipe := descriptor(copier.PID, "0")
	if !strings.HasPrefix(pipe, "pipe:") || !copier.isAlive() {
		return
	}

	for _, pid := range procfs.PIDs() {
		if descriptor(pid, "1") == pipe || descriptor(pid, "2") == pipe {
			id := processID{pid, inspectProcess(pid).start}
			repeatUntilGone(func() bool { return id.isAlive() && unix.Kill(pid, unix.SIGKILL) == nil })
			id.reap()
		}
	}
}
