package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/silence"
)

// maxSends keeps a request that crashes its server from visiting every endpoint.
const maxSends = 3

// refusalPause is how long net/http waits after the second refusal of a stream, which gives a busy server time.
const refusalPause = time.Second

// errUnanswered ends a try that net/http would repeat by itself, without counting.
var errUnanswered = errors.New("the endpoint has closed the connection or the stream without a response")

// serviceCall is one request to a service, with all its tries.
type serviceCall struct {
	transport *Transport
	route     *route
	request   *http.Request
	held      *heldBody // the body, if the request has no GetBody

	tries     int
	sent      int // the tries that may have reached an endpoint
	tried     []netip.AddrPort
	hasWaited bool // for a silent endpoint, so that it skips the other silent ones
	hasPaused bool // for refusalPause
	hasRedial bool // it has gone to an endpoint again, after one connection was lost

	lostAt     netip.AddrPort // the endpoint that gets the next try, because a used connection to it was lost
	avoidsIdle bool           // idle connections may be stale, and would use up maxSends
	refusedAt  netip.AddrPort // the endpoint whose HTTP/2 server has refused the last try; zero: none
}

func (c *serviceCall) send() (*http.Response, error) {
	d := c.transport.dialer
	d.dials.Add(1)
	if c.hasBody() && c.request.GetBody == nil {
		c.held = &heldBody{ReadCloser: c.request.Body}
	}

	response, err := c.tryEndpoints()
	if err == nil {
		return response, nil
	}

	if errors.Is(err, ErrDenied) {
		d.denied.Add(1)
	} else {
		d.failed.Add(1)
	}

	// net/http closes each body that it has been given.
	if c.held != nil && !c.held.isInUse.Load() || c.tries == 0 && c.hasBody() {
		c.request.Body.Close()
	}

	return nil, err
}

func (c *serviceCall) hasBody() bool { return c.request.Body != nil && c.request.Body != http.NoBody }

func (c *serviceCall) tryEndpoints() (*http.Response, error) {
	d, r := c.transport.dialer, c.route
	client := netip.AddrPortFrom(d.cfg.Client, 0)
	failure := fmt.Errorf("%w: %s", ErrNoEndpoints, r.service)

	for to := c.chooseTarget(); to != nil; to = c.chooseTarget() {
		if to.addr == c.refusedAt && c.sent > 1 && !c.hasPaused {
			c.hasPaused = true
			if !retry.Sleep(c.request.Context(), refusalPause) {
				return nil, context.Cause(c.request.Context())
			}
			continue // the endpoints may have changed
		}

		if err := d.dialer.admitFlow(c.request.Context(), r, client, to); err != nil {
			return nil, err
		}

		body, err := c.nextBody()
		if err != nil {
			return nil, fmt.Errorf("proxy: repeating a request to %s: %w", r.service, err)
		}

		if c.tries > 0 {
			d.retried.Add(1)
		}
		c.tries++

		try := &endpointTry{pool: c.transport.acquirePool(r.service, to.addr), held: c.held, began: time.Now()}
		try.followsRefusal, try.isIdempotent = c.refusedAt.IsValid(), isIdempotent(c.request)
		try.pool.route.Store(r)
		conns := try.pool.conns
		if c.avoidsIdle {
			conns = try.pool.connsForRepeat(c.refusedAt.IsValid())
		}

		response, err := try.send(conns, c.request, body)
		if err == nil {
			if to.addr == c.lostAt { // the request was not the cause, so the other idle connections may be stale too
				try.pool.conns.CloseIdleConnections()
			}
			if r.affinity > 0 {
				r.clients.rememberEndpoint(client.Addr(), to.addr, time.Now(), r.affinity)
			}
			return response, nil
		}

		failure = &tryError{fmt.Errorf("proxy: sending a request to %s of %s: %w", to.addr, r.service, err)}
		c.noteFailure(try, err)
		if !c.mayRepeat(try, err) {
			break
		}
	}

	return nil, failure
}

// tryError keeps url.Error.Timeout working, which does not unwrap.
type tryError struct{ error }

func (e *tryError) Unwrap() error { return e.error }
func (e *tryError) Timeout() bool { return isTimeoutError(e.error) }

