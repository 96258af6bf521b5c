package userns

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// visitor is a process that stays in a user namespace while its parent opens or maps that. The kernel lets only a
// process with one thread enter a user namespace, which no Go program is. So a visitor is a fork that makes a few
// system calls, and never returns to Go's runtime.
type visitor struct {
	pid    int
	socket *os.File // brings a byte with the errno of each step; a byte to it begins the second step
}

// startVisitor returns once the visitor is in user or, if that is nil, in a new user namespace that belongs to owner.
// flags are those for [visitor.unshare].
func startVisitor(user *os.File, owner uint32, flags uintptr) (*visitor, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}

	userFD := -1
	if user != nil {
		userFD = int(user.Fd())
	}

	v := &visitor{socket: os.NewFile(uintptr(pair[0]), "visitor")}
	v.pid, err = forkWithoutSignals(userFD, pair[1], owner, flags)
	runtime.KeepAlive(user)
	unix.Close(pair[1])
	if err != nil {
		v.socket.Close()
		return nil, err
	}

	if err := v.awaitStep(); err != nil {
		v.end()
		return nil, fmt.Errorf("entering a user namespace: %w", err)
	}

	return v, nil
}

// unshare has the visitor make its other namespaces.
func (v *visitor) unshare() error {
	_, err := v.socket.Write([]byte{0})
	if err == nil {
		err = v.awaitStep()
	}
	if err != nil {
		return fmt.Errorf("making namespaces within a user namespace: %w", err)
	}
	return nil
}

func (v *visitor) awaitStep() error {
	var errno [1]byte
	if _, err := io.ReadFull(v.socket, errno[:]); err != nil {
		return fmt.Errorf("the process that does so has ended: %w", err)
	}
	if errno[0] != 0 {
		return unix.Errno(errno[0])
	}
	return nil
}

func (v *visitor) end() {
	v.socket.Close()
	_ = unix.Kill(v.pid, unix.SIGKILL) // nobody else reaps it, so the pid is still its own

	for {
		if _, err := unix.Wait4(v.pid, nil, unix.WALL, nil); !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// forkWithoutSignals keeps Go's signal handlers from running in the child.
func forkWithoutSignals(user, socket int, owner uint32, flags uintptr) (pid int, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var all, before unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	if err := unix.PthreadSigmask(unix.SIG_SETMASK, &all, &before); err != nil {
		return 0, os.NewSyscallError("sigprocmask", err)
	}
	defer unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil) //nolint:errcheck // it has just worked

	child, errno := forkVisitor(user, uintptr(socket), uintptr(owner), flags, new(byte))
	if errno != 0 {
		return 0, os.NewSyscallError("clone", errno)
	}

	return int(child), nil
}

// forkVisitor returns only in the parent. The child must not allocate, grow its stack or be preempted, so it calls
// nothing but RawSyscall6. Its end sends no SIGCHLD, which hides it from a reaper that waits for any child.
//
//go:nosplit
//go:norace
//go:nocheckptr
func forkVisitor(user int, socket, owner, flags uintptr, buffer *byte) (uintptr, syscall.Errno) {
	pid, _, errno := syscall.RawSyscall6(unix.SYS_CLONE, 0, 0, 0, 0, 0, 0)
	if errno != 0 || pid != 0 {
		return pid, errno
	}

	if user >= 0 {
		// It has a copy of its parent's memory, which is not for the namespace's processes.
		_, _, _ = syscall.RawSyscall6(unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0, 0, 0, 0, 0)
		_, _, errno = syscall.RawSyscall6(unix.SYS_SETNS, uintptr(user), unix.CLONE_NEWUSER, 0, 0, 0, 0)
	} else {
		// The kernel counts inotify instances, queued signals and the like of all the namespace's users for its owner
		// too. As root's, they would be missing for the machine and for all other such pods. The capabilities stay,
		// since a machine may allow no user namespace without them. Where the call has IDs of 16 bits, as on 386 and
		// arm, the owner is root all the same.
		const keepCapabilities, unchanged = 1 << 2, ^uintptr(0) // SECBIT_NO_SETUID_FIXUP
		_, _, errno = syscall.RawSyscall6(unix.SYS_PRCTL, unix.PR_SET_SECUREBITS, keepCapabilities, 0, 0, 0, 0)
		if errno == 0 {
			_, _, _ = syscall.RawSyscall6(unix.SYS_SETRESUID, unchanged, owner, unchanged, 0, 0, 0)
		}
		_, _, errno = syscall.RawSyscall6(unix.SYS_UNSHARE, unix.CLONE_NEWUSER, 0, 0, 0, 0, 0)
	}

	// With the parent's end of the socket it would outlive a parent that is killed, and hold that one's locks.
	if errno == 0 && socket > 0 {
		_, _, errno = syscall.RawSyscall6(unix.SYS_CLOSE_RANGE, 0, socket-1, 0, 0, 0, 0)
	}
	if errno == 0 {
		_, _, errno = syscall.RawSyscall6(unix.SYS_CLOSE_RANGE, socket+1, 1<<32-1, 0, 0, 0, 0)
	}

	*buffer = byte(errno)
	_, _, _ = syscall.RawSyscall6(unix.SYS_WRITE, socket, uintptr(unsafe.Pointer(buffer)), 1, 0, 0, 0)
	if errno == 0 {
		_, _, _ = syscall.RawSyscall6(unix.SYS_READ, socket, uintptr(unsafe.Pointer(buffer)), 1, 0, 0, 0)

		// So that /dev/mqueue belongs to the namespace's root.
		_, _, _ = syscall.RawSyscall6(unix.SYS_SETFSGID, 0, 0, 0, 0, 0, 0)
		_, _, _ = syscall.RawSyscall6(unix.SYS_SETFSUID, 0, 0, 0, 0, 0, 0)
		_, _, errno = syscall.RawSyscall6(unix.SYS_UNSHARE, flags, 0, 0, 0, 0, 0)

		*buffer = byte(errno)
		_, _, _ = syscall.RawSyscall6(unix.SYS_WRITE, socket, uintptr(unsafe.Pointer(buffer)), 1, 0, 0, 0)
		_, _, _ = syscall.RawSyscall6(unix.SYS_READ, socket, uintptr(unsafe.Pointer(buffer)), 1, 0, 0, 0)
	}

	for {
		_, _, _ = syscall.RawSyscall6(unix.SYS_EXIT_GROUP, 0, 0, 0, 0, 0, 0)
	}
}
