package gateway

import (
	"context"
	"crypto/x509"
	"net/http"
	"net/netip"
	"runtime/debug"
	"slices"
	"time"
)

// exchange is one request on its way through the gateway. Its goroutine owns it, except where a field's type has a
// lock.
type exchange struct {
	gateway  *Gateway
	snapshot *snapshot
	conn     *clientConn   // nil under Gateway.ServeHTTP
	request  *http.Request // the gateway's to change
	start    time.Time
	watchdog watchdog
	ctx      context.Context // ends with a refusal as its cause, or when the client goes

	peer         *peerAddr
	client       netip.Addr // behind trusted proxies
	isPeerProxy  bool       // the peer is a trusted proxy
	scheme, host string     // as the client asked; host is normalized
	path         string     // raw
	isGRPC       bool
	upgrade      string // the protocols that the client asks for; empty: none

	listener  *listener
	matcher   *matcher
	route     *route
	state     *routeState
	identity  *Identity // nil without Auth
	isListed  bool      // its consumer is among Spec.Consumers
	avoided   []avoidedLimit
	charges   []quotaCharge
	countedAs *inFlightKey // for Access.InFlight; nil: not counted

	body     *requestBody        // nil: none
	bodyFile *bodyFile           // nil: none
	out      http.ResponseWriter // response, with encoders before it
	encoders []func()            // each ends one; the last is nearest to the backend
	response responseWriter

	backend  *upstream
	endpoint string
	tries    int
	reason   string  // why the gateway answered itself, or broke the response off
	tunnel   *tunnel // it takes over the exchange when the handler returns
	isBroken bool    // the response is incomplete
}

// serveRequest handles a request that came on conn, or through Gateway.ServeHTTP if that is nil.
func (g *Gateway) serveRequest(w http.ResponseWriter, r *http.Request, conn *clientConn) {
	if !g.requests.tryEnter() {
		http.Error(w, http.StatusText(errShuttingDown.status), errShuttingDown.status)
		return
	}

	g.counters.inFlight.Add(1)
	x := &exchange{
		gateway:  g,
		snapshot: g.snapshot.Load(),
		conn:     conn,
		request:  r,
		start:    time.Now(),
		path:     rawPath(r.URL),
	}

	if x.ownsConn() {
		g.counters.connsInUse.Add(1)
	}

	x.response = responseWriter{ResponseWriter: w, exchange: x}
	x.out = &x.response

	x.ctx = x.watchdog.startWatching(r.Context(), w, x.start)
	if conn == nil {
		defer context.AfterFunc(g.ctx, func() { x.watchdog.abortRequest(errShuttingDown) })()
	}

	x.answerRequest()
	x.endEncoders()
	x.body.close()
	x.bodyFile.discard()
	x.finishResponse()

	if x.tunnel != nil {
		x.handOverToTunnel()
		return
	}

	x.record()
	if x.isBroken && conn != nil && !r.ProtoAtLeast(1, 1) {
		// The body may have no length, and then only a reset tells the client that it is incomplete. The server would
		// end TLS in order first.
		setResetOnClose(conn, true)
		conn.Close()
	}
	if x.isBroken && r.Context().Value(http.ServerContextKey) != nil {
		panic(http.ErrAbortHandler) // the only way to tell the client that the response is incomplete
	}
	if conn != nil && g.ctx.Err() != nil && x.hasUnreadBody() {
		panic(http.ErrAbortHandler) // the server would linger on the connection, and Close would wait for that
	}
}

func (x *exchange) answerRequest() {
	defer x.recoverFromPanic()
	refused := x.matchRoute()
	if refused == nil {
		refused = x.serveRoute()
	}

	if refused != nil {
		if x.response.status == 0 {
			x.maybeRefundQuotas(refused.status)
		}
		x.failRequest(refused)
	}
}

func (x *exchange) endEncoders() {
	for _, end := range slices.Backward(x.encoders) {
		end()
	}
}

// finishResponse ends the timeouts. The server then still sends what it has buffered and skips an unread body, for
// which it has no timeouts of its own. Deadlines bound that, except in HTTP/2: there one that is set as the stream ends
// outlives it, and resets it when it passes.
func (x *exchange) finishResponse() {
	if x.request.ProtoMajor != 2 {
		x.watchdog.setLastDeadlines(x.gateway.limits.Idle, x.hasUnreadBody())
	} else if x.response.written > 0 && !x.isBroken { // only a body waits for the client's window
		if x.route == nil {
			x.watchdog.setTimeouts(Timeouts{}, &x.gateway.limits)
		}
		x.response.Flush()
	}
	x.watchdog.stopWatching()
}

