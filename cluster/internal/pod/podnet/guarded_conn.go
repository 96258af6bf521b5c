package podnet

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// guardedConn is a connection that carries no data while it is held. It is safe for concurrent use.
type guardedConn struct {
	net.Conn
	isStream bool
	forget   func()

	// turns counts each hold and each release, so it is odd while the connection is held. It changes under mu.
	turns atomic.Uint64

	mu                          sync.Mutex
	readDeadline, writeDeadline time.Time     // as the user has set them
	ended                       error         // net.ErrClosed or syscall.ECONNRESET, once it is closed
	changed                     chan struct{} // is closed at a change of the fields above; nil while nobody waits
}

// forUser returns c with the further methods of the connection within. It has none that moves data past a hold, apart
// from SyscallConn.
func (c *guardedConn) forUser() net.Conn {
	switch inner := c.Conn.(type) {
	case *net.TCPConn:
		return tcpSocket{guardedStream{c}, inner}
	case *net.UDPConn:
		return udpSocket{guardedPackets{guardedDatagrams{c}, inner}, inner}
	}

	if c.isStream {
		if half, ok := c.Conn.(writeCloser); ok {
			return halfClosingStream{guardedStream{c}, half}
		}
		return guardedStream{c}
	}

	if packets, ok := c.Conn.(net.PacketConn); ok {
		return guardedPackets{guardedDatagrams{c}, packets}
	}
	return guardedDatagrams{c}
}

func (c *guardedConn) isHeld() bool { return c.turns.Load()%2 == 1 }

// setHeld holds or releases c. A hold interrupts the reads of a stream, which would return the next data to arrive.
func (c *guardedConn) setHeld(isHeld bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	// A read that fails for this deadline must see that turns has changed. Only a closed connection rejects it.
	switch {
	case isHeld == c.isHeld():
	case !c.isStream:
		c.turns.Add(1)
	case isHeld:
		c.turns.Add(1)
		_ = c.Conn.SetReadDeadline(time.Unix(1, 0))
	default:
		_ = c.Conn.SetReadDeadline(c.readDeadline)
		c.turns.Add(1)
		c.wakeWaiters()
	}
}

// wakeWaiters needs mu.
func (c *guardedConn) wakeWaiters() {
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

func (c *guardedConn) Close() error {
	c.forget()
	if c.end(net.ErrClosed) { // a reset has closed the socket
		return nil
	}
	return c.Conn.Close()
}

// reset closes c so that neither end takes the stream for complete.
func (c *guardedConn) reset() {
	c.end(syscall.ECONNRESET)
	if socket, ok := c.Conn.(interface{ SetLinger(int) error }); ok {
		_ = socket.SetLinger(0) // it fails only on a closed connection
	}
	c.Conn.Close()
}

// end fails the calls that wait for a release. It precedes closing the socket, which waits for them.
func (c *guardedConn) end(cause error) (wasReset bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	wasReset = platform.IsConnReset(c.ended)
	c.ended = cause
	c.wakeWaiters()
	return wasReset
}

// guardedStream makes its calls wait while it is held, as they would if its packets were dropped.
type guardedStream struct{ *guardedConn }

func (c guardedStream) Read(p []byte) (int, error) {
	for {
		turn, err := c.awaitRelease("read", &c.readDeadline)
		if err != nil {
			return 0, err
		}

		n, err := c.Conn.Read(p)
		if err == nil || c.turns.Load() == turn {
			return n, err
		}

		switch isInterrupted := errors.Is(err, os.ErrDeadlineExceeded); {
		case !isInterrupted:
			return n, err
		case n > 0:
			return n, nil
		}
	}
}

// maxWrite is how much a Write that has begun can still send after a hold. Writes are not interrupted, since not every
// system then tells how much it has sent.
const maxWrite = 256 << 10

func (c guardedStream) Write(p []byte) (written int, err error) {
	for {
		if _, err := c.awaitRelease("write", &c.writeDeadline); err != nil {
			return written, err
		}

		n, err := c.Conn.Write(p[written:min(len(p), written+maxWrite)])
		written += n
		if err != nil || written == len(p) {
			return written, err
		}
	}
}

// awaitRelease returns the value of turns once c is not held. It reads the deadline under mu.
func (c guardedStream) awaitRelease(op string, deadline *time.Time) (turn uint64, err error) {
	for {
		turn = c.turns.Load()
		if turn%2 == 0 {
			return turn, nil
		}
		if err := c.awaitChange(turn, deadline); err != nil {
			return 0, &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
		}
	}
}

func (c guardedStream) awaitChange(turn uint64, deadline *time.Time) error {
	c.mu.Lock()
	if ended := c.ended; ended != nil || c.turns.Load() != turn {
		c.mu.Unlock()
		return ended
	}
	if c.changed == nil {
		c.changed = make(chan struct{})
	}
	changed, until := c.changed, *deadline
	c.mu.Unlock()

	var expired <-chan time.Time
	if !until.IsZero() {
		expired = time.After(time.Until(until))
	}

	select {
	case <-changed:
		return nil
	case <-expired:
		return os.ErrDeadlineExceeded
	}
}

func (c guardedStream) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

func (c guardedStream) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.readDeadline = t
	c.wakeWaiters()
	if c.isHeld() { // the release sets it
		return nil
	}
	return c.Conn.SetReadDeadline(t)
}

func (c guardedStream) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.writeDeadline = t
	c.wakeWaiters()
	return c.Conn.SetWriteDeadline(t)
}

// guardedDatagrams loses its datagrams while it is held.
type guardedDatagrams struct{ *guardedConn }

func (c guardedDatagrams) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.isHeld() {
			return n, err
		}
	}
}

func (c guardedDatagrams) Write(p []byte) (int, error) {
	if c.isHeld() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// guardedPackets is a net.PacketConn, by which resolvers tell datagrams from streams.
type guardedPackets struct {
	guardedDatagrams
	packets net.PacketConn
}

func (c guardedPackets) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		if n, from, err := c.packets.ReadFrom(p); err != nil || !c.isHeld() {
			return n, from, err
		}
	}
}

func (c guardedPackets) WriteTo(p []byte, to net.Addr) (int, error) {
	if c.isHeld() {
		return len(p), nil
	}
	return c.packets.WriteTo(p, to)
}

type writeCloser interface{ CloseWrite() error }

type halfClosingStream struct {
	guardedStream
	writeCloser
}

type socketOptions interface {
	syscall.Conn
	SetReadBuffer(bytes int) error
	SetWriteBuffer(bytes int) error
}

type tcpOptions interface {
	socketOptions
	writeCloser
	CloseRead() error
	SetKeepAlive(bool) error
	SetKeepAliveConfig(net.KeepAliveConfig) error
	SetKeepAlivePeriod(time.Duration) error
	SetLinger(seconds int) error
	SetNoDelay(bool) error
}

type tcpSocket struct {
	guardedStream
	tcpOptions
}

type udpSocket struct {
	guardedPackets
	socketOptions
}
