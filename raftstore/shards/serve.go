package shards

import (
	"context"
	"net/http"
	"sync"
	"time"
)

// Serve gives the shard's requests from [Group.Handler] to a handler, until ctx or the tenure ends. Call it from the
// function of [Group.Run] once the shard's state is loaded, and save that state when Serve has returned: all changes
// that were acknowledged are in it by then.
//
// When the shard is to go, Serve admits no further request, and waits for those that it has:
//
//   - A response that was flushed or hijacked is a stream. Its context ends at once, and so do its reads from the
//     client. In its first 250 ms it may just be finishing, and is left alone.
//   - Any request has half of Member.StopTimeout. Then its context ends and its writes fail, and its client gets
//     status 502 or a broken connection. Serve does not wait for such a handler, so lock the state to save it.
//
// If the tenure is lost, no request gets any more time. A nil handler responds with status 404.
func (h *Held) Serve(ctx context.Context, handler http.Handler) {
	if handler == nil {
		handler = http.NotFoundHandler()
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	g := newGate(h.kept, handler, stop)
	defer close(g.drained)
	h.stopServing()
	h.lastGate.Store(g)

	if ctx.Err() == nil && h.ctx.Err() == nil {
		h.openGate.Set(g)
	}
	select {
	case <-ctx.Done():
	case <-h.ctx.Done():
	}

	h.openGate.Set(nil)
	g.drain(h.stopTimeout / 2)
}

// stopServing makes the last call of Serve return, and waits for that.
func (h *Held) stopServing() {
	if g := h.lastGate.Swap(nil); g != nil {
		g.stop()
		<-g.drained
	}
}

// awaitAdmission returns the gate that has admitted one more request, or nil if ctx or the tenure ends first.
func (h *Held) awaitAdmission(ctx context.Context) *gate {
	if g := h.openGate.Get(); g != nil && g.admit() {
		return g
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(h.ctx, cancel)()

	for {
		g, err := h.openGate.Await(ctx)
		if err != nil || g.admit() {
			return g
		}
	}
}

// gate has the requests of one call of Serve. It is safe for concurrent use.
type gate struct {
	handler http.Handler
	stop    context.CancelFunc // of that call
	drained chan struct{}      // closed when it has returned

	open   context.Context // ends when no more requests are admitted
	close  context.CancelFunc
	valid  context.Context // ends when no response may be sent any more
	cutOff context.CancelFunc

	mu       sync.Mutex
	requests int
	idle     chan struct{} // closed when the gate is, and has no request
}

func newGate(tenure context.Context, handler http.Handler, stop context.CancelFunc) *gate {
	g := &gate{handler: handler, stop: stop, drained: make(chan struct{}), idle: make(chan struct{})}
	g.open, g.close = context.WithCancel(context.Background())
	g.valid, g.cutOff = context.WithCancel(tenure)
	return g
}

// admit counts one more request, unless the gate is closed. The caller then calls release.
func (g *gate) admit() bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.open.Err() != nil {
		return false
	}
	g.requests++
	return true
}

func (g *gate) release() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.requests--
	if g.requests == 0 && g.open.Err() != nil {
		close(g.idle)
	}
}

// drain closes the gate, and waits for its requests. When it returns, none can be acknowledged any more.
func (g *gate) drain(timeout time.Duration) {
	defer g.cutOff()

	g.mu.Lock()
	g.close()
	isIdle := g.requests == 0
	g.mu.Unlock()
	if isIdle {
		return
	}

	select {
	case <-g.idle:
	case <-g.valid.Done():
	case <-time.After(timeout):
	}
}