func (x *exchange) failRequest(r *refusal) {
	if x.response.status != 0 {
		x.reason, x.isBroken = r.reason, true
	} else if !x.maybeReplaceRefusal(r) {
		x.sendRefusal(r)
	}
}

// recoverFromPanic confines a panic in a handler or hook of the application to its request.
func (x *exchange) recoverFromPanic() {
	switch p := recover(); p {
	case nil:
	case http.ErrAbortHandler:
		x.reason, x.isBroken = "aborted by the handler", true
	default:
		x.gateway.log.Error("panic in a request", "panic", p, "stack", string(debug.Stack()))
		if x.response.status == 0 {
			clear(x.out.Header()) // they were meant for another response
		}
		x.failRequest(errPanic)
	}
}

// matchRoute finds the listener and the route.
func (x *exchange) matchRoute() (refused *refusal) {
	r := x.request
	x.host = normalizeHost(r.Host)
	x.isGRPC = r.ProtoMajor == 2 && r.Method == http.MethodPost && isGRPCType(firstValue(r.Header, "Content-Type"))
	x.cleanHeaders()

	refused = checkRequestLine(r, x.path)
	if refused != nil {
		return refused
	}

	x.listener, refused = x.findListener()
	if refused != nil {
		return refused
	}

	x.matcher, x.avoided, refused = x.findMatcher()
	if refused != nil {
		return refused
	}

	x.route = &x.matcher.route
	x.state = x.gateway.stateOfRoute(x.snapshot, x.route)
	return nil
}

// findMatcher shows the routes the upgrade that is asked for, whose header cleanHeaders has removed.
func (x *exchange) findMatcher() (*matcher, []avoidedLimit, *refusal) {
	if x.upgrade != "" {
		x.request.Header["Upgrade"] = []string{x.upgrade}
		defer delete(x.request.Header, "Upgrade")
	}
	return x.snapshot.tableOf(x.listener).routeRequest(x.request, x.host)
}

func (x *exchange) findListener() (*listener, *refusal) {
	p := x.snapshot.portByKey[portKey{}]
	if x.conn != nil {
		x.snapshot, p = x.conn.currentRoutes()
	}

	var l *listener
	if p != nil {
		l = p.listenerFor(x.host)
	}

	switch {
	case l == nil:
		return nil, errNoListener
	case x.conn == nil || x.conn.tls == nil && l.protocol == HTTP:
		return l, nil
	case x.conn.tls != nil && p.listenerFor(x.conn.serverName) != l:
		return nil, errMisdirected
	case x.conn.tls == nil || l.protocol != HTTPS || l.tls.clientPolicy != x.conn.tls.clientPolicy:
		// The client was admitted by rules that have changed.
		x.out.Header().Set("Connection", "close")
		return nil, errMisdirected
	}

	return l, nil
}

// serveRoute takes the steps that the comment of Route lists.
func (x *exchange) serveRoute() *refusal {
	r, route := x.request, x.route
	x.applyTimeouts()
	if x.gateway.counters.inFlight.Load() > int64(x.gateway.limits.Requests) {
		return errOverloaded
	}
	if route.cors != nil {
		x.response.origin = firstValue(r.Header, "Origin")
	}

	if refused := route.access.checkClient(x); refused != nil {
		return refused
	}

	// A preflight has no credentials, so it is answered before they are checked.
	if route.cors != nil && isPreflight(r) {
		x.response.preflight = r.Header
		x.out.WriteHeader(http.StatusNoContent)
		return nil
	}

	if route.compression != nil {
		route.compression.maybeCompress(x)
	}
	if route.grpcWeb {
		maybeTranslateGRPCWeb(x)
	}
	if route.maxRequestBody > 0 && r.ContentLength > route.maxRequestBody {
		return errRequestTooLarge
	}

	x.addForwardedHeaders()
	if refused := x.admitRequest(); refused != nil {
		return refused
	}

	if route.fault != nil {
		if refused := route.fault.inject(x); refused != nil {
			return refused
		}
	}

	route.changes.request.applyTo(r.Header)
	x.body = newRequestBody(x)
	if refused := x.maybeBufferBody(); refused != nil {
		return refused
	}

	if len(route.mirrors) > 0 && x.upgrade == "" {
		if x.body == nil {
			x.sendMirrors(r.Header)
		} else {
			defer x.sendMirrors(r.Header.Clone()) // without what the backend's changes will add
		}
	}

	return x.dispatchRequest()
}

