package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"time"
)

// outbound is a request as it goes to a backend.
type outbound struct {
	method, host string
	path, query  string // raw
	hasQuery     bool
	header       http.Header // without the headers that frame it; not changed while tries run
	body         *requestBody
	upgrade      string
	isGRPC       bool
	cgi          map[string]string    // the variables for FastCGI; nil: it goes by HTTP
	interim      func(*http.Response) // gets the responses 102 to 199; nil: they are dropped
	watchdog     *watchdog            // nil: no client waits for just this request

	login          *loginSlot // of the client's connection; nil: a connection that carries a login is closed
	isClientShared bool       // the client's connection may be that of many
}

func (o *outbound) expectsContinue() bool {
	return o.body != nil && hasHeaderElement(o.header["Expect"], "100-continue")
}

// delivery is what is known of whether a request that failed has reached the backend.
type delivery uint8

const (
	notSent       delivery = iota // it has not
	declined                      // nor has it, and the cause is an HTTP/2 connection that is full or being replaced
	sentOnOldConn                 // the connection had been idle, and ended without a byte of an answer
	sent
)

func (d delivery) mayBeApplied() bool { return d >= sentOnOldConn }

// tryResult has an answer or a refusal.
type tryResult struct {
	call     *call
	endpoint *endpoint
	answer   *answer
	refused  *refusal
	delivery delivery
	isSilent bool // it has waited for an endpoint that does not respond
}

// answer is a backend's response. It counts as in flight for its endpoint until it is closed.
type answer struct {
	*http.Response
	endpoint *endpoint
	ctx      context.Context // of the try
	cancel   context.CancelFunc
	deadline time.Time // of the call

	buffer  []byte // borrowed
	pending []byte // read ahead, in buffer
}

// isUnavailable reports whether the status says that the endpoint could not serve the request.
func (a *answer) isUnavailable() bool {
	return a.StatusCode >= http.StatusBadGateway && a.StatusCode <= http.StatusGatewayTimeout
}

// tryEndpoint sends the request once, to an endpoint that has been acquired for it. Several may run at once.
func (c *call) tryEndpoint(ctx context.Context, e *endpoint) tryResult {
	began := time.Now()
	e.monitor.Begin()

	a := &answer{endpoint: e, ctx: ctx, deadline: c.deadline}
	if c.timeout > 0 {
		a.ctx, a.cancel = context.WithTimeoutCause(ctx, c.timeout, errBackendTimeout)
	} else if c.mayReplaceSilentEndpoint() {
		a.ctx = c.watchdog.beginTryToGiveUp(ctx)
		defer c.watchdog.endTryToGiveUp()
	}

	isUsualProtocol := c.upstream.usesHTTP2(&c.outbound) == c.upstream.usesHTTP2(&outbound{})
	response, delivered, err := e.conns.roundTrip(a.ctx, &c.outbound)

	// A backend that dies early in a short response can still be replaced. A long or slow one is not held back, and
	// neither is one that may be waiting for more of the request.
	a.Response = response
	if err == nil && a.ContentLength > 0 && a.Body != http.NoBody && c.body.isComplete() {
		err = a.readAheadInBody(c.watchdog, c.readAheadTime())
	}

	if err == nil {
		if !isUsualProtocol && !e.speaksBoth.Load() { // a store would take the cache line from other cores each time
			e.speaksBoth.Store(true)
		}
		if a.isUnavailable() {
			e.recordBadStatus(a.StatusCode)
		} else {
			e.recordSuccess()
		}

		result := tryResult{call: c, endpoint: e, answer: a, delivery: sent}
		c.upstream.noteOutcome(a.isUnavailable() || c.isFailure(result))
		return result
	}

	isSilent := e.hasWaitedInSilence(began)
	if isSilent && delivered == sentOnOldConn {
		delivered = sent // the age of the connection is not the cause
	}

	refused := a.refusalOfError(err)
	// Clients must not be able to eject endpoints: by stalling an upload, or by asking for a protocol that these never
	// had.
	isClientsFault := refused.status == http.StatusGatewayTimeout && !c.body.isComplete() ||
		!isUsualProtocol && !e.speaksBoth.Load() && !isDialError(err)
	if (delivered == notSent || delivered == sent) && !isClientsFault {
		a.blameEndpoint(refused)
	}
	if delivered == sent && !isClientsFault && refused.blamesBackend() {
		c.upstream.noteOutcome(true)
	}

	a.Close()
	return tryResult{call: c, endpoint: e, refused: refused, delivery: delivered, isSilent: isSilent}
}

