//go:build unix

package gateway

import (
	"net"
	"syscall"
)

// newSocketPeeker returns a function that reports without waiting whether a socket is open and has nothing to read. It returns nil
// for a connection that is not the system's.
func newSocketPeeker(conn net.Conn) func() bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}
	var buffer [1]byte
	var peekErr error
	peek := func(fd uintptr) { _, _, peekErr = syscall.Recvfrom(int(fd), buffer[:], syscall.MSG_PEEK) } // Go's sockets do not block
	return func() bool { return raw.Control(peek) == nil && peekErr == syscall.EAGAIN }                 //nolint:errorlint // a bare Errno
}
