package gateway

import (
	"cmp"
	"io"
	"maps"
	"net/http"
)

// forwardRequest sends the request to a backend of the route, and its answer to the client.
func (x *exchange) forwardRequest() *refusal {
	var b *backend
	var session *endpoint
	if x.route.sticky != nil {
		b, session = x.route.sticky.findSession(x)
	}

	b = cmp.Or(b, x.backendOfLogin(), x.route.backends.pickByWeight())
	if b == nil {
		return errNoBackend
	}
	if x.crowdsOthersOut(x.snapshot.upstreams[b.upstream]) {
		return errOverloaded
	}

	first, refused := x.prepareCall(b)
	if refused != nil {
		return refused
	}
	first.preferred = cmp.Or(session, first.preferred)

	d := dispatch{exchange: x, fallback: x.route.fallback}
	if x.route.failover {
		d.untried = x.route.backends
	}

	result := d.send(x.ctx, first)
	x.backend, x.tries = result.call.upstream, d.tries
	if result.endpoint != nil {
		x.endpoint = result.endpoint.addr
	}
	if result.refused != nil {
		return result.refused
	}

	a, b := result.answer, result.call.backend
	if x.hasErrorPage(a.StatusCode) && !x.route.errorPages.keepBackends {
		x.replaceAnswer(a)
		return nil
	}

	if b.changes != nil {
		x.response.backendChanges = b.changes.response
	}
	if x.route.sticky != nil && a.endpoint != session && b != x.route.fallback {
		x.response.addHeader("Set-Cookie", x.route.sticky.startSession(x, a.endpoint))
	}
	if a.StatusCode == http.StatusSwitchingProtocols {
		return x.switchProtocols(a)
	}
	defer a.Close()

	return x.relayAnswer(a)
}

// prepareCall prepares the request for one of the route's backends.
func (x *exchange) prepareCall(b *backend) (*call, *refusal) {
	header := x.request.Header
	mayBeReused := x.route.failover || x.route.fallback != nil || x.route.errorPages != nil
	if mayBeReused && b.changes != nil || x.backend != nil {
		// The changes are not for the next backend, nor for an earlier one, whose tries may still run.
		header = header.Clone()
	}

	c, refused := x.newCall(b, header)
	if refused != nil {
		return nil, refused
	}

	c.backend, c.watchdog, x.backend = b, &x.watchdog, c.upstream
	c.mayFailOver = x.route.failover && len(x.route.backends) > 1
	if x.isGRPC {
		c.deadline = grpcDeadline(header, x.start)
	}
	if !c.expectsContinue() && x.body.readAhead() != nil {
		return nil, refusalOfContext(x.ctx)
	}

	x.offerLogin(c)
	// The server writes "100 Continue" from the goroutine that reads the body, and nothing else may be written
	// meanwhile.
	if !c.expectsContinue() && !c.isHedged() && x.request.ProtoAtLeast(1, 1) {
		c.interim = x.sendInterimResponse
	}

	return c, nil
}

// newCall prepares the request for a backend. It may change header.
func (x *exchange) newCall(b *backend, header http.Header) (*call, *refusal) {
	r, rewrite := x.request, x.route.changes.rewrite
	c := &call{
		outbound: outbound{
			method:   r.Method,
			host:     r.Host,
			path:     x.path,
			query:    r.URL.RawQuery,
			hasQuery: r.URL.RawQuery != "" || r.URL.ForceQuery,
			header:   header,
			body:     x.body,
			upgrade:  x.upgrade,
			isGRPC:   x.isGRPC,
		},
		upstream: x.snapshot.upstreams[b.upstream], retry: x.route.retry, timeout: x.route.timeouts.Backend,
	}

	c.key = hashOfKey(c.upstream.balance.HashBy.valueIn(x))
	if b.changes != nil {
		b.changes.request.applyTo(header)
		rewrite = cmp.Or(b.changes.rewrite, rewrite)
	}

	if rewrite != nil {
		if refused := rewrite.applyTo(&c.outbound, x); refused != nil {
			return nil, refused
		}
	}
	if b.changes != nil && b.changes.fastCGI != nil {
		return c, b.changes.fastCGI.prepareRequest(&c.outbound, x)
	}

	return c, nil
}

// sendInterimResponse passes on a response such as 103 Early Hints.
func (x *exchange) sendInterimResponse(response *http.Response) {
	dropHeaders(response.Header, isFramingHeader)
	h := x.response.Header()
	final := maps.Clone(h)
	appendHeaders(h, response.Header)
	x.response.WriteHeader(response.StatusCode)
	clear(h)
	maps.Copy(h, final)
}

// relayAnswer sends a backend's response to the client. It may be a stream, so what has come is sent before more is
// awaited.
func (x *exchange) relayAnswer(a *answer) *refusal {
	if limit := x.route.maxResponseBody; limit > 0 && a.ContentLength > limit && a.Body != http.NoBody {
		return errResponseTooLarge
	}

	dropHeaders(a.Header, isHopByHopHeader)
	// HTTP/2 lets invalid lengths through, and has trailers after a body of known length, which HTTP/1.1 has not.
	if a.Body != http.NoBody && (a.ContentLength < 0 || len(a.Trailer) > 0 && x.request.ProtoMajor == 1) {
		delete(a.Header, "Content-Length")
	}

	h := x.out.Header()
	appendHeaders(h, a.Header)
	if h["Content-Type"] == nil {
		h["Content-Type"] = nil // or the server would guess one
	}

	for name := range a.Trailer {
		h["Trailer"] = append(h["Trailer"], name)
	}

	x.out.WriteHeader(a.StatusCode)
	for passed := int64(0); ; {
		if len(a.pending) == 0 && a.Body != http.NoBody && passed != a.ContentLength {
			flushResponse(x.out)
		}

		piece, err := a.nextPiece()
		passed += int64(len(piece))
		if len(piece) > 0 {
			if _, err := x.out.Write(piece); err != nil {
				return cmp.Or(x.response.refused, refusalOfContext(x.ctx))
			}
		}
		if err == io.EOF { //nolint:errorlint // io.Reader returns it as it is
			break
		}

		if err != nil {
			flushResponse(x.out)
			return x.breakResponseOff(a.refusalOfBodyError(err))
		}
	}

	for name, values := range a.Trailer {
		if len(values) > 0 && !isFramingHeader(name) {
			h[http.TrailerPrefix+name] = values
		}
	}

	x.response.grpcStatus = cmp.Or(firstValue(a.Trailer, "Grpc-Status"), x.response.grpcStatus)
	return nil
}

// breakResponseOff ends a response that has begun. A gRPC client is told by trailers, which it can act on.
func (x *exchange) breakResponseOff(why *refusal) *refusal {
	h := x.out.Header()
	if why == errClientGone || !x.isGRPC {
		return why
	}
	x.reason, x.response.grpcStatus = why.reason, grpcCodeOf(why.status)
	h[http.TrailerPrefix+"Grpc-Status"] = []string{x.response.grpcStatus}
	h[http.TrailerPrefix+"Grpc-Message"] = []string{http.StatusText(why.status)}
	return nil
}
