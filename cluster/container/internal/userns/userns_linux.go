package userns

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"
)

// lifelineEnv has the number of a pipe from the outer process. It brings one byte when the IDs are mapped, and ends
// with that process.
const lifelineEnv = "CLUSTERPARTS_USERNS_FD"

// Enter returns at once for root. Otherwise it starts the program again in a user namespace, returns nil there, and
// ends this process as that one ends. If there can be no such namespace, it returns why.
func Enter() error {
	if lifeline, err := strconv.Atoi(os.Getenv(lifelineEnv)); err == nil {
		return settle(lifeline)
	}

	if os.Geteuid() == 0 {
		return nil
	}

	cmd, lifeline, err := startInner(true)
	if err != nil {
		cmd, lifeline, err = startInner(false)
	}
	if err != nil {
		return fmt.Errorf("%w (%w); see the sysctls user.max_user_namespaces, kernel.unprivileged_userns_clone and "+
			"kernel.apparmor_restrict_unprivileged_userns", os.ErrPermission, err)
	}

	code := relaySignals(cmd)
	lifeline.Close()
	os.Exit(code)
	return nil
}

// writeMap runs newuidmap or newgidmap for a process.
func writeMap(program string, pid int, ranges []string) error {
	args := slices.Concat([]string{strconv.Itoa(pid)}, ranges)
	if err := exec.Command(program, args...).Run(); err != nil {
		return fmt.Errorf("running %s: %w", program, err)
	}
	return nil
}

// startInner maps the user to root and, if asked, its subordinate IDs to the others.
func startInner(subordinate bool) (cmd *exec.Cmd, lifeline *os.File, err error) {
	var maps [][]string
	cmd = &exec.Cmd{Path: "/proc/self/exe", Args: os.Args, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER}
	if !subordinate {
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	} else {
		maps, err = planMaps()
		if err != nil {
			return nil, nil, err
		}
	}

	// The pipe is inherited under its own number, so that what the program has inherited keeps its numbers too.
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, os.NewSyscallError("pipe", err)
	}
	defer unix.Close(pipe[0])

	lifeline = os.NewFile(uintptr(pipe[1]), "lifeline")
	cmd.Env = append(os.Environ(), fmt.Sprint(lifelineEnv, "=", pipe[0]))
	if _, err = unix.FcntlInt(uintptr(pipe[0]), unix.F_SETFD, 0); err == nil {
		err = cmd.Start()
	}

	for _, args := range maps {
		if err == nil {
			err = writeMap(args[0], cmd.Process.Pid, args[1:])
		}
	}

	if err == nil && subordinate {
		_, err = lifeline.Write([]byte{0})
	}

	if err != nil {
		if cmd.Process != nil {
			_, _ = cmd.Process.Kill(), cmd.Wait() // it has done nothing yet
		}
		lifeline.Close()
		return nil, nil, err
	}

	return cmd, lifeline, nil
}

// planMaps returns the commands newuidmap and newgidmap, without the pid.
func planMaps() (commands [][]string, err error) {
	for _, kind := range []struct {
		program string
		own     int
		ranges  func() ([]user.SubID, error)
	}{{"newuidmap", os.Geteuid(), user.CurrentUserSubUIDs}, {"newgidmap", os.Getegid(), user.CurrentUserSubGIDs}} {
		ranges, err := kind.ranges()
		if err != nil || len(ranges) == 0 {
			return nil, errors.Join(errors.New("no subordinate IDs"), err)
		}
		args, next := []string{kind.program, "0", strconv.Itoa(kind.own), "1"}, int64(1)
		for _, r := range ranges {
			args, next = append(args, fmt.Sprint(next), fmt.Sprint(r.SubID), fmt.Sprint(r.Count)), next+r.Count
		}
		commands = append(commands, args)
	}

	return commands, nil
}

