package gateway

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// http2Pool holds the HTTP/2 connections to one endpoint. http.Transport keeps them, and the pool knows their sockets, so that none
// outlives the endpoint.
type http2Pool struct {
	endpoint  *endpoint
	transport *http.Transport
	ctx       context.Context // ends the dials and closes the sockets
	cancel    context.CancelFunc
}

func newHTTP2Pool(e *endpoint) *http2Pool {
	p := &http2Pool{endpoint: e}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true) // dialSocket adds TLS where it is wanted
	p.transport = &http.Transport{
		Protocols: &protocols, DialContext: p.dialSocket, DisableCompression: true, ExpectContinueTimeout: continueTimeout,
		MaxResponseHeaderBytes: int64(e.upstream.gateway.limits.HeaderBytes), IdleConnTimeout: 90 * time.Second,
		// gRPC servers hang up on more than one ping in 5 minutes.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 6 * time.Minute},
	}
	return p
}

func (p *http2Pool) dialSocket(context.Context, string, string) (net.Conn, error) {
	socket, conn, err := p.endpoint.dialEndpoint(p.ctx, nil, "h2")
	if err != nil {
		return nil, err
	}
	if secured, ok := conn.(*tls.Conn); ok && secured.ConnectionState().NegotiatedProtocol != "h2" {
		socket.Close()
		return nil, errors.New("the endpoint does not offer HTTP/2")
	}
	s := &http2Socket{Conn: conn, socket: socket, stopClose: context.AfterFunc(p.ctx, func() { socket.Close() })}
	s.reader = bufio.NewReaderSize(conn, 16)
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

// http2Socket lets nothing follow the client's preface until the server has begun its own. A server that stops listening resets
// the connections that it has not yet accepted, and a request that was written to one could not be told from one that was applied.
type http2Socket struct {
	net.Conn
	socket       net.Conn
	stopClose    func() bool
	reader       *bufio.Reader
	awaitPreface func() error
}

func (s *http2Socket) Write(p []byte) (int, error) {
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
	return s.socket.Close()
}

func (p *http2Pool) closeSockets() {
	p.transport.CloseIdleConnections()
	p.cancel()
}

// errNotProcessed stops the transport from sending a request again, which it does when HTTP/2 guarantees that it had no effect.
var errNotProcessed = errors.New("the endpoint has refused the stream")

func (p *http2Pool) roundTrip(ctx context.Context, req *outbound) (*http.Response, delivery, error) {
	var isSent atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteHeaders: func() { isSent.Store(true) }})
	target := &url.URL{Scheme: "http", Host: p.endpoint.addr, RawQuery: escapeSpaces(req.query), ForceQuery: req.hasQuery}
	if setRawPath(target, req.path); !strings.HasPrefix(req.path, "//") {
		target.Opaque = req.path // byte for byte; with two slashes it would be taken for a host
	}
	// The transport may read the header after it has returned, and adds a User-Agent where the key is missing.
	r := (&http.Request{Method: req.method, URL: target, Host: req.host, Header: maps.Clone(req.header)}).WithContext(ctx)
	if r.Header["User-Agent"] == nil {
		r.Header["User-Agent"] = nil
	}
	if req.body != nil {
		r.Body, r.ContentLength = newHTTP2Body(req.body, r, &p.endpoint.upstream.gateway.work), req.body.length
		r.GetBody = func() (io.ReadCloser, error) { return nil, errNotProcessed }
	}
	response, err := p.transport.RoundTrip(r)
	switch {
	case err != nil && (!isSent.Load() || errors.Is(err, errNotProcessed)):
		return nil, notSent, err
	case err != nil:
		return nil, sent, err
	case response.StatusCode < 200:
		response.Body.Close()
		return nil, sent, errBadResponse
	}
	return response, sent, nil
}

// http2Body is a request's body as the transport needs it: Close ends a Read that waits for the client, and the trailers are set
// before the end is told.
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
