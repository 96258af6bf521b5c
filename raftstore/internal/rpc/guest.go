package rpc

import (
	"context"
	"net"
	"time"
)

// The limits of a guest's session. One more request may begin while fewer bytes than the limit are in use.
const (
	guestCalls        = 64
	guestRequestBytes = 1 << 20
	// guestPatience is how long one call may wait in all for the guest to read. Meanwhile it keeps an old state of the
	// store in memory.
	guestPatience = time.Minute
)

// ServeGuest serves one session on a connection that the caller has authenticated, until that, ctx or the endpoint
// ends. It closes the connection, and returns when all calls have ended. An error means that there was no session.
func (e *Endpoint) ServeGuest(ctx context.Context, nc net.Conn, serve func(context.Context, *ServerCall) []byte) error {
	// The wrapper hides a *tls.Conn, whose certificates are the caller's business. The endpoint learns of the
	// connection only after the hello, so that silent guests do not use up the peers' limits.
	c := &conn{Conn: struct{ net.Conn }{nc}, isGuest: true}
	defer c.closeAbruptly()

	e.mu.Lock()
	isOver := e.disconnected
	if !isOver {
		e.wg.Add(1)
	}
	e.mu.Unlock()

	if isOver {
		return errClosed
	}
	defer e.wg.Done()
	defer context.AfterFunc(ctx, c.closeAbruptly)()
	defer context.AfterFunc(e.ctx, c.closeAbruptly)()

	_ = c.SetDeadline(time.Now().Add(helloTimeout))
	if _, _, err := e.receiveHello(c); err != nil {
		return err
	}

	registered := e.registerConn(c)
	if registered == nil {
		return errClosed
	}

	registered.isGuest = true
	e.serveSession(registered, serve)
	return nil
}

// RenewPatience tells a guest's call that it no longer keeps the state for which it has waited so far.
func (c *ServerCall) RenewPatience() { c.stalled = 0 }

// limitStall ends the session if the call's patience runs out before the result is called.
func (c *ServerCall) limitStall() (stop func()) {
	began, timer := time.Now(), time.AfterFunc(guestPatience-c.stalled, c.session.writer.closeConnection)
	return func() {
		timer.Stop()
		c.stalled += time.Since(began)
	}
}
