package gateway

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"time"
)

// watchdog ends a request that makes no progress or takes too long. One timer covers the client and the backend in both
// directions; progress only moves a deadline that the timer looks at when it fires.
type watchdog struct {
	mu         sync.Mutex
	parent     context.Context
	ctx        context.Context // of the request
	cancel     context.CancelCauseFunc
	client     http.ResponseWriter // for its deadlines; nil once the request has ended
	timer      *time.Timer
	start      time.Time
	idle       time.Duration
	uploadRate int

	// Since start.
	idleAt, endAt time.Duration // endAt 0: never

	isReading, isWriting bool // the request waits for the client
	hasAbortedRead       bool

	// What the first idle timeout ends instead of the request; nil: there is no such try.
	giveUpTry  context.CancelCauseFunc
	hasGivenUp bool

	// The first child of a context costs a map and a channel. So the first try and its connection follow parent, as ctx
	// does, and the watchdog ends them itself.
	firstTry       context.Context // nil: none yet
	cancelFirstTry context.CancelCauseFunc
	backend        *http1Conn // nil: none
	backendCtx     context.Context
}

// longAgo is a deadline that interrupts a read or write.
var longAgo = time.Unix(1, 0)

// startWatching returns the context of the request.
func (w *watchdog) startWatching(
	parent context.Context, client http.ResponseWriter, start time.Time,
) (ctx context.Context) {
	w.parent, w.client, w.start = parent, client, start
	w.ctx, w.cancel = context.WithCancelCause(parent)
	return w.ctx
}

// cancelLocked ends the request's context, with all that counts as derived from it.
func (w *watchdog) cancelLocked(cause error) {
	w.cancel(cause)
	if w.firstTry != nil {
		w.cancelFirstTry(cause)
	}
	w.closeBackendLocked()
}

func (w *watchdog) closeBackendLocked() {
	if w.backend != nil {
		go w.backend.closeSocket() // it waits for the request, which may be waiting for w.mu
		w.backend = nil
	}
}

// followParent is needed because a context ends its children in any order.
func (w *watchdog) followParent() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cancelLocked(context.Cause(w.parent))
}

// adoptConn closes a connection when ctx ends, unless releaseConn comes first. It returns nil if it does not know ctx,
// or has a connection already. It accepts nil.
func (w *watchdog) adoptConn(ctx context.Context, c *http1Conn) (stop func() bool) {
	if w == nil {
		return nil
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.backend != nil || ctx != w.ctx && ctx != w.firstTry || ctx.Err() != nil {
		return nil
	}

	w.backend, w.backendCtx = c, ctx
	return context.AfterFunc(w.parent, w.followParent)
}

// releaseConn reports whether the adopted connection is still open.
func (w *watchdog) releaseConn(c *http1Conn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isOpen := w.backend == c
	if isOpen {
		w.backend = nil
	}
	return isOpen
}

func (w *watchdog) setTimeouts(t Timeouts, limits *Limits) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.idle, w.uploadRate = cmp.Or(t.Idle, limits.Idle), limits.UploadRate
	w.idleAt, w.endAt = w.idle, t.Request
	if w.timer != nil {
		w.timer.Stop()
	}
	w.timer = time.AfterFunc(w.nextDeadline(), w.checkDeadlines)
}

// watchAnew returns the context for a second answer, whose timeouts begin now. It fails if the first one has ended for
// another reason than a backend's slowness.
func (w *watchdog) watchAnew(old context.Context) (ctx context.Context, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.client == nil {
		return nil, false
	}

	ctx = old
	if old.Err() != nil {
		if why := refusalOfContext(old); why != errIdle && why != errRequestTimeout {
			return nil, false
		}
		http.NewResponseController(w.client).
			SetWriteDeadline(time.Time{}) //nolint:errcheck // then abortLocked has set none
		ctx, w.cancel = context.WithCancelCause(w.parent)
		w.ctx = ctx
	}

	w.start = time.Now()
	return ctx, true
}

func (w *watchdog) nextDeadline() time.Duration { return min(w.idleAt, cmp.Or(w.endAt, w.idleAt)) }

