package gateway

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httputil"
	"net/textproto"
	"os"
	"strconv"
	"sync"
	"time"
)

// http1Conn is an HTTP/1.1 connection to an endpoint. The request's own goroutine writes and reads it, and net/http
// parses the response; DESIGN.md says why http.Transport is not used.
type http1Conn struct {
	pool      *connPool
	socket    net.Conn
	conn      net.Conn         // socket, or TLS on it
	limited   io.LimitedReader // bounds the headers of a response
	reader    *bufio.Reader
	peeker    *socketPeeker // nil: the socket cannot be read without waiting
	idleSince time.Time     // zero: never used before
	expires   time.Time     // from then on it gets no new request; zero: never
	hasLogin  bool          // it has carried credentials that may hold for later requests
}

func newHTTP1Conn(p *connPool, socket, conn net.Conn) *http1Conn {
	c := &http1Conn{
		pool:    p,
		socket:  socket,
		conn:    conn,
		limited: io.LimitedReader{R: conn},
		peeker:  newSocketPeeker(bareSocket(socket)),
	}
	c.reader, c.expires = bufio.NewReader(&c.limited), p.expiryOfNewConn()
	return c
}

// closeSocket does not wait to end TLS in order, as a backend that does not read would block that.
func (c *http1Conn) closeSocket() { c.socket.Close() }

// errStaleConn means that the backend has closed an idle connection, or has sent something on it. The request was not
// sent.
var errStaleConn = errors.New("the idle connection is no longer usable")

// sendUnlessStale reports whether it has called send, which returns whether nothing can be done until the answer comes.
func (c *http1Conn) sendUnlessStale(send func() bool) bool {
	isNew := c.idleSince.IsZero()
	if !isNew && c.peeker != nil {
		return c.peeker.sendIfQuiet(send)
	}
	if !isNew && !c.isQuietUntil(time.Now().Add(50*time.Microsecond)) {
		return false
	}
	send()
	return true
}

func (c *http1Conn) isQuietUntil(deadline time.Time) bool {
	if c.conn.SetReadDeadline(deadline) != nil {
		return false
	}
	_, err := c.reader.Peek(1)
	return errors.Is(err, os.ErrDeadlineExceeded) && c.conn.SetReadDeadline(time.Time{}) == nil
}

// hasReadAhead reports whether bytes have been taken from the socket and not been used. TLS gives those that it holds
// even when the deadline has passed.
func (c *http1Conn) hasReadAhead() bool {
	if c.conn == c.socket {
		return c.reader.Buffered() > 0
	}
	return !c.isQuietUntil(longAgo)
}

// roundTrip closes the connection or returns it to the pool, at the latest when the response's body is closed. For a
// response 101 that body is an *upgradedConn.
func (c *http1Conn) roundTrip(ctx context.Context, req *outbound) (*http.Response, delivery, error) {
	body := &http1Body{conn: c}
	body.abortWith(ctx, req.watchdog)
	c.hasLogin = c.hasLogin || req.logsIn()

	var mayContinue chan bool
	if req.expectsContinue() && !req.body.isBuffered() {
		mayContinue = make(chan bool, 1)
	}

	if !c.sendUnlessStale(func() bool { return c.beginRequest(req, body, mayContinue) }) {
		body.Close()
		return nil, notSent, errStaleConn
	}

	response, delivered, err := c.readResponse(req, mayContinue)
	isSwitched := err == nil && response.StatusCode == http.StatusSwitchingProtocols
	signalContinue(mayContinue, isSwitched)
	if isSwitched {
		err = body.awaitRequestWritten(ctx) // the new protocol begins after the body
	}

	if err != nil {
		body.Close()
		return nil, delivered, err
	}

	if c.hasLogin {
		body.login = req.slotAfter(response)
	}

	body.source, body.isBroken = response.Body, body.isBroken || response.Close
	switch {
	case isSwitched:
		body.stopAbort(c)
		response.Body = &upgradedConn{Conn: c.conn, socket: c.socket, unread: bufferedBytes(c.reader)}
	case response.Body == http.NoBody:
		body.releaseConn(true)
	default:
		response.Body = body
	}

	return response, sent, nil
}

// beginRequest writes a request that is in memory, and starts a goroutine for any other. It is false after an error,
// although the backend may still have answered.
func (c *http1Conn) beginRequest(req *outbound, response *http1Body, mayContinue chan bool) bool {
	if mayContinue == nil && req.body.isBuffered() {
		response.isBroken = c.writeRequest(req, nil) != nil
		return !response.isBroken
	}

	written := make(chan error, 1)
	response.written = written
	c.pool.endpoint.upstream.gateway.work.Go(func() {
		err := c.writeRequest(req, mayContinue)
		written <- err
		if errors.Is(err, errBodyNotKept) {
			c.closeSocket()
		}
	})

	return true
}

