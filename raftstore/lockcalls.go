package raftstore

import (
	"context"
	"sync"
	"sync/atomic"
)

// lockCalls tracks the calls that wait for a lock or run a function of Lead, so that a shutdown can end them while the
// node can still write. The zero value is ready, and it is safe for concurrent use.
type lockCalls struct {
	mu      sync.Mutex
	pauses  int
	running map[*context.CancelCauseFunc]struct{}
	working map[*context.Context]struct{} // of the functions of Lead, until their locks are released

	holders atomic.Int64 // of locks, who have not said that they are done
}

// begin returns a context that pause cancels, with the cause errClosed. The caller must call end.
func (c *lockCalls) begin(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.pauses > 0 {
		cancel(errClosed)
	}
	if c.running == nil {
		c.running = map[*context.CancelCauseFunc]struct{}{}
	}
	c.running[&cancel] = struct{}{}

	return ctx, func() {
		cancel(nil)

		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.running, &cancel)
	}
}

// pause cancels the running calls, and all that begin before resume is called.
func (c *lockCalls) pause() (resume func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.pauses++
	for cancel := range c.running {
		(*cancel)(errClosed)
	}

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.pauses--
	}
}

// beginWork notes that a function of Lead runs with a context. The caller must call end.
func (c *lockCalls) beginWork(ctx context.Context) (end func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.working == nil {
		c.working = map[*context.Context]struct{}{}
	}
	c.working[&ctx] = struct{}{}

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.working, &ctx)
	}
}

// isFinishing reports whether a function of Lead has been told to end, and its lock is not released yet.
func (c *lockCalls) isFinishing() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	for ctx := range c.working {
		if (*ctx).Err() != nil {
			return true
		}
	}
	return false
}

func (c *lockCalls) isIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.running) == 0
}