// mayReplaceSilentEndpoint reports whether the idle timeout ends only the try. That is granted once, because a request
// that is slow everywhere would otherwise keep every endpoint busy in turn.
func (c *call) mayReplaceSilentEndpoint() bool {
	tiers := c.upstream.usable.Load().tiers
	hasOthers := c.mayFailOver || len(tiers) > 1 || len(tiers) == 1 && len(tiers[0].members) > 1
	return hasOthers && c.watchdog != nil && c.isIdempotent() && !c.isHedged() && c.body.isBuffered()
}

func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

func refusalOfTry(ctx context.Context, err error) *refusal {
	if ctx.Err() != nil {
		return refusalOfContext(ctx)
	}
	if refused, ok := errors.AsType[*refusal](err); ok {
		return refused
	}
	return errUnreachable.withCause(err)
}

// refusalOfError knows that a gRPC server resets a call at its deadline, which is no fault of the endpoint.
func (a *answer) refusalOfError(err error) *refusal {
	if a.ctx.Err() == nil && !a.deadline.IsZero() && !time.Now().Before(a.deadline) {
		return errGRPCDeadline
	}
	return refusalOfTry(a.ctx, err)
}

// blameEndpoint counts a failure unless the client or the gateway has caused it.
func (a *answer) blameEndpoint(refused *refusal) {
	if refused.blamesBackend() {
		a.endpoint.recordFailure(refused.reason)
	}
}

func (r *refusal) blamesBackend() bool {
	return r.status >= http.StatusBadGateway && r != errShuttingDown
}

// refusalOfBodyError is for a response that has begun. A timeout then may well be the fault of a client that does not
// read.
func (a *answer) refusalOfBodyError(err error) *refusal {
	refused := a.refusalOfError(err)
	if a.ctx.Err() == nil {
		a.blameEndpoint(refused)
	}
	return refused
}

func isConnectionError(err error) bool {
	_, isNetError := errors.AsType[*net.OpError](err)
	return isNetError || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
}

// readAheadTime is how long the beginning of a response is held back at most. It is short unless the route has asked
// that a slow try be replaced.
func (c *call) readAheadTime() time.Duration {
	if c.isHedged() || c.timeout > 0 && c.isIdempotent() && c.body.canReplay() {
		return longestTimeout
	}
	return 100 * time.Millisecond
}

// timedReader is a body whose read can end with os.ErrDeadlineExceeded, and lose nothing.
type timedReader interface {
	readBefore(p []byte, deadline time.Time) (int, error)
}

func (a *answer) readAheadInBody(watchdog *watchdog, patience time.Duration) error {
	body, ok := a.Body.(timedReader)
	if !ok {
		return nil
	}

	a.buffer = borrowBuffer(a.ContentLength)
	wanted, deadline := int(min(a.ContentLength, int64(len(copyBuffer{})))), time.Now().Add(patience)
	for len(a.pending) < wanted {
		watchdog.noteProgress()
		n, err := body.readBefore(a.buffer[len(a.pending):], deadline)
		a.pending = a.buffer[:len(a.pending)+n]
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		} else if err != nil && len(a.pending) < wanted {
			return err
		}
	}

	return nil
}

// nextPiece returns more of the body, which is valid until the next call, and io.EOF at its end.
func (a *answer) nextPiece() (piece []byte, err error) {
	if len(a.pending) > 0 {
		piece, a.pending = a.pending, nil
		return piece, nil
	}

	if a.Body == http.NoBody {
		return nil, io.EOF
	}
	if a.buffer == nil {
		a.buffer = borrowBuffer(a.ContentLength)
	}

	n, err := a.Body.Read(a.buffer)
	return a.buffer[:n], err
}

// Read returns the body.
func (a *answer) Read(p []byte) (int, error) {
	if len(a.pending) == 0 {
		return a.Body.Read(p)
	}
	n := copy(p, a.pending)
	a.pending = a.pending[n:]
	return n, nil
}

// Close must be called once.
func (a *answer) Close() {
	if a.Response != nil {
		a.Body.Close()
	}
	if a.buffer != nil {
		returnBuffer(a.buffer)
	}
	if a.cancel != nil {
		a.cancel()
	}

	a.endpoint.monitor.End()
	a.endpoint.release()
}