func signalContinue(mayContinue chan bool, may bool) {
	select {
	case mayContinue <- may:
	default:
	}
}

var headRequest = &http.Request{Method: http.MethodHead}

func (c *http1Conn) readResponse(req *outbound, mayContinue chan bool) (*http.Response, delivery, error) {
	headerBytes := int64(c.pool.endpoint.upstream.gateway.limits.HeaderBytes + c.reader.Size())
	c.limited.N = headerBytes
	if _, err := c.reader.Peek(1); err != nil {
		if !c.idleSince.IsZero() && !errors.Is(err, net.ErrClosed) {
			return nil, sentOnOldConn, err
		}
		return nil, sent, err
	}

	var asked *http.Request // only its method matters to the parser
	if req.method == http.MethodHead {
		asked = headRequest
	}

	for interims := (interimRate{}); ; c.limited.N = headerBytes {
		response, err := c.readHead(asked)
		switch {
		case err != nil && c.limited.N <= 0:
			return nil, sent, errBadResponse.withCause(errors.New("the headers exceed Limits.HeaderBytes"))
		case err != nil && isConnectionError(err):
			return nil, sent, err
		case err != nil:
			return nil, sent, errBadResponse.withCause(err)
		case response.StatusCode < 100 ||
			response.StatusCode == http.StatusSwitchingProtocols && !isUpgradeTo(response.Header, req.upgrade):
			return nil, sent, errBadResponse.withCause(fmt.Errorf("unexpected status %d", response.StatusCode))
		case response.StatusCode >= 200 || response.StatusCode == http.StatusSwitchingProtocols:
			c.limited.N = math.MaxInt64
			return response, sent, nil
		case !interims.allowsAnother():
			return nil, sent, errTooManyInterims
		case response.StatusCode == http.StatusContinue:
			signalContinue(mayContinue, true)
		default:
			req.watchdog.noteProgress()
			if req.interim != nil {
				req.interim(response)
			}
		}
	}
}

// readHead is http.ReadResponse, which deletes a Connection header that says "close". The other names in it are needed,
// so the head is then parsed once more.
func (c *http1Conn) readHead(asked *http.Request) (*http.Response, error) {
	head, _ := c.reader.Peek(c.reader.Buffered()) // it stays valid unless more must be read
	var copied *bytes.Buffer
	if !bytes.Contains(head, []byte("\r\n\r\n")) {
		copied = bytes.NewBuffer(bytes.Clone(head))
		c.limited.R = io.TeeReader(c.conn, copied)
	}

	response, err := http.ReadResponse(c.reader, asked)
	if copied != nil {
		head, c.limited.R = copied.Bytes(), c.conn
	}

	if err == nil && response.Close && response.Header["Connection"] == nil {
		_, fields, _ := bytes.Cut(head, []byte("\n"))
		h, _ := textproto.NewReader(bufio.NewReaderSize(bytes.NewReader(fields), 256)).ReadMIMEHeader()
		if h["Connection"] != nil {
			response.Header["Connection"] = h["Connection"]
		}
	}

	return response, err
}

var requestWriters = sync.Pool{New: func() any { return bufio.NewWriter(nil) }}

// continueTimeout is how long a body waits for a backend that may not know "100 Continue", as in curl and net/http.
const continueTimeout = time.Second

var errBodyNotWanted = errors.New("the backend has answered without the body")

// writeRequest frames the request anew, whatever framing the client has used.
//
//nolint:errcheck // a bufio.Writer keeps its first error for Flush
func (c *http1Conn) writeRequest(req *outbound, mayContinue chan bool) error {
	w := requestWriters.Get().(*bufio.Writer)
	w.Reset(c.conn)
	defer func() {
		w.Reset(nil)
		requestWriters.Put(w)
	}()

	write := func(parts ...string) {
		for _, part := range parts {
			w.WriteString(part)
		}
	}

	write(req.method, " ", req.path)
	if req.hasQuery {
		write("?", escapeSpaces(req.query))
	}

	write(" HTTP/1.1\r\nHost: ", cmp.Or(req.host, c.pool.endpoint.addr), "\r\n")
	c.pool.endpoint.upstream.gateway.spellings.writeHeader(w, req.header)
	if req.upgrade != "" {
		write("Connection: Upgrade\r\nUpgrade: ", req.upgrade, "\r\n")
	}

	switch {
	case req.body != nil && req.body.length < 0:
		write("Transfer-Encoding: chunked\r\n")
		for name := range req.body.trailerNames {
			write("Trailer: ", name, "\r\n")
		}
	case req.body != nil:
		write("Content-Length: ", strconv.FormatInt(req.body.length, 10), "\r\n")
	case req.method == http.MethodPost || req.method == http.MethodPut || req.method == http.MethodPatch:
		write("Content-Length: 0\r\n")
	}

	write("\r\n")
	if req.body == nil {
		return w.Flush()
	}
	if !req.body.isBuffered() {
		if err := w.Flush(); err != nil {
			return err
		}
	}

	if mayContinue != nil && !waitForContinue(mayContinue) {
		return errBodyNotWanted
	}

	return writeBody(w, req.body)
}