// relaySignals returns the exit code of the inner process.
func relaySignals(cmd *exec.Cmd) int {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT, unix.SIGQUIT, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2)
	go func() {
		for s := range signals {
			group, err := unix.IoctlGetInt(0, unix.TIOCGPGRP)
			fromKeyboard := (s == unix.SIGINT || s == unix.SIGQUIT) && err == nil && group == unix.Getpgrp()
			if !fromKeyboard {
				// Else it has it too.
				_ = cmd.Process.Signal(s)
			}
		}
	}()

	_ = cmd.Wait() // the state has it
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return 128 + int(status.Signal())
	}

	return cmd.ProcessState.ExitCode()
}

// settle runs in the inner process.
func settle(lifeline int) error {
	if !hasCapabilities() && readsByte(lifeline) { // only an exec after the mapping gives root its capabilities
		return os.NewSyscallError("exec", unix.Exec("/proc/self/exe", os.Args, os.Environ()))
	}

	unix.CloseOnExec(lifeline)
	// The kernel kills this process when the pipe ends. A parent-death signal would be lost with the thread that has
	// asked for it.
	for _, setting := range [][2]int{
		{unix.F_SETOWN, os.Getpid()},
		{unix.F_SETSIG, int(unix.SIGKILL)},
		{unix.F_SETFL, unix.O_ASYNC},
	} {
		if _, err := unix.FcntlInt(uintptr(lifeline), setting[0], setting[1]); err != nil {
			return os.NewSyscallError("fcntl", err)
		}
	}

	if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(lifeline)}}, 0); n > 0 { // it has ended already
		os.Exit(1)
	}

	if !hasCapabilities() {
		return fmt.Errorf(
			"%w: the user namespace gives no capabilities; see the sysctl kernel.apparmor_restrict_unprivileged_userns",
			os.ErrPermission,
		)
	}

	return os.Unsetenv(lifelineEnv)
}

// readsByte waits for the mapping if that is still to come, or was made after this program had been started.
func readsByte(lifeline int) bool {
	timeout := -1
	if os.Geteuid() == 0 {
		timeout = 5000 // ms; the byte follows the mapping of groups, or was read before the exec
	}

	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(lifeline), Events: unix.POLLIN}}, timeout)
		if !errors.Is(err, unix.EINTR) {
			if n > 0 {
				n, _ = unix.Read(lifeline, make([]byte, 1))
			}
			return n == 1
		}
	}
}

func hasCapabilities() bool {
	var sets [2]unix.CapUserData
	return unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]) == nil &&
		sets[0].Effective&(1<<unix.CAP_SYS_ADMIN) != 0
}

// IDs are the users and groups that exist for this process.
type IDs struct {
	Nested        bool // it is in a user namespace
	MaySetGroups  bool
	users, groups []user.IDMap
}

// Current returns them. Call it after [Enter].
var Current = sync.OnceValue(func() IDs {
	users, _ := user.CurrentProcessUIDMap() // a kernel without user namespaces has none of the three files
	groups, _ := user.CurrentProcessGIDMap()
	setgroups, _ := os.ReadFile("/proc/self/setgroups")
	text, _ := os.ReadFile("/proc/self/uid_map")
	nested := len(text) > 0 && strings.Join(strings.Fields(string(text)), " ") != "0 0 4294967295"
	return IDs{Nested: nested, MaySetGroups: !bytes.HasPrefix(setgroups, []byte("deny")), users: users, groups: groups}
})

// HasUser reports whether a process can be that user.
func (m IDs) HasUser(id int) bool { return !m.Nested || contains(m.users, id) }

// HasGroup reports whether a process can be in that group.
func (m IDs) HasGroup(id int) bool { return !m.Nested || contains(m.groups, id) }

func contains(ranges []user.IDMap, id int) bool {
	return slices.ContainsFunc(ranges, func(r user.IDMap) bool { return int64(id) >= r.ID && int64(id) < r.ID+r.Count })
}
