package process

import (
	"errors"
	"os"
	"runtime"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/capability"
	"golang.org/x/sys/unix"
)

// limitsCapabilities is also true with a mount that is read-only, which root could otherwise mount again for writing.
func limitsCapabilities(s workload.Security) bool {
	return len(s.DropCapabilities) > 0 || s.ReadOnlyRoot || len(s.ReadOnlyClaims) > 0
}

func readCapabilities() (header unix.CapUserHeader, sets [2]unix.CapUserData) {
	header.Version = unix.LINUX_CAPABILITY_VERSION_3
	_ = unix.Capget(&header, &sets[0]) // then it has none
	return header, sets
}

func hasCapability(number int) bool {
	_, sets := readCapabilities()
	return sets[number/32].Effective&(1<<(number%32)) != 0
}

func mayChangeUser() bool { return hasCapability(unix.CAP_SETUID) && hasCapability(unix.CAP_SETGID) }

func isUnprivileged() bool {
	_, sets := readCapabilities()
	return os.Geteuid() != 0 && sets[0].Permitted|sets[1].Permitted == 0
}

// These try, since a security module or a filter of system calls may forbid what the capabilities allow.
var (
	mayMount = sync.OnceValue(func() bool { return onDisposableThread(unshareMounts) == nil })

	mayMountReadOnly = sync.OnceValue(func() bool {
		return onDisposableThread(func() error {
			if err := unshareMounts(); err != nil {
				return err
			}
			return makeReadOnly("/")
		}) == nil
	})
)

// judgeConfinement tells judge about the guards that need more than a user.
func judgeConfinement(s workload.Security, judge func(guard string, holds bool, otherwise string)) {
	judge(workload.GuardNoNewPrivileges, true, "")
	if !limitsCapabilities(s) {
		return
	}

	mayDrop := hasCapability(unix.CAP_SETPCAP) || isUnprivileged()
	if _, _, unknown := capability.Parse(s.DropCapabilities); len(unknown) > 0 {
		judge(workload.GuardCapabilities, false, "a capability that it drops has an unknown name")
	} else {
		judge(workload.GuardCapabilities, mayDrop, "the node has capabilities, but not CAP_SETPCAP")
	}

	for _, guard := range []string{workload.GuardReadOnlyRoot, workload.GuardReadOnlyClaims} {
		judge(guard, mayDrop && mayMountReadOnly(), "a read-only mount needs a node with CAP_SYS_ADMIN, and Linux 5.12")
	}
}

// dropPrivileges limits what the programs that the calling thread starts can have. The thread keeps its own
// capabilities, which it needs to change the child's user.
func dropPrivileges(s workload.Security, changesUser bool) error {
	limited := limitsCapabilities(s)
	if limited && hasCapability(unix.CAP_SETPCAP) {
		for number, kept := 0, capability.Kept(s.AddCapabilities, s.DropCapabilities); number < 64; number++ {
			if kept.Has(number) {
				continue
			}
			err := unix.Prctl(unix.PR_CAPBSET_DROP, uintptr(number), 0, 0, 0)
			if err != nil && !errors.Is(err, unix.EINVAL) {
				// Beyond the last.
				return os.NewSyscallError("prctl", err)
			}
		}
	}

	if limited || changesUser { // this clears the ambient ones too
		header, sets := readCapabilities()
		sets[0].Inheritable, sets[1].Inheritable = 0, 0
		if err := unix.Capset(&header, &sets[0]); err != nil {
			return os.NewSyscallError("capset", err)
		}
	}

	if s.NoNewPrivileges || len(s.DropCapabilities) > 0 && isUnprivileged() { // it has none, and so cannot gain any
		return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	}

	return nil
}

// onDisposableThread runs f on a thread that ends with it.
func onDisposableThread(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != unix.Getpid() {
			result <- f()
			return
		}
		defer runtime.UnlockOSThread() // the main thread cannot end; while it is locked, f gets another
		result <- onDisposableThread(f)
	}()

	return <-result
}