func isTimeoutError(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// chooseTarget returns nil if no endpoint is left. It reads the current endpoints each time, so that a change never
// fails a request that a new endpoint could have served.
func (c *serviceCall) chooseTarget() *target {
	set := c.route.targetsFor(c.transport.dialer.cfg.Client)
	skipped := make([]bool, len(set.targets))
	skip := func(addr netip.AddrPort) {
		if i := set.indexOfTarget(addr); i >= 0 {
			skipped[i] = true
		}
	}

	for _, addr := range c.tried {
		skip(addr)
	}

	onlyTried := skipped
	if silent := c.transport.checkSilent(c.route.service); len(silent) > 0 {
		onlyTried = slices.Clone(skipped)
		for _, p := range silent {
			skip(p.addr)
		}
	}

	next := c.pickAmong(set, skipped)
	if next < 0 && !c.hasWaited {
		next = c.pickAmong(set, onlyTried)
	}
	if next < 0 && c.refusedAt.IsValid() { // a healthy server refuses streams too, as when it restarts
		next = set.indexOfTarget(c.refusedAt)
	}
	if next < 0 {
		return nil
	}

	return &set.targets[next]
}

// pickAmong prefers lostAt, and then the client's previous endpoint if the service has affinity. It returns -1 if all
// are skipped.
func (c *serviceCall) pickAmong(set *targetSet, skipped []bool) int {
	if c.lostAt.IsValid() {
		if i := set.indexOfTarget(c.lostAt); i >= 0 && !skipped[i] {
			return i
		}
	}

	client := c.transport.dialer.cfg.Client
	if c.route.affinity > 0 {
		previous := c.route.clients.lastEndpoint(client, time.Now())
		if i := set.indexOfTarget(previous); i >= 0 && !skipped[i] {
			return i
		}
	}

	return set.pickTarget(client, skipped)
}

func (c *serviceCall) nextBody() (io.ReadCloser, error) {
	switch {
	case c.held != nil:
		return c.held, nil
	case c.tries > 0 && c.hasBody():
		return c.request.GetBody()
	}
	return c.request.Body, nil
}

func (c *serviceCall) noteFailure(try *endpointTry, err error) {
	if try.conn != nil {
		c.sent++
	}

	p := try.pool
	isSilent := p.monitor.IsSilent()
	if isSilent && time.Since(try.began) >= time.Second {
		c.hasWaited = true
	}

	isUnanswered := errors.Is(err, errUnanswered)
	c.refusedAt = netip.AddrPort{}
	if isUnanswered && try.frames != nil {
		c.refusedAt = p.addr
	}

	// The endpoint lives. Whatever has forgotten this connection has probably forgotten the idle ones too.
	if errors.Is(err, silence.ErrSilent) && !isSilent && !c.hasRedial {
		c.hasRedial = true
		p.conns.CloseIdleConnections()
		return
	}

	// The loss of a used connection says nothing of its endpoint, unless it happens again.
	c.avoidsIdle = c.avoidsIdle || isUnanswered
	if (isUnanswered || try.isReused && isConnLost(err)) && !isSilent && !c.hasRedial {
		c.hasRedial, c.lostAt = true, p.addr
		return
	}

	c.tried = append(c.tried, p.addr)
}

func isConnLost(err error) bool {
	_, isNetError := errors.AsType[*net.OpError](err)
	return isNetError || errors.Is(err, io.ErrUnexpectedEOF)
}

func (c *serviceCall) mayRepeat(try *endpointTry, err error) bool {
	switch {
	case c.request.Context().Err() != nil || c.held != nil && c.held.isInUse.Load():
		return false
	case !try.hasAskedForConn: // net/http has rejected the request
		return false
	case try.conn == nil:
		return true
	case c.sent >= maxSends:
		return false
	case errors.Is(err, errUnanswered): // net/http has found it safe, whatever the method
		return true
	}

	// A request that is too slow for ResponseHeaderTimeout would keep each endpoint busy in turn.
	return try.isIdempotent && !isTimeoutError(err)
}

// isIdempotent is the rule of net/http.
func isIdempotent(r *http.Request) bool {
	switch r.Method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}

	_, hasKey := r.Header["Idempotency-Key"]
	_, hasOldKey := r.Header["X-Idempotency-Key"]
	return hasKey || hasOldKey
}

// heldBody is a body that cannot be had again. It stays open for the next endpoint until a try has got a connection.
type heldBody struct {
	io.ReadCloser
	isInUse atomic.Bool
}

func (b *heldBody) Close() error {
	if !b.isInUse.Load() {
		return nil
	}
	return b.ReadCloser.Close()
}

// endpointTry follows a request through the http.Transport of one endpoint, which has been acquired for it.
type endpointTry struct {
	pool   *endpointPool
	held   *heldBody
	began  time.Time
	ctx    context.Context
	cancel context.CancelCauseFunc

	followsRefusal, isIdempotent bool

	hostPort        string // as net/http names the request's server
	hasAskedForConn bool
	conn            *silence.Conn // nil: the request has not been sent
	isReused        bool          // conn has had other requests
	frames          *http2Conn    // of conn; nil for HTTP/1.1
	hasWaited       bool          // for the server's settings
	isWritten       atomic.Bool   // the request's headers, to conn
	isStopped       bool          // net/http must not use another connection
}

