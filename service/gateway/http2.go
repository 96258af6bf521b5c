package gateway

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// http2Pool holds the HTTP/2 connections to one endpoint. http.Transport keeps them, and the pool knows their sockets,
// so that none outlives the endpoint.
type http2Pool struct {
	endpoint  *endpoint
	transport *http.Transport
	ctx       context.Context // ends the dials and closes the sockets
	cancel    context.CancelFunc
	expires   time.Time    // from then on it gets no new request; zero: never
	users     atomic.Int64 // its requests, and the connPool while it is the current one
}

func newHTTP2Pool(e *endpoint) *http2Pool {
	p := &http2Pool{endpoint: e, expires: e.conns.expiryOfNewConn()}
	p.users.Store(1)
	p.ctx, p.cancel = context.WithCancel(context.Background())
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true) // dialSocket adds TLS where it is wanted
	p.transport = &http.Transport{
		Protocols:              &protocols,
		DialContext:            p.dialSocket,
		DisableCompression:     true,
		ExpectContinueTimeout:  continueTimeout,
		MaxResponseHeaderBytes: int64(e.upstream.gateway.limits.HeaderBytes),
		HTTP2:                  &http.HTTP2Config{MaxReceiveBufferPerStream: e.upstream.gateway.limits.StreamWindow},
	}

	// The transport does not stop these timers, so they keep a closed connection in memory until they run out.
	if !e.conns.isProbe {
		p.transport.IdleConnTimeout = 90 * time.Second
		p.transport.HTTP2.SendPingTimeout = 6 * time.Minute // gRPC servers hang up on more than one in 5 minutes
	}

	return p
}

func (p *http2Pool) dialSocket(context.Context, string, string) (net.Conn, error) {
	socket, conn, err := p.endpoint.conns.dial(p.ctx, "h2")
	if err != nil {
		return nil, err
	}

	if secured, ok := conn.(*tls.Conn); ok && secured.ConnectionState().NegotiatedProtocol != "h2" {
		socket.Close()
		return nil, errors.New("the endpoint does not offer HTTP/2")
	}

	s := &http2Socket{Conn: conn, socket: socket, stopClose: context.AfterFunc(p.ctx, func() {
		socket.Close()
	})}

	s.reader = bufio.NewReaderSize(conn, 16)
	s.settled, s.settle = context.WithCancel(context.Background())
	s.awaitPreface = sync.OnceValue(func() error {
		timer := time.AfterFunc(p.endpoint.upstream.gateway.limits.Connect, func() { socket.Close() })
		_, err := s.reader.Peek(1)
		if !timer.Stop() {
			return errNoPreface
		}
		return err
	})

	return s, nil
}

var errNoPreface = errors.New("the endpoint has not begun HTTP/2 within Limits.Connect")

// http2Socket lets nothing follow the client's preface until the server has begun its own. A server that stops
// listening resets the connections that it has not yet accepted. That fails the dial, so the requests that wait for it
// go to another endpoint.
type http2Socket struct {
	net.Conn
	socket       net.Conn
	stopClose    func() bool
	reader       *bufio.Reader
	awaitPreface func() error

	hasWritten bool
	settled    context.Context // ends when the transport knows the server's settings, or never will
	settle     context.CancelFunc
}

// Write is first called with the client's preface. Since requests wait, the next call acknowledges the server's
// settings.
func (s *http2Socket) Write(p []byte) (int, error) {
	if s.hasWritten {
		s.settle()
	}
	s.hasWritten = true
	n, err := s.Conn.Write(p)
	if err != nil {
		return n, err
	}
	return n, s.awaitPreface()
}

func (s *http2Socket) Read(p []byte) (int, error) {
	if err := s.awaitPreface(); err != nil {
		return 0, err
	}
	return s.reader.Read(p)
}

func (s *http2Socket) Close() error {
	s.stopClose()
	s.settle()
	return s.socket.Close()
}

// awaitSettings keeps a request from taking a stream by the limit that the transport assumes at first. Its headers
// could follow the acknowledgement of a lower one, and a server may answer that with PROTOCOL_ERROR, after which no
// POST is repeated.
func (s *http2Socket) awaitSettings(ctx context.Context) {
	select {
	case <-s.settled.Done():
	case <-ctx.Done():
	}
}

// release closes the sockets after the last user.
func (p *http2Pool) release() {
	if p.users.Add(-1) == 0 {
		p.transport.CloseIdleConnections()
		p.cancel()
	}
}

// errNotRepeated stops the transport from sending a request again by itself.
var errNotRepeated = errors.New("the endpoint has refused the stream")

func (p *http2Pool) roundTrip(ctx context.Context, req *outbound) (*http.Response, delivery, error) {
	t := &http2Try{interim: req.interim, watchdog: req.watchdog}
	response, err := p.transport.RoundTrip(p.newRequest(t.traceRequest(ctx), req))
	t.interims.closeAndWait()

	if err != nil {
		if t.isStopped {
			err = errNotRepeated
		}
		p.release()
		return nil, t.deliveryAfter(ctx, err), err
	}

	response.Body = &http2ResponseBody{source: response.Body, pool: p}
	switch status := response.StatusCode; {
	case status < 200 || status > 999:
		response.Body.Close()
		return nil, sent, errBadResponse.withCause(fmt.Errorf("unexpected status %d", status))
	case req.method == http.MethodHead || status == http.StatusNoContent || status == http.StatusNotModified:
		response.Body.Close() // it would miss the bytes of a Content-Length
		response.Body = http.NoBody
	}

	return response, sent, nil
}

