package gateway

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/silence"
)

// tunnel copies bytes between a client and a backend until both have finished.
type tunnel struct {
	client, backend *upgradedConn
	endpoint        *endpoint // acquired for the tunnel, which releases it
	idle            time.Duration
	received, sent  atomic.Int64 // from and to the client

	start      time.Time
	lastActive atomic.Int64 // as a time.Duration since start
	directions atomic.Int32 // that have ended

	mu         sync.Mutex
	idleTimer  *time.Timer
	drainTimer *time.Timer
	stops      []func() bool
	isClosed   bool
	reason     string // why the gateway has closed it
}

// upgradedConn is one end of a tunnel.
type upgradedConn struct {
	net.Conn
	socket net.Conn // beneath any TLS; closing it never waits for the peer
	unread []byte   // has come with the handshake

	isWriteDone atomic.Bool // all that the other end has sent is written
}

func (c *upgradedConn) Close() error { return c.socket.Close() }

// bareSocket returns the connection that was accepted or dialed, without the gateway's wrapper.
func bareSocket(socket net.Conn) net.Conn {
	switch wrapper := socket.(type) {
	case *silence.Conn:
		return wrapper.Conn
	case *clientConn:
		return wrapper.Conn
	}
	return socket
}

// setResetOnClose chooses whether closing a socket sends a TCP reset or an orderly end.
func setResetOnClose(socket net.Conn, resets bool) {
	seconds := -1
	if resets {
		seconds = 0
	}

	if tcp, ok := bareSocket(socket).(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(seconds) // it fails only on a closed connection
	}
}

// startTunnel returns at once. The tunnel is closed Limits.Drain after its endpoint has gone or one of owners has
// ended. ended is called last, with the reason if the gateway has closed it.
func (g *Gateway) startTunnel(t *tunnel, ended func(reason string), owners ...context.Context) {
	g.counters.tunnels.Add(1)
	t.mu.Lock()
	defer t.mu.Unlock()

	// Until a peer has got all that was meant for it, any close is a reset, so that half a transfer never looks whole.
	setResetOnClose(t.client.socket, true)
	setResetOnClose(t.backend.socket, true)

	t.start, t.idleTimer = time.Now(), time.AfterFunc(t.idle, t.closeIfIdle)
	if c, ok := t.client.socket.(*clientConn); ok {
		c.tunnel.Store(t)
	}

	t.stops = append(t.stops, context.AfterFunc(g.ctx, func() { t.close(errShuttingDown.reason) }))
	t.stops = append(t.stops, context.AfterFunc(t.endpoint.removed, func() { t.close(errRemoved.Error()) }))
	for _, owner := range append(owners, t.endpoint.gone, g.draining) {
		t.stops = append(t.stops, context.AfterFunc(owner, func() { t.closeAfterDrain(g.limits.Drain) }))
	}

	relay := func(to, from *upgradedConn, count *atomic.Int64) {
		if t.copyDirection(to, from, count) != nil || passEnd(to, from) != nil {
			t.close("")
		}
		if t.directions.Add(1) == 2 {
			t.close("")
			t.endpoint.release()
			g.counters.tunnels.Add(-1)
			ended(t.reason)
		}
	}

	g.work.Go(func() { relay(t.backend, t.client, &t.received) })
	g.work.Go(func() { relay(t.client, t.backend, &t.sent) })
}

// passEnd passes on that from has ended.
func passEnd(to, from *upgradedConn) error {
	// The kernel reports a reset only once. If a write has got that error, the read sees an ordinary end.
	if isDisconnected(bareSocket(from.socket)) && !from.isWriteDone.Load() {
		return syscall.ECONNRESET
	}

	to.isWriteDone.Store(true)
	setResetOnClose(to.socket, false)
	return closeWrite(to.Conn)
}

// idleBufferSize is what a direction holds while it waits. Most tunnels are idle most of the time.
const idleBufferSize = 1 << 10

// copyDirection returns nil when from has ended. It borrows a large buffer only as long as reads fill what they are
// given.
func (t *tunnel) copyDirection(to, from *upgradedConn, count *atomic.Int64) error {
	small := make([]byte, idleBufferSize)
	var large *copyBuffer

	var readErr error
	piece, isBusy := from.unread, false
	for from.unread = nil; ; {
		if len(piece) > 0 {
			n, err := to.Write(piece)
			count.Add(int64(n))
			if err != nil {
				return err
			}
			t.lastActive.Store(int64(time.Since(t.start)))
		}

		if isBusy && large == nil {
			large = copyBuffers.Get().(*copyBuffer)
		} else if !isBusy && large != nil {
			copyBuffers.Put(large)
			large = nil
		}

		if readErr == io.EOF { //nolint:errorlint // io.Reader returns it as it is
			return nil
		} else if readErr != nil {
			return readErr
		}

		piece = small
		if large != nil {
			piece = large[:]
		}

		var n int
		n, readErr = from.Read(piece)
		piece, isBusy = piece[:n], n == len(piece)
	}
}

func (t *tunnel) silentFor() time.Duration {
	return time.Since(t.start) - time.Duration(t.lastActive.Load())
}

func (t *tunnel) closeIfIdle() {
	t.mu.Lock()
	left := t.idle - t.silentFor()
	if left > 0 && !t.isClosed {
		t.idleTimer.Reset(left)
	}
	t.mu.Unlock()
	if left <= 0 {
		t.close(errIdle.reason)
	}
}

func (t *tunnel) closeAfterDrain(drain time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.drainTimer == nil && !t.isClosed {
		t.drainTimer = time.AfterFunc(drain, func() { t.close("Limits.Drain has passed") })
	}
}

func (t *tunnel) close(reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.isClosed {
		return
	}

	t.isClosed, t.reason = true, reason
	t.client.Close()
	t.backend.Close()
	t.idleTimer.Stop()
	if t.drainTimer != nil {
		t.drainTimer.Stop()
	}

	for _, stop := range t.stops {
		stop()
	}
}
