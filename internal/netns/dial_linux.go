package netns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// DialContext dials from the namespace. The host in the address is an IP address: names would be looked up elsewhere,
// in the process's own namespace.
func (ns *NS) DialContext(ctx context.Context, network, address string) (c net.Conn, err error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, fmt.Errorf("netns: dialling: %w", err)
	}
	if to.Addr().Zone() == "" {
		return (&net.Dialer{Control: ns.replaceSocket}).DialContext(ctx, network, address)
	}

	err = ns.Do(func() (err error) { // the zone names an interface of the namespace
		c, err = (&net.Dialer{}).DialContext(ctx, network, address)
		return err
	})

	return c, err
}

// DialMarked is like DialContext, for a socket whose packets have a mark. The address must have no zone. Setting a mark
// needs CAP_NET_ADMIN.
func (ns *NS) DialMarked(ctx context.Context, network string, to netip.AddrPort, mark uint32) (net.Conn, error) {
	prepare := func(network, address string, c syscall.RawConn) error {
		err := ns.replaceSocket(network, address, c)
		if err != nil {
			return err
		}

		controlErr := c.Control(func(fd uintptr) {
			err = os.NewSyscallError("setsockopt",
				unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, int(mark)))
		})
		return errors.Join(controlErr, err)
	}

	return (&net.Dialer{Control: prepare}).DialContext(ctx, network, to.String())
}

// replaceSocket puts a socket of the namespace in the place of one that package net is about to connect. So no thread
// is made, and none waits for the connection.
func (ns *NS) replaceSocket(network, _ string, c syscall.RawConn) error {
	family, kind := unix.AF_INET, unix.SOCK_STREAM
	if strings.HasSuffix(network, "6") {
		family = unix.AF_INET6
	}
	if strings.HasPrefix(network, "udp") {
		kind = unix.SOCK_DGRAM
	}

	fd := -1
	err := ns.visitBriefly(func() (err error) {
		fd, err = unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return os.NewSyscallError("socket", err)
	})

	if err != nil {
		return fmt.Errorf("netns: entering: %w", err)
	}
	defer unix.Close(fd)

	if kind == unix.SOCK_DGRAM {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BROADCAST, 1) // as package net does
	}

	controlErr := c.Control(func(own uintptr) {
		err = os.NewSyscallError("dup3", unix.Dup3(fd, int(own), unix.O_CLOEXEC))
	})

	return errors.Join(controlErr, err)
}

// visitBriefly runs f in the namespace, on a thread that then returns to its own or, if it may not, ends.
func (ns *NS) visitBriefly(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // see onDisposableThread
			defer runtime.UnlockOSThread()
			done <- ns.visitBriefly(f)
			return
		}

		home, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			runtime.UnlockOSThread()
			done <- os.NewSyscallError("open /proc/thread-self/ns/net", err)
			return
		}

		if err = ns.enterOnThread(); err == nil {
			err = f()
		}

		if unix.Setns(home, unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread()
		}

		unix.Close(home)
		done <- err
	}()

	return <-done
}
