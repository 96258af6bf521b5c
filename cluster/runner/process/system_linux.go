package process

import (
	"context"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"golang.org/x/sys/unix"
)

func inspectProcess(pid int) processState {
	stat := procfs.ReadStat(pid)
	if stat.Start == "" {
		return processState{}
	}
	return processState{start: bootid.Read() + "/" + stat.Start, ended: stat.HasEnded()}
}

// killSessions sends SIGKILL to the processes of the sessions with these leaders, and reports whether there were any.
func killSessions(leaders []int) (found bool) {
	for _, leader := range leaders {
		_ = unix.Kill(-leader, unix.SIGKILL) // at one stroke, which no fork escapes
	}

	for _, pid := range procfs.PIDs() {
		session, err := unix.Getsid(pid)
		if err == nil && slices.Contains(leaders, session) && !inspectProcess(pid).ended {
			found = unix.Kill(pid, unix.SIGKILL) == nil || found
		}
	}

	return found
}

// awaitForeignProcess returns when a process that need not be a child has ended, or ctx has.
func awaitForeignProcess(ctx context.Context, id processID) {
	defer pollProcess(ctx, id, 100*time.Millisecond) // before Linux 5.3 there is no pidfd
	fd, err := unix.PidfdOpen(id.PID, 0)
	if err != nil {
		return
	}

	_ = unix.SetNonblock(fd, true) // if that fails, so does the Read
	f := os.NewFile(uintptr(fd), "pidfd")
	defer f.Close()
	defer context.AfterFunc(ctx, func() { f.Close() })()

	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Read(func(uintptr) bool { return !id.isAlive() })
	}
}

// raiseOOMScore has the kernel kill the pod before the node.
func raiseOOMScore(pid int, r runner.Running) {
	score := procfs.OOMScore(r.Requests["memory"], r.Priority, false) // a process may have no cgroup
	err := os.WriteFile(procfs.Path(pid, "oom_score_adj"), []byte(strconv.Itoa(score)), 0)
	if err != nil && (processID{pid, inspectProcess(pid).start}).isAlive() {
		r.Agent.WarnOnce("OOM score", "pods have the OOM score of the node", "pod", r.Key(), "error", err)
	}
}
