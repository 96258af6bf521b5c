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

func (c *lockCalls) isIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.running) == 0
}