func (p *http2Pool) newRequest(ctx context.Context, req *outbound) *http.Request {
	// Opaque is sent byte for byte. The transport takes the scheme and the host off again, and without them it would
	// take a path that begins with two slashes for a host.
	host := cmp.Or(req.host, p.endpoint.addr)
	target := &url.URL{
		Scheme:     "http",
		Host:       p.endpoint.addr,
		Opaque:     req.path,
		RawQuery:   escapeSpaces(req.query),
		ForceQuery: req.hasQuery,
	}
	if strings.HasPrefix(req.path, "//") {
		target.Opaque = "//" + host + req.path
	}

	// The transport may read the header after it has returned, and adds a User-Agent where the key is missing.
	r := (&http.Request{Method: req.method, URL: target, Host: host, Header: maps.Clone(req.header)}).WithContext(ctx)
	if r.Header["User-Agent"] == nil {
		r.Header["User-Agent"] = nil
	}

	if req.body != nil && req.body.length != 0 {
		r.Body, r.ContentLength = newHTTP2Body(req.body, r, &p.endpoint.upstream.gateway.work), req.body.length
		r.GetBody = func() (io.ReadCloser, error) { return nil, errNotRepeated }
	}

	return r
}

// http2Try follows one request through the transport.
type http2Try struct {
	hasConn, isReused, isStopped bool
	isSent                       atomic.Bool

	interim     func(*http.Response)
	interims    workGroup
	interimRate interimRate
	waiting     atomic.Int32 // interim responses that the client has not taken
	watchdog    *watchdog
	lastInterim chan struct{} // closed once it has been passed on
}

// traceRequest returns a context that ends if the transport turns to a connection for a second time, as it does for a
// request without a body, without a limit and with pauses of seconds. ctx must end after the response.
func (t *http2Try) traceRequest(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(ctx)
	stopRepeat := func(string) {
		t.isStopped = t.hasConn
		if t.isStopped {
			cancel(errNotRepeated)
		}
	}

	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: stopRepeat,
		GotConn: func(info httptrace.GotConnInfo) {
			stopRepeat("")
			t.hasConn, t.isReused = true, info.Reused
			if socket, ok := info.Conn.(*http2Socket); ok {
				socket.awaitSettings(ctx)
			}
		},
		WroteHeaders:   func() { t.isSent.Store(true) },
		Got1xxResponse: t.queueInterim,
	})
}

// queueInterim is called by the goroutine that reads the connection for all its streams, which must not wait for one
// client.
func (t *http2Try) queueInterim(status int, header textproto.MIMEHeader) error {
	if !t.interimRate.allowsAnother() || t.waiting.Load() >= interimBurst {
		return errTooManyInterims
	}
	if status <= http.StatusSwitchingProtocols {
		return nil
	}

	t.watchdog.noteProgress()
	if t.interim == nil {
		return nil
	}

	t.waiting.Add(1)
	previous, done := t.lastInterim, make(chan struct{})
	t.lastInterim = done
	t.interims.tryGo(func() {
		defer close(done)
		defer t.waiting.Add(-1)
		if previous != nil {
			<-previous
		}
		t.interim(&http.Response{StatusCode: status, Header: http.Header(header)})
	})

	return nil
}

// deliveryAfter judges a failure. The transport wants to repeat a request only after GOAWAY and REFUSED_STREAM, which
// guarantee that it had no effect.
func (t *http2Try) deliveryAfter(ctx context.Context, err error) delivery {
	switch isSent := t.isSent.Load(); {
	case !t.hasConn:
		return notSent
	case ctx.Err() != nil: // the headers may be on their way
		return sent
	case !isSent && !t.isReused && !errors.Is(err, errNotRepeated): // else others have filled the new connection
		return notSent
	case !isSent, errors.Is(err, errNotRepeated):
		return declined
	case t.isReused && isConnectionError(err):
		return sentOnOldConn
	}

	return sent
}

// http2Body is a request's body as the transport needs it: Close ends a Read that waits for the client, and the
// trailers are set before the end is told.
type http2Body struct {
	*io.PipeReader
	start func()
}

func newHTTP2Body(body *requestBody, r *http.Request, work *workGroup) io.ReadCloser {
	if body.isBuffered() {
		r.Trailer = body.passedTrailer()
		return body.newReader()
	}

	trailer := body.announcedTrailer()
	r.Trailer = trailer
	from, to := io.Pipe()

	// Only the first read starts it, since that makes the server send "100 Continue".
	return &http2Body{from, sync.OnceFunc(func() {
		work.tryGo(func() {
			buffer := copyBuffers.Get().(*copyBuffer)
			defer copyBuffers.Put(buffer)
			_, err := io.CopyBuffer(to, body.newReader(), buffer[:])
			if err == nil && trailer != nil {
				maps.Copy(trailer, body.passedTrailer())
			}
			to.CloseWithError(err)
		})
	})}
}

func (b *http2Body) Read(p []byte) (int, error) {
	b.start()
	return b.PipeReader.Read(p)
}
