//go:build unix

package gateway

import (
	"net"
	"syscall"
)

// socketPeeker looks into a socket without waiting, and without taking anything out.
type socketPeeker struct{ raw syscall.RawConn }

// newSocketPeeker returns nil for a connection that is not the system's.
func newSocketPeeker(conn net.Conn) *socketPeeker {
	if socket, ok := conn.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			return &socketPeeker{raw}
		}
	}
	return nil
}

// sendIfQuiet calls send if the socket is open and has nothing to read, and reports whether it has. If send returns
// true, it then waits until there is something. The peek thus takes the place of the read in vain that would otherwise
// follow the write.
func (p *socketPeeker) sendIfQuiet(send func() (awaitAnswer bool)) (isSent bool) {
	p.raw.Read(func(fd uintptr) (isDone bool) { //nolint:errcheck // the next read fails too
		if isSent {
			return true
		}
		var buffer [1]byte
		_, _, err := syscall.Recvfrom(int(fd), buffer[:], syscall.MSG_PEEK) // Go's sockets do not block
		isSent = err == syscall.EAGAIN                                      //nolint:errorlint // a bare Errno
		return !isSent || !send()
	})

	return isSent
}

// isDisconnected reports whether a socket has been reset, or has ended in both directions.
func isDisconnected(conn net.Conn) (is bool) {
	p := newSocketPeeker(conn)
	if p == nil {
		return false
	}

	p.raw.Control(func(fd uintptr) { //nolint:errcheck // then the tunnel is closed already
		_, err := syscall.Getpeername(int(fd))
		is = err == syscall.ENOTCONN //nolint:errorlint // a bare Errno
	})

	return is
}
