package uplink

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Call calls a method of the worker's server.
func Call[Args, Result any](
	ctx context.Context, u *Uplink, m workerapi.Method[Args, Result], args Args,
) (r Result, _ error) {
	select {
	case u.slots <- struct{}{}:
		defer func() { <-u.slots }()
	case <-ctx.Done():
		return r, context.Cause(ctx)
	}
	return callWithin(ctx, u, 0, m, args)
}

// callWithin replaces a server that has not answered within patience, unless that is 0.
func callWithin[Args, Result any](
	ctx context.Context, u *Uplink, patience time.Duration, m workerapi.Method[Args, Result], args Args,
) (r Result, _ error) {
	err := u.repeatCall(ctx, func(c *connection) (err error) {
		defer c.leaveIfSilent(patience)()
		r, err = m.Call(ctx, c.Call, args)
		return err
	})
	return r, err
}

func (u *Uplink) repeatCall(ctx context.Context, call func(*connection) error) error {
	for pause := (retry.Backoff{First: 5 * time.Millisecond, Max: u.timings.Heartbeat / 2}); ; pause.Wait(ctx) {
		c, err := u.awaitConnection(ctx)
		if err != nil {
			return err
		}
		err = call(c)
		if !errors.Is(err, link.ErrBroken) && !errors.Is(err, link.ErrBusy) &&
			!errors.Is(err, workerapi.ErrUnavailable) {
			return err
		}
	}
}

// leaveIfSilent stays with a server whose updates keep coming, for up to three times the patience. That one has a
// majority, and is only busy, or the worker is: new connections would make it worse. For the same reason, a late
// response lengthens the patience of the next call.
func (c *connection) leaveIfSilent(patience time.Duration) (hasAnswered func()) {
	if patience == 0 {
		return func() {}
	}

	began, usual := time.Now(), patience
	patience = min(max(usual, time.Duration(c.lastWait.Load())*5/4), 2*usual)

	answered, answer := context.WithCancel(context.Background())
	silence := time.AfterFunc(patience, func() {
		for limit := time.Now().Add(2 * patience); ; {
			left := min(patience-time.Since(*cmp.Or(c.fedAt.Load(), new(time.Time))), time.Until(limit))
			if left <= 0 || !retry.Sleep(answered, left) {
				break
			}
		}

		select {
		case c.overdue <- answered:
		case <-answered.Done():
		}
	})

	return func() {
		silence.Stop()
		answer()
		c.lastWait.Store(int64(time.Since(began)))
	}
}

// leaveWithoutMajority is leaveIfSilent for a call that writes. All servers share the store, so another would be no
// faster: the patience begins anew whenever the server confirms that it has a majority.
func (c *connection) leaveWithoutMajority(ctx context.Context, patience time.Duration) (hasAnswered func()) {
	ctx, stop := context.WithCancel(ctx)
	var checking sync.WaitGroup
	checking.Go(func() {
		for ctx.Err() == nil {
			hasConfirmed := c.leaveIfSilent(patience)
			if retry.Sleep(ctx, patience/3) {
				if _, err := workerapi.ConfirmMajority.Call(ctx, c.Call, workerapi.None{}); err != nil {
					<-ctx.Done() // the patience runs out, unless the call is answered first
				}
			}
			hasConfirmed()
		}
	})

	return func() {
		stop()
		checking.Wait()
	}
}

// attempt is the result of connectToServer.
type attempt struct {
	c   *connection
	err error
}

// replaceIfSilent ends c when a call is overdue, and returns the attempt that is to follow it. It returns the zero
// value if ctx ends first.
//
// The worker keeps c while it connects to another server, and stays if the response comes first. Under overload every
// server is slow: a worker that had left would lose its lease in the queue for a handshake, and then add the writes of
// a new session to the load.
func (u *Uplink) replaceIfSilent(ctx context.Context, c *connection) attempt {
	for {
		select {
		case answered := <-c.overdue:
			if next := u.seekServer(answered, c.addr); next.err == nil || answered.Err() == nil {
				c.End(errSilent)
				return next
			}
			u.shunned = map[string]bool{c.addr: true} // the others have not failed
		case <-ctx.Done():
			return attempt{}
		}
	}
}

// seekServer tries once, and in a large cluster for its slack, since the queues there are longer. A server that is busy
// does not count as a try, and neither does another one that is not Up: the worker's own, at addr, may be the only one.
func (u *Uplink) seekServer(ctx context.Context, addr string) attempt {
	limit := time.Now().Add(u.suspects.slack())
	for pause := (retry.Backoff{First: u.timings.Heartbeat, Max: u.timings.Lease}); ; {
		c, err := u.connectToServer(ctx)
		answer, isNotReady := errors.AsType[workerapi.NotReady](err)
		triesAgain := time.Now().Before(limit) || isNotReady && (answer.IsBusy() || c.addr != addr)
		if err == nil || !triesAgain || !retry.Sleep(ctx, rand.N(pause.Next())) {
			return attempt{c, err}
		}
	}
}

var errSilent = errors.New("the server does not answer, or has no majority")

func (u *Uplink) awaitConnection(ctx context.Context) (*connection, error) {
	if c := u.current.Get(); c != nil {
		return c, context.Cause(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(u.life, func() { cancel(context.Cause(u.life)) })()
	return u.current.Await(ctx)
}

// DialAddon connects to an addon of the worker's server.
func (u *Uplink) DialAddon(ctx context.Context, addon string) (stream net.Conn, _ error) {
	err := u.repeatCall(ctx, func(c *connection) error {
		s := c.Open(workerapi.Addon + addon[:min(len(addon), 64)])
		stop := context.AfterFunc(ctx, func() { s.Close() })

		var refusal *workerapi.Failure
		err := workerapi.Receive(s, &refusal)
		switch {
		case !stop():
			err = context.Cause(ctx)
		case errors.Is(err, io.EOF):
			err = link.ErrBusy
		case refusal != nil:
			err = refusal
		case err == nil:
			stream = s
			return nil
		}

		s.Close()
		return err
	})

	return stream, err
}

// Settle waits until the other nodes that a change concerns know of it.
func (u *Uplink) Settle(ctx context.Context, c feed.Change) error {
	_, err := Call(ctx, u, workerapi.Settle, c)
	return err
}
