package keeper

import (
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// ResizeTerminal does nothing to a terminal that is closed.
func ResizeTerminal(terminal *os.File, size workload.TerminalSize) {
	if raw, err := terminal.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: size.Width, Row: size.Height})
		})
	}
}

// delayProgram keeps the program of a command from running until crun has ended. crun sets the size of the terminal
// while its grandchild starts the program, and often comes second. So that process is traced up to its exec.
//
// crun must not fork before delayProgram returns. If the machine forbids tracing, the size may come a moment late.
func delayProgram(crun *process) {
	// A filter such as systemd's SystemCallFilter could kill the keeper for the attempt.
	if mode, _ := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0); mode != 0 {
		return
	}

	seized := make(chan struct{}, 2)
	go func() {
		_ = overlay.OnThread(func() error { // the thread's end lets the traced process go
			const options = unix.PTRACE_O_TRACEFORK | unix.PTRACE_O_TRACEEXEC
			_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_SEIZE, uintptr(crun.pid), 0, options, 0, 0)
			seized <- struct{}{}
			if errno == 0 {
				traceToExec(crun)
			}
			return nil
		})
		seized <- struct{}{} // there may have been no thread
	}()

	<-seized
}

// traceToExec follows the youngest descendant, and returns when crun has ended. It polls, since only the reaper waits.
// A request fails only if its process has been killed.
func traceToExec(crun *process) {
	for pid := crun.pid; !chans.IsClosed(crun.ended); {
		var stop unix.Siginfo
		_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GETSIGINFO, uintptr(pid), 0,
			uintptr(unsafe.Pointer(&stop)), 0, 0)

		switch event := stop.Code >> 8; {
		case errno != 0: // it has not stopped
			time.Sleep(time.Millisecond)
		case event == unix.PTRACE_EVENT_FORK:
			child, _ := unix.PtraceGetEventMsg(pid)
			_ = unix.PtraceDetach(pid)
			pid = int(child)
		case event == unix.PTRACE_EVENT_EXEC && pid != crun.pid: // crun also starts a copy of itself
			<-crun.ended
		case event > 0:
			_ = unix.PtraceCont(pid, 0)
		default:
			_ = unix.PtraceCont(pid, int(stop.Signo))
		}
	}
}