func (w *watchdog) checkDeadlines() {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch now := time.Since(w.start); {
	case w.client == nil:
	case now < w.nextDeadline():
		w.timer.Reset(w.nextDeadline() - now)
	case w.endAt > 0 && now >= w.endAt:
		w.abortLocked(errRequestTimeout)
	case w.isReading:
		w.abortLocked(errSlowUpload)
	case w.giveUpTry != nil && !w.hasGivenUp && !w.isWriting:
		w.giveUpTry(errIdle)
		if w.backendCtx != nil && w.backendCtx.Err() != nil {
			w.closeBackendLocked()
		}
		w.hasGivenUp, w.idleAt = true, now+w.idle
		w.timer.Reset(w.nextDeadline() - now)
	default:
		w.abortLocked(errIdle)
	}
}

// beginTryToGiveUp returns a context that ends with ctx, and at the first idle timeout unless endTryToGiveUp comes
// before that.
func (w *watchdog) beginTryToGiveUp(ctx context.Context) (try context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.firstTry != nil || ctx != w.ctx || ctx.Err() != nil {
		try, w.giveUpTry = context.WithCancelCause(ctx)
		return try
	}
	w.firstTry, w.cancelFirstTry = context.WithCancelCause(w.parent)
	w.giveUpTry = w.cancelFirstTry
	return w.firstTry
}

func (w *watchdog) endTryToGiveUp() {
	if w.parent.Err() != nil { // the try may have heard of it before the request
		w.followParent()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.giveUpTry = nil
}

func (w *watchdog) abortRequest(why *refusal) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.client != nil {
		w.abortLocked(why)
	}
}

// abortUpload is for a read of the body that has failed. If an abort has caused that, a second one would cut off the
// response that reports the first.
func (w *watchdog) abortUpload(why *refusal) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.client != nil && !w.hasAbortedRead {
		w.abortLocked(why)
	}
}

// abortLocked leaves a client alone that is not being waited for, so that it can be told the status.
func (w *watchdog) abortLocked(why *refusal) {
	w.cancelLocked(why)
	if w.isReading {
		w.hasAbortedRead = true
		http.NewResponseController(w.client).SetReadDeadline(longAgo) //nolint:errcheck // nothing else can interrupt it
	}
	deadline := longAgo
	if !w.isWriting {
		deadline = time.Now().Add(lingerTime)
	}
	http.NewResponseController(w.client).SetWriteDeadline(deadline) //nolint:errcheck // as above
}

// lingerTime is how long a client has to take a last answer, or to end a body that nobody needs.
const lingerTime = 5 * time.Second

// interruptRead makes a read of the body return, and reports whether that is possible.
func (w *watchdog) interruptRead() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.isReading || http.NewResponseController(w.client).SetReadDeadline(longAgo) == nil
}

func (w *watchdog) beginRead() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isReading = true
}

// endRead credits n bytes of an upload. With isPaced they count only for the time that they may take at
// Limits.UploadRate.
func (w *watchdog) endRead(n int, isPaced bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	full := time.Since(w.start) + w.idle
	if isPaced {
		full = min(full, w.idleAt+time.Duration(n)*time.Second/time.Duration(w.uploadRate))
	}
	w.isReading, w.idleAt = false, full
}

// setWriting marks the start and the end of a write to the client. Both are progress: the first is the backend's.
func (w *watchdog) setWriting(isWriting bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isWriting, w.idleAt = isWriting, time.Since(w.start)+w.idle
}

// noteProgress is for what a backend has sent and the client does not get yet. It accepts nil.
func (w *watchdog) noteProgress() {
	if w != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.idleAt = time.Since(w.start) + w.idle
	}
}

// releaseClient ends the timeouts, because the connection has been taken over.
func (w *watchdog) releaseClient() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.client = nil
	if w.timer != nil {
		w.timer.Stop()
	}
}

// stopWatching ends the request's context.
func (w *watchdog) stopWatching() {
	w.releaseClient()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cancelLocked(nil)
}

// setLastDeadlines bounds what the server does after the handler has returned.
func (w *watchdog) setLastDeadlines(idle time.Duration, hasUnreadBody bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.client == nil {
		return
	}

	now := time.Now()
	http.NewResponseController(w.client).
		SetWriteDeadline(now.Add(idle)) //nolint:errcheck // another server has its own timeouts
	if hasUnreadBody {
		http.NewResponseController(w.client).SetReadDeadline(now.Add(lingerTime)) //nolint:errcheck // as above
	}
}
