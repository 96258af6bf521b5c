package keeper

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestKeeperSurvivesAFilterThatKillsForTracing(t *testing.T) {
	const variable = "KEEPER_TEST_FILTERED"
	if os.Getenv(variable) == "" {
		t.Setenv(variable, "1")
		if output, err := exec.Command(os.Args[0], "-test.run", t.Name()).CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, output)
		}
		return
	}

	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_PTRACE, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_KILL_PROCESS},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC,
		uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		t.Skip("the kernel takes no filter:", errno)
	}

	delayProgram(&process{pid: os.Getpid()})
}
