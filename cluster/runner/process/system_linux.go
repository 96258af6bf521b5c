package process

import (
	"bytes"
	"context"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"golang.org/x/sys/unix"
)

// readStatFields returns those of proc_pid_stat(5) from the third on, and none if there is no such process.
func readStatFields(pid int) []string {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	return strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // the name before may contain anything
}

func inspectProcess(pid int) processState {
	fields := readStatFields(pid)
	const state, threads, startTime = 0, 17, 19 // proc_pid_stat(5), counted from the third
	if len(fields) <= startTime {
		return processState{}
	}
	// The first thread is a zombie while the others still hold the process's files.
	ended := fields[state] == "X" || fields[state] == "Z" && fields[threads] == "1"
	return processState{start: bootid.Read() + "/" + fields[startTime], ended: ended}
}

// killSessions sends SIGKILL to the processes of the sessions with these leaders, and reports whether there were any.
func killSessions(leaders []int) (found bool) {
	for _, leader := range leaders {
		_ = unix.Kill(-leader, unix.SIGKILL) // at one stroke, which no fork escapes
	}

	for _, pid := range listPIDs() {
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

// raiseOOMScore has the kernel kill the pod before the node, and as Kubernetes does, first those that have requested no
// memory.
func raiseOOMScore(pid int, r runner.Running) {
	score := 1000
	if r.Requests["memory"] > 0 {
		text, _ := os.ReadFile("/proc/self/oom_score_adj")
		own, _ := strconv.Atoi(string(bytes.TrimSpace(text)))
		score = min(max(own, 0)+900, 1000)
	}

	err := os.WriteFile(procPath(pid, "oom_score_adj"), []byte(strconv.Itoa(score)), 0)
	if err != nil && (processID{pid, inspectProcess(pid).start}).isAlive() {
		r.Agent.WarnOnce("OOM score", "pods have the OOM score of the node", "pod", r.Key(), "error", err)
	}
}
