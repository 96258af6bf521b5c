package process

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"golang.org/x/sys/unix"
)

// capabilityNames are in the order of their numbers.
const capabilityNames = `CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE
	NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE
	SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM
	BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE`

// containerCapabilities are those that container runtimes grant by default.
const containerCapabilities uint64 = 1<<unix.CAP_CHOWN | 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER | 1<<unix.CAP_FSETID |
	1<<unix.CAP_KILL | 1<<unix.CAP_SETGID | 1<<unix.CAP_SETUID | 1<<unix.CAP_SETPCAP | 1<<unix.CAP_NET_BIND_SERVICE |
	1<<unix.CAP_NET_RAW | 1<<unix.CAP_SYS_CHROOT | 1<<unix.CAP_MKNOD | 1<<unix.CAP_AUDIT_WRITE | 1<<unix.CAP_SETFCAP

// parseCapabilities returns those that are named one by one, and whether "ALL" and any unknown name are among the names.
func parseCapabilities(names []string) (set uint64, all, unknown bool) {
	for _, name := range names {
		name = strings.TrimPrefix(strings.ToUpper(name), "CAP_")
		switch number := slices.Index(strings.Fields(capabilityNames), name); {
		case name == "ALL":
			all = true
		case number < 0:
			unknown = true
		default:
			set |= 1 << number
		}
	}
	return set, all, unknown
}

// keptCapabilities follows the order of containerd: add all, drop all, add, drop.
func keptCapabilities(s workload.Security) uint64 {
	add, addAll, _ := parseCapabilities(s.AddCapabilities)
	drop, dropAll, _ := parseCapabilities(s.DropCapabilities)
	kept := containerCapabilities
	if dropAll {
		kept = 0
	} else if addAll {
		kept = ^uint64(0)
	}
	return (kept | add) &^ drop
}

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
	if _, _, unknown := parseCapabilities(s.DropCapabilities); unknown {
		judge(workload.GuardCapabilities, false, "a capability that it drops has an unknown name")
	} else {
		judge(workload.GuardCapabilities, mayDrop, "the node has capabilities, but not CAP_SETPCAP")
	}
	for _, guard := range []string{workload.GuardReadOnlyRoot, workload.GuardReadOnlyClaims} {
		judge(guard, mayDrop && mayMountReadOnly(), "a read-only mount needs a node with CAP_SYS_ADMIN, and Linux 5.12")
	}
}

// dropPrivileges limits what the programs that the calling thread starts can have. The thread keeps its own capabilities, which it
// needs to change the child's user.
func dropPrivileges(s workload.Security, changesUser bool) error {
	limited := limitsCapabilities(s)
	if limited && hasCapability(unix.CAP_SETPCAP) {
		for number, kept := 0, keptCapabilities(s); number < 64; number++ {
			if kept&(1<<number) != 0 {
				continue
			}
			if err := unix.Prctl(unix.PR_CAPBSET_DROP, uintptr(number), 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) { // beyond the last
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
