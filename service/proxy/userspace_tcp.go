package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/pires/go-proxyproto"

	"github.com/clusterparts/clusterparts/internal/retry"
)

func (u *userspacePlane) acceptClients(e *listener, l net.Listener) {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	for {
		c, err := l.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) || u.ctx.Err() != nil {
				return
			}
			u.log.Warn("proxy: accepting", "service", e.state.Load().frontend.service, "error", err)
			if !u.sleepUnlessClosed(backoff.Next()) { // most likely out of file descriptors, which is temporary
				return
			}
			continue
		}

		backoff.Reset()
		if !u.trackConn(c) {
			c.Close()
			return
		}

		u.connections.Add(1) // first, so that no connection looks finished before its goroutine has run
		e.accepted.Add(1)
		u.accepted.Add(1)
		u.wg.Go(func() { u.relayTCP(e, c) })
	}
}

// relayTCP serves one client connection.
func (u *userspacePlane) relayTCP(e *listener, client net.Conn) {
	defer u.connections.Add(-1)
	defer u.closeTracked(client)

	from := unmappedAddrPort(client.RemoteAddr())
	if !e.allowsSource(from.Addr()) {
		u.countFailure(fmt.Errorf("%w: %s to %s: not in the service's source ranges", ErrDenied, from, e.key))
		resetConn(client)
		return
	}

	d := u.dialer
	after := clientWatchDelay
	if d.admit != nil {
		after = 0
	}

	ctx, w := watchClient(u.ctx, client, after)
	if d.admit != nil {
		d.admit = w.wrapAdmit(d.admit)
	}

	r := u.routeForClient(e, from.Addr())
	endpoint, to, err := d.dialService(ctx, r, from)
	sent := w.stopWatching()
	if err != nil {
		u.countFailure(err)
		resetConn(client)
		return
	}

	if !u.trackConn(endpoint) {
		endpoint.Close()
		return
	}
	defer u.closeTracked(endpoint)

	if u.resettable != nil {
		forget := u.resettable.add(r.service, &resettable{
			isListed: func() bool { return r.keepsFlowsTo(to) },
			reset: func() {
				resetConn(client)
				resetConn(endpoint)
			},
		})
		defer forget()
	}

	if e.state.Load().frontend.proxyProtocol {
		header, err := proxyproto.HeaderProxyFromAddrs(2, client.RemoteAddr(), client.LocalAddr()).Format()
		if err != nil {
			u.countFailure(err)
			resetConn(client)
			return
		}
		sent = append(header, sent...)
	}

	relayConns(client, endpoint, sent)
}

// clientWatchDelay is how long a client waits for an endpoint before it is watched for a disconnect.
const clientWatchDelay = 100 * time.Millisecond

// readAheadLimit is how much a clientWatcher reads. It does not notice the disconnect of a client that sends more.
const readAheadLimit = 4096

// errClientGone means that the client disconnected before it had an endpoint.
var errClientGone = errors.New("the client disconnected")

// halfCloseGrace is how long the search for an endpoint continues after the client has closed its sending side.
const halfCloseGrace = 15 * time.Second

// clientWatcher detects that a client disconnects while it has no endpoint yet. Only a read shows that, so it buffers
// what it reads.
//
// TCP does not distinguish a client that has left from one that has half-closed and awaits an answer. EOF therefore
// cancels only the ctx of Admit, whose result still counts, and dialing continues for halfCloseGrace. A reset cancels
// both at once.
type clientWatcher struct {
	client      net.Conn
	startTimer  *time.Timer
	admitCtx    context.Context // cancelled by EOF or a reset
	cancelAdmit context.CancelCauseFunc
	cancelDial  context.CancelCauseFunc
	done        chan struct{}
	sent        []byte      // valid once done is closed
	graceTimer  *time.Timer // likewise; nil without EOF
}

// watchClient starts to watch after a delay, by which time most clients have an endpoint. The returned ctx is cancelled
// when the client no longer needs one.
func watchClient(ctx context.Context, client net.Conn, after time.Duration) (context.Context, *clientWatcher) {
	w := &clientWatcher{client: client, done: make(chan struct{})}
	w.admitCtx, w.cancelAdmit = context.WithCancelCause(context.Background())
	ctx, w.cancelDial = context.WithCancelCause(ctx)
	w.startTimer = time.AfterFunc(after, w.readAhead)
	return ctx, w
}

func (w *clientWatcher) readAhead() {
	defer close(w.done)
	buf := make([]byte, readAheadLimit)
	n := 0
	for n < len(buf) {
		k, err := w.client.Read(buf[n:])
		n += k
		if err == nil {
			continue
		}

		w.cancelAdmit(errClientGone)
		if errors.Is(err, io.EOF) {
			w.graceTimer = time.AfterFunc(halfCloseGrace, func() { w.cancelDial(errClientGone) })
		} else {
			w.cancelDial(errClientGone)
		}

		break
	}

	w.sent = buf[:n]
}

// wrapAdmit gives admit a ctx that is also cancelled when the client disconnects.
func (w *clientWatcher) wrapAdmit(admit func(context.Context, Flow) error) func(context.Context, Flow) error {
	return func(ctx context.Context, f Flow) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		defer context.AfterFunc(w.admitCtx, func() { cancel(errClientGone) })()
		err := admit(ctx, f)
		if err != nil && errors.Is(context.Cause(ctx), errClientGone) {
			return errors.Join(errClientGone, err)
		}
		return err
	}
}

// stopWatching returns what was read from the client.
func (w *clientWatcher) stopWatching() []byte {
	if !w.startTimer.Stop() {
		// Setting a deadline fails only on a broken or closed connection, whose read ends anyway.
		_ = w.client.SetReadDeadline(time.Unix(1, 0))
		<-w.done
		_ = w.client.SetReadDeadline(time.Time{})
		if w.graceTimer != nil {
			w.graceTimer.Stop()
		}
	}

	w.cancelAdmit(nil)
	w.cancelDial(nil)
	return w.sent
}

// relayConns copies in both directions until both have ended; sent is what was already read from a. A half-close is
// forwarded, so a client that has finished sending still gets its answer. An error resets both connections.
func relayConns(a, b net.Conn, sent []byte) {
	var wg sync.WaitGroup
	one := func(to, from net.Conn, first []byte) {
		var err error
		if len(first) > 0 {
			_, err = to.Write(first)
		}
		if err == nil {
			_, err = io.Copy(to, from) // splice(2) where both are TCP
		}
		if err == nil {
			err = halfClose(to)
		}

		if err != nil {
			resetConn(a)
			resetConn(b)
		}
	}

	wg.Go(func() { one(a, b, nil) })
	one(b, a, sent)
	wg.Wait()
}

// halfClose closes the sending side of c.
func halfClose(c net.Conn) error {
	if w, ok := c.(interface{ CloseWrite() error }); ok {
		return w.CloseWrite()
	}
	return errors.New("proxy: connection does not support half-close")
}

// resetConn closes c with a TCP reset.
func resetConn(c net.Conn) {
	if l, ok := c.(interface{ SetLinger(int) error }); ok {
		_ = l.SetLinger(0) // it fails only on a closed connection
	}
	c.Close()
}