// dispatchRequest passes an admitted request to the part of its route that answers.
func (x *exchange) dispatchRequest() *refusal {
	switch route := x.route; {
	case route.redirect != nil:
		route.redirect.send(x)
		return nil
	case route.aggregate != nil:
		return route.aggregate.serve(x)
	case route.handler != nil:
		return x.serveHandler()
	}

	return x.forwardRequest()
}

// admitRequest applies limits, and checks credentials.
func (x *exchange) admitRequest() *refusal {
	if !x.route.access.isUnlimited(x.client) {
		if refused := x.applyLimits(x.route.clientLimits, nil); refused != nil {
			return refused
		}
	}

	if refused := x.applyAvoidedLimits(false); refused != nil {
		return refused
	}

	if refused := x.route.access.checkCredentials(x); refused != nil {
		return refused
	}

	var plan []limit
	if x.route.auth != nil {
		var refused *refusal
		plan, refused = x.route.auth.checkAccess(x)
		if refused != nil {
			return refused
		}
	}

	x.route.access.removePassword(x.request.Header)
	if refused := x.applyLimits(x.route.laterLimits, plan); refused != nil {
		return refused
	}

	return x.applyAvoidedLimits(true)
}

// serveHandler gives the request to the application's own handler.
func (x *exchange) serveHandler() *refusal {
	r := x.request.WithContext(context.WithValue(x.ctx, identityKey{}, x.identity))
	if rewrite := x.route.changes.rewrite; rewrite != nil {
		u, out := *r.URL, outbound{host: r.Host, query: r.URL.RawQuery, header: r.Header}
		if refused := rewrite.applyTo(&out, x); refused != nil {
			return refused
		}
		setRawPath(&u, out.path)
		r.URL, r.Host, u.RawQuery = &u, out.host, out.query
	}

	if x.upgrade != "" {
		r.Header["Connection"], r.Header["Upgrade"] = []string{"Upgrade"}, []string{x.upgrade}
	}

	if x.body != nil {
		r.Body = x.body.newReader()
		if x.body.length >= 0 {
			r.ContentLength, r.TransferEncoding = x.body.length, nil
		}
	}

	x.route.handler.ServeHTTP(handlerWriter{x.out}, r)
	if x.response.refused != nil {
		return x.response.refused
	}

	if x.response.status == 0 {
		if x.ctx.Err() != nil {
			return refusalOfContext(x.ctx)
		}
		x.out.WriteHeader(http.StatusOK)
	}

	return nil
}

// clientCertificate returns the client's verified certificate, or nil.
func (x *exchange) clientCertificate() *x509.Certificate {
	switch state := x.request.TLS; {
	case state == nil:
		return nil
	case x.conn != nil:
		x.conn.verifyOnce.Do(func() { x.conn.certificate = x.conn.tls.verifiedClient(state) })
		return x.conn.certificate
	case len(state.VerifiedChains) > 0:
		return state.PeerCertificates[0]
	}

	return nil
}

func (x *exchange) consumerName() string {
	if x.identity == nil {
		return ""
	}
	return x.identity.Consumer
}

// record counts and logs a request that has ended.
func (x *exchange) record() {
	g := x.gateway
	defer g.requests.leave()

	g.counters.inFlight.Add(-1)
	if x.ownsConn() {
		g.counters.connsInUse.Add(-1)
	}
	if x.countedAs != nil {
		g.limitTables.inFlight.release(*x.countedAs)
	}

	o := outcome{
		status:   x.response.loggedStatus(),
		duration: time.Since(x.start),
		received: x.body.bytesRead(),
		sent:     x.response.written,
	}

	o.failed = o.status >= 500 || x.isBroken && x.reason != errClientGone.reason ||
		isGRPCServerError(x.response.grpcStatus)
	if x.tunnel != nil {
		o.received, o.sent = x.tunnel.received.Load(), x.tunnel.sent.Load()
	}

	if x.state == nil {
		g.recordUnmatched(x.host+x.path, x.client, x.reason)
	} else {
		x.state.countOutcome(o)
	}

	if x.identity != nil && x.identity.Consumer != "" {
		g.usage.meterRequest(usageKey{x.identity.Consumer, x.state.name}, x.isListed, o, x.response.refusedWith != 0)
	}
	if g.accessLog != nil {
		x.logRequest(o)
	}
	if x.conn != nil {
		x.conn.countRequest(o.status == statusClientGone && o.duration < rapidResetTime, g.limits.Streams)
	}
}
