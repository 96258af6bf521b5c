package podnet

import (
	"net"
	"sync/atomic"
	"syscall"
)

// observeClose returns a connection that isClosed can answer for. A socket stays as it is, so that its user can still
// splice and peek.
func observeClose(c net.Conn) net.Conn {
	if _, isSocket := c.(syscall.Conn); isSocket {
		return c
	}

	observed := &observedConn{Conn: c}
	if half, ok := c.(writeCloser); ok {
		return observedStream{observed, half}
	}

	return observed
}

func isClosed(c net.Conn) bool {
	switch c := c.(type) {
	case *observedConn:
		return c.closed.Load()
	case observedStream:
		return c.closed.Load()
	case syscall.Conn:
		raw, err := c.SyscallConn()
		return err != nil || raw.Control(func(uintptr) {}) != nil
	}

	return true
}

type observedConn struct {
	net.Conn
	closed atomic.Bool
}

func (c *observedConn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}

type writeCloser interface{ CloseWrite() error }

// observedStream can be closed in one direction.
type observedStream struct {
	*observedConn
	writeCloser
}