func waitForContinue(mayContinue chan bool) bool {
	timeout := time.NewTimer(continueTimeout)
	defer timeout.Stop()
	select {
	case may := <-mayContinue:
		return may
	case <-timeout.C:
		return true
	}
}

// writeBody sends each piece as it comes.
//
//nolint:errcheck // as in writeRequest
func writeBody(w *bufio.Writer, body *requestBody) error {
	buffer := copyBuffers.Get().(*copyBuffer)
	defer copyBuffers.Put(buffer)

	var to io.Writer = w
	if body.length < 0 {
		to = httputil.NewChunkedWriter(w)
	}

	for from := body.newReader(); ; {
		n, err := from.Read(buffer[:])
		to.Write(buffer[:n])
		if err == io.EOF { //nolint:errorlint // io.Reader returns it as it is
			break
		}

		flushErr := w.Flush() // also after a failed read, so that the backend gets what has arrived
		if err != nil {
			return err
		}
		if flushErr != nil {
			return flushErr
		}
	}

	if body.length < 0 {
		w.WriteString("0\r\n")
		body.passedTrailer().Write(w)
		w.WriteString("\r\n")
	}

	return w.Flush()
}

// http1Body is the body of a response, and owns the connection until its end.
type http1Body struct {
	conn     *http1Conn // nil once it has been released
	source   io.Reader
	stop     func() bool
	watchdog *watchdog  // nil: it has not adopted conn
	written  chan error // the result of a write that runs beside the read; nil: it is over
	isBroken bool       // the connection cannot be used again
	login    *loginSlot // takes a connection with a login
}

// abortWith closes the connection when ctx ends.
func (b *http1Body) abortWith(ctx context.Context, w *watchdog) {
	b.stop = w.adoptConn(ctx, b.conn)
	if b.stop != nil {
		b.watchdog = w
	} else {
		b.stop = context.AfterFunc(ctx, b.conn.closeSocket)
	}
}

// stopAbort reports whether it has come in time.
func (b *http1Body) stopAbort(c *http1Conn) bool {
	isOpen := b.watchdog == nil || b.watchdog.releaseConn(c)
	return b.stop() && isOpen
}

func (b *http1Body) Read(p []byte) (int, error) {
	if b.conn == nil {
		return 0, io.EOF
	}
	n, err := b.source.Read(p)
	if err == io.EOF { //nolint:errorlint // as above
		b.releaseConn(true)
	}
	return n, err
}

func (b *http1Body) readBefore(p []byte, deadline time.Time) (int, error) {
	c := b.conn
	if c == nil || c.reader.Buffered() > 0 || c.conn.SetReadDeadline(deadline) != nil {
		return b.Read(p)
	}

	n, err := b.source.Read(p)
	if c.conn.SetReadDeadline(time.Time{}) != nil {
		b.isBroken = true
	}
	if err == io.EOF { //nolint:errorlint // as above
		b.releaseConn(true)
	}

	return n, err
}

func (b *http1Body) Close() error {
	b.releaseConn(false)
	return nil
}

// releaseConn keeps the connection only if both sides have said exactly what they announced. Bytes beyond that would be
// taken for the response to another client's request.
func (b *http1Body) releaseConn(isComplete bool) {
	c := b.conn
	if c == nil {
		return
	}

	b.conn = nil
	switch {
	case !b.stopAbort(c) || !isComplete || b.isBroken || !b.isRequestWritten() || c.hasReadAhead():
		c.closeSocket()
	case c.hasLogin:
		c.idleSince = time.Now()
		b.login.keepConn(c)
	default:
		c.pool.putIdleConn(c)
	}
}

func (b *http1Body) awaitRequestWritten(ctx context.Context) error {
	if b.written == nil {
		return nil
	}
	select {
	case err := <-b.written:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (b *http1Body) isRequestWritten() bool {
	if b.written == nil {
		return true
	}
	select {
	case err := <-b.written:
		return err == nil
	default:
		return false
	}
}
