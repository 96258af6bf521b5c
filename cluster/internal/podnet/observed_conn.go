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
	if packets, ok := c.(datagramConn); ok {
		return observedDatagrams{observed, packets}
	}

	return observed
}

func isClosed(c net.Conn) bool {
	switch c := c.(type) {
	case interface{ wasClosed() bool }:
		return c.wasClosed()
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

func (c *observedConn) wasClosed() bool { return c.closed.Load() }

type writeCloser interface{ CloseWrite() error }

// observedStream can be closed in one direction.
type observedStream struct {
	*observedConn
	writeCloser
}

type datagramConn interface {
	ReadFrom(p []byte) (int, net.Addr, error)
	WriteTo(p []byte, addr net.Addr) (int, error)
}

// observedDatagrams is a net.PacketConn, by which resolvers tell datagrams from streams.
type observedDatagrams struct {
	*observedConn
	datagramConn
}
