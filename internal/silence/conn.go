package silence

import (
	"errors"
	"net"
	"sync/atomic"
)

// Conn is a connection that a [Monitor] watches. After the Monitor has aborted the connection, Read and Write return a
// *net.OpError that wraps the cause.
type Conn struct {
	net.Conn
	monitor *Monitor

	hasRead, hasWritten atomic.Bool // since the last tick
	cause               atomic.Pointer[error]

	// Guarded by monitor.mu.
	sensor       sensor
	keepAlive    keepAlive
	isAccepted   bool // the server has sent data, so the connection is not stuck in its backlog
	awaitsAck    bool // it has written data that may be unacknowledged
	quietTicks   int  // in a row, with data unacknowledged and nothing heard
	probesPassed int  // ticks among those in which a dial got a response
}

func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.hasRead.Store(true)
	}
	return n, c.explainError("read", err)
}

func (c *Conn) Write(p []byte) (int, error) {
	c.hasWritten.Store(true)
	n, err := c.Conn.Write(p)
	c.hasWritten.Store(true) // a tick may have come in between
	return n, c.explainError("write", err)
}

func (c *Conn) explainError(op string, err error) error {
	if err == nil || c.Cause() == nil {
		return err
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: c.Cause()}
}

// Cause returns why the connection was aborted, or nil.
func (c *Conn) Cause() error {
	if cause := c.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

// IsFrom reports whether m has dialed the connection.
func (c *Conn) IsFrom(m *Monitor) bool { return c.monitor == m }

// NetConn returns the connection that c wraps.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// CloseWrite closes the sending side, if the wrapped connection can.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Close closes the connection.
func (c *Conn) Close() error {
	c.Unwatch()
	return c.Conn.Close()
}

// Unwatch takes the connection from its Monitor, which then never aborts it. Unwatch is for a connection that has
// switched from HTTP to another protocol.
func (c *Conn) Unwatch() {
	m := c.monitor
	m.mu.Lock()
	defer m.mu.Unlock()

	c.setKeepAlive(keepAliveOwn)
	delete(m.conns, c)
	if m.witness == c {
		m.witness = nil
	}
}

// setKeepAlive needs monitor.mu.
func (c *Conn) setKeepAlive(mode keepAlive) {
	if c.keepAlive != mode {
		c.keepAlive = mode
		c.sensor.setKeepAlive(mode)
	}
}

// Abort resets the connection, so that the kernel does not deliver a request later that has been reported as failed.
func (c *Conn) Abort(cause error) {
	c.cause.CompareAndSwap(nil, &cause)
	if socket, ok := c.Conn.(interface{ SetLinger(int) error }); ok {
		_ = socket.SetLinger(0) // it fails only on a closed connection
	}
	c.Close()
}
