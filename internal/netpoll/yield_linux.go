package netpoll

import (
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Yielder belongs to one goroutine, but any may close it. It holds a file descriptor.
type Yielder struct {
	event   *os.File
	raw     syscall.RawConn // nil: the process was out of descriptors
	wait    func(fd uintptr) bool
	waiting bool
}

// NewYielder returns a Yielder, which must be closed.
func NewYielder() *Yielder {
	y := &Yielder{}
	if fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC); err == nil {
		y.event, y.wait = os.NewFile(uintptr(fd), "eventfd"), y.signalOnce
		y.raw, _ = y.event.SyscallConn() // it fails only for a nil file
	}
	return y
}

// Yield parks the caller on the network poller, for an event that is already pending.
func (y *Yielder) Yield() {
	if y.raw == nil || y.raw.Read(y.wait) != nil {
		runtime.Gosched()
	}
}

// Close frees the descriptor.
func (y *Yielder) Close() { _ = y.event.Close() }

// signalOnce signals the eventfd and asks to wait on the first call, and ends the wait on the second.
func (y *Yielder) signalOnce(fd uintptr) bool {
	if y.waiting {
		y.waiting = false
		return true
	}
	one := [8]byte{1}
	_, _, errno := unix.RawSyscall(unix.SYS_WRITE, fd, uintptr(unsafe.Pointer(&one)), uintptr(len(one)))
	y.waiting = errno == 0
	return !y.waiting
}
