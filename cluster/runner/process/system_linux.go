package process

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/netns"
	"golang.org/x/sys/unix"
)

var bootID = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without /proc no process is found at all
	return string(bytes.TrimSpace(id))
})

func inspectProcess(pid int) processState {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // the name before may contain anything
	const state, threads, startTime = 0, 17, 19                               // proc_pid_stat(5), counted from the third
	if len(fields) <= startTime {
		return processState{}
	}
	// The first thread is a zombie while the others still hold the process's files.
	ended := fields[state] == "X" || fields[state] == "Z" && fields[threads] == "1"
	return processState{start: bootID() + "/" + fields[startTime], ended: ended}
}

// killSessions sends SIGKILL to the processes of the sessions with these leaders, and reports whether there were any.
func killSessions(leaders []int) (found bool) {
	for _, leader := range leaders {
		_ = unix.Kill(-leader, unix.SIGKILL) // at one stroke, which no fork escapes
	}
	proc, err := os.Open("/proc")
	if err != nil {
		return false
	}
	defer proc.Close()
	names, _ := proc.Readdirnames(0)
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		if session, err := unix.Getsid(pid); err == nil && slices.Contains(leaders, session) && !inspectProcess(pid).ended {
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

// startInPod starts cmd in the pod's network namespace, if it has one, and there with the pod's resolv.conf. A child gets the
// namespaces of the thread that forks it.
func startInPod(cmd *exec.Cmd, r runner.Running) error {
	start := func() error {
		if err := cmd.Start(); err != nil {
			return fmt.Errorf("cluster: starting a process in %s: %w", cmd.Dir, err)
		}
		return nil
	}
	if r.NetNS == "" {
		return start()
	}
	resolvConf, err := writePodResolvConf(r)
	if err != nil {
		return fmt.Errorf("cluster: writing the pod's resolv.conf: %w", err)
	}
	target, err := os.Open(r.NetNS)
	if err != nil {
		return fmt.Errorf("cluster: opening the pod's namespace: %w", err)
	}
	defer target.Close()
	own, err := netns.Self()
	if err != nil {
		return err
	}
	defer own.Close()
	return own.Do(func() error { // on a thread that is thrown away
		if err := unix.Setns(int(target.Fd()), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("cluster: entering the pod's namespace: %w", err)
		}
		if resolvConf != "" {
			if err := mountResolvConf(resolvConf); err != nil {
				return fmt.Errorf("cluster: mounting the pod's %s: %w", systemResolvConf, err)
			}
		}
		return start()
	})
}

const systemResolvConf = "/etc/resolv.conf"

// mountResolvConf gives the calling thread a mount namespace that still receives the machine's mounts, but passes none back.
func mountResolvConf(file string) error {
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return os.NewSyscallError("mount", err)
	}
	return os.NewSyscallError("mount", unix.Mount(file, systemResolvConf, "", unix.MS_BIND, ""))
}

// writePodResolvConf returns the path of the pod's resolv.conf, or "" if it is to use the machine's.
func writePodResolvConf(r runner.Running) (string, error) {
	text := r.DNS.ResolvConf()
	if text == nil {
		return "", nil
	}
	if _, err := os.Stat(systemResolvConf); err != nil {
		r.Agent.WarnOnce(systemResolvConf, "processes get no resolv.conf, since there is none to mount it on", "error", err)
		return "", nil
	}
	path := filepath.Join(r.StateDir, "resolv.conf")
	if old, _ := os.ReadFile(path); bytes.Equal(old, text) { // a probe must not empty the file under the pod
		return path, nil
	}
	if err := os.WriteFile(path, text, 0o644); err != nil {
		return "", err
	}
	return path, os.Chmod(path, 0o644) // whatever the umask, since the pod may be another user's
}