// send releases the pool after an error, or else at the end of the response.
func (t *endpointTry) send(conns connSet, request *http.Request, body io.ReadCloser) (*http.Response, error) {
	t.ctx, t.cancel = context.WithCancelCause(request.Context())
	traced := request.WithContext(httptrace.WithClientTrace(t.ctx, &httptrace.ClientTrace{
		GetConn:      t.noteGetConn,
		GotConn:      t.noteGotConn,
		WroteHeaders: func() { t.isWritten.Store(true) },
	}))
	traced.Body = body

	t.pool.monitor.Begin()
	response, err := conns.RoundTrip(traced)
	if err != nil {
		if t.ctx.Err() != nil && request.Context().Err() == nil {
			err = context.Cause(t.ctx)
		}
		t.finish()
		return nil, err
	}

	response.Request = request
	upgraded, isUpgraded := response.Body.(io.ReadWriteCloser)
	switch {
	case isUpgraded:
		response.Body = t.handOver(upgraded)
	case response.Body == http.NoBody:
		t.finish()
	default:
		response.Body = &responseBody{ReadCloser: response.Body, finish: sync.OnceFunc(t.finish)}
	}

	return response, nil
}

// noteGetConn is called before each of net/http's attempts.
//
// The trace also reaches any request that a Network or a TLS callback sends with the context of a dial. Both hooks
// ignore those.
func (t *endpointTry) noteGetConn(hostPort string) {
	if t.hostPort == "" {
		t.hostPort = hostPort
	}
	if hostPort != t.hostPort {
		return
	}

	t.hasAskedForConn = true
	t.stopRepeat()
}

// stopRepeat keeps net/http from repeating a request that it has sent, or whose connection has just been aborted. It
// would do so on every idle connection, and in HTTP/2 up to seven times. A request for which the server's settings have
// left no stream counts as refused, or a burst would wait for one new connection after the other.
func (t *endpointTry) stopRepeat() {
	switch {
	case t.conn == nil:
	case t.conn.Cause() != nil || t.isWritten.Load() || t.hasWaited:
		t.isStopped = true
		t.cancel(cmp.Or(t.conn.Cause(), errUnanswered))
	default:
		t.conn, t.isReused = nil, false
	}
}

func (t *endpointTry) noteGotConn(info httptrace.GotConnInfo) {
	own, frames := unwrapConn(info.Conn)
	if own == nil || !own.IsFrom(&t.pool.monitor) {
		return
	}

	t.stopRepeat()
	if t.isStopped {
		if frames == nil { // HTTP/1.1 writes the request before it looks at the context
			own.Close()
		}
		return
	}

	t.conn, t.isReused, t.frames = own, info.Reused, frames
	t.isWritten.Store(false)
	t.hasAskedForConn = true // HTTP/2 does not always say so
	if t.held != nil {
		t.held.isInUse.Store(true)
	}

	if frames != nil && t.needsSettings() && !frames.isSettled() {
		t.hasWaited = true
		frames.awaitSettings(t.ctx)
	}
}

// needsSettings reports whether the request has to wait a round trip if its HTTP/2 connection is new.
//
// Some servers refuse each body that comes before their settings are acknowledged. And any stream but the first may
// exceed the server's limit, to which the server may respond with PROTOCOL_ERROR. That would be the end of a POST.
func (t *endpointTry) needsSettings() bool { return t.followsRefusal || t.isReused && !t.isIdempotent }

func (t *endpointTry) finish() {
	t.cancel(nil)
	t.pool.monitor.End()
	t.pool.transport.releasePool(t.pool)
}

// handOver is for a response 101. Its connection outlasts a silence, as any TCP connection does.
func (t *endpointTry) handOver(body io.ReadWriteCloser) io.ReadWriteCloser {
	p := t.pool
	t.conn.Unwatch()
	p.monitor.End()

	stopReset := context.AfterFunc(p.ended, func() { t.conn.Abort(errEndpointRemoved) })
	return &upgradedBody{ReadWriteCloser: body, finish: sync.OnceFunc(func() {
		stopReset()
		t.cancel(nil)
		p.transport.releasePool(p)
	})}
}

// responseBody ends its try when it has been read or closed.
type responseBody struct {
	io.ReadCloser
	finish func()
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil {
		b.finish()
	}
	return n, err
}

func (b *responseBody) Close() error {
	defer b.finish()
	return b.ReadCloser.Close()
}

// upgradedBody ends its try when it is closed.
type upgradedBody struct {
	io.ReadWriteCloser
	finish func()
}

func (b *upgradedBody) Close() error {
	defer b.finish()
	return b.ReadWriteCloser.Close()
}

// CloseWrite is there for httputil.ReverseProxy, as in the body that net/http returns.
func (b *upgradedBody) CloseWrite() error {
	if half, ok := b.ReadWriteCloser.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
