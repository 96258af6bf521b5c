package shards

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"
)

// youngStream is how long a flushed response may go on after its first flush, in a move. Many flush just before they
// end, as each of gRPC does, and would lose their trailers.
const youngStream = 250 * time.Millisecond

// returnGrace is how long a handler may take to return once it is cut off. Then its connection is broken, since
// net/http sends no response before the return.
const returnGrace = time.Second

var errCutOff = errors.New("shards: the shard has gone, so the request can no longer be acknowledged")

// response is the http.ResponseWriter of a request that a gate has admitted.
//
// Each write first checks that the gate is valid, and so does the return of the handler, which is a response too. The
// save begins only after the gate has ceased to be. So a change that was made before its acknowledgement is saved.
type response struct {
	http.ResponseWriter
	gate    *gate
	control *http.ResponseController
	ctx     context.Context // of the request
	cancel  context.CancelFunc
	isHTTP1 bool

	// mu orders the interruptions with the handler's return, after which the ResponseWriter must not be used.
	mu          sync.Mutex
	hasBegun    bool // its status is set
	isDuplex    bool
	isStream    bool
	hasReturned bool
	isBroken    bool
	hijacked    net.Conn // until it is closed
	watches     []func() bool
}

// serve calls the handler for a request that the gate has admitted. It reports whether the request was cut off before
// its response had begun, which the caller then has to write.
func (g *gate) serve(w http.ResponseWriter, r *http.Request) (isUnanswered bool) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	guarded := &response{
		ResponseWriter: w, gate: g, control: http.NewResponseController(w), ctx: ctx, cancel: cancel,
		isHTTP1: r.ProtoMajor < 2, isDuplex: r.ProtoMajor >= 2,
	}
	guarded.watches = append(guarded.watches, context.AfterFunc(g.valid, guarded.cutOff))
	defer guarded.update(func() { guarded.hasReturned = true })

	g.handler.ServeHTTP(guarded, r.WithContext(ctx))
	if g.valid.Err() == nil {
		return false
	}

	guarded.cutOff()
	guarded.update(func() { guarded.hasReturned = true })
	if !guarded.hasBegun && !guarded.isBroken {
		return true
	}
	if r.Context().Value(http.ServerContextKey) != nil {
		panic(http.ErrAbortHandler) // net/http's way to break off a response
	}
	return false
}

// update makes a change, and releases the request once its handler has returned and no hijacked connection is open.
func (w *response) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()

	change()
	if !w.hasReturned || w.hijacked != nil || w.watches == nil {
		return
	}

	for _, stop := range w.watches {
		stop()
	}
	w.watches = nil
	w.gate.release()
}

// begin fails once the request is cut off. Otherwise the response has begun.
func (w *response) begin() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.gate.valid.Err() != nil {
		return errCutOff
	}
	w.hasBegun = true
	return nil
}

func (w *response) Header() http.Header {
	w.mu.Lock() // against breakConnection
	defer w.mu.Unlock()
	return w.ResponseWriter.Header()
}

func (w *response) WriteHeader(status int) {
	if w.begin() == nil {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *response) Write(b []byte) (int, error) {
	if err := w.begin(); err != nil {
		return 0, err
	}
	return w.ResponseWriter.Write(b)
}

func (w *response) Flush() { _ = w.FlushError() } // the next write has the error

func (w *response) FlushError() error {
	if err := w.begin(); err != nil {
		return err
	}
	w.becomeStream()
	return w.control.Flush()
}

func (w *response) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if err := w.begin(); err != nil {
		return nil, nil, err
	}

	conn, buffers, err := w.control.Hijack()
	if err != nil {
		return nil, nil, err
	}

	hijacked := &hijackedConn{Conn: conn, response: w}
	w.update(func() { w.hijacked = conn })
	w.becomeStream()
	return hijacked, bufio.NewReadWriter(buffers.Reader, bufio.NewWriter(hijacked)), nil
}

// EnableFullDuplex also closes an HTTP/1 connection after the response, since an interrupted read leaves it unusable.
func (w *response) EnableFullDuplex() error {
	if w.isHTTP1 {
		w.Header().Set("Connection", "close")
	}
	w.update(func() { w.isDuplex = true })
	return w.control.EnableFullDuplex()
}

// CloseNotify is for the frameworks that still require it.
func (w *response) CloseNotify() <-chan bool {
	ended := make(chan bool, 1)
	context.AfterFunc(w.ctx, func() { ended <- true })
	return ended
}

// Unwrap lets an http.ResponseController set deadlines.
func (w *response) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *response) becomeStream() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.isStream {
		return
	}
	w.isStream = true

	began := time.Now()
	w.watches = append(w.watches, context.AfterFunc(w.gate.open, func() {
		time.AfterFunc(youngStream-time.Since(began), w.endStream)
	}))
}

// endStream tells the handler to end. It can still write a last message. The errors of deadlines are left out here and
// in cutOff: where there are none, the context has to do.
func (w *response) endStream() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.cancel()
	switch {
	case w.hijacked != nil:
		_ = w.hijacked.SetReadDeadline(time.Now())
	case w.isDuplex && !w.hasReturned:
		_ = w.control.SetReadDeadline(time.Now())
	}
}

// cutOff interrupts whatever the handler waits for.
func (w *response) cutOff() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.cancel()
	switch {
	case w.hijacked != nil:
		_ = w.hijacked.SetDeadline(time.Now())
		closeSoon(w.hijacked)
	case !w.hasReturned:
		_ = w.control.SetReadDeadline(time.Now())
		if w.hasBegun {
			_ = w.control.SetWriteDeadline(time.Now())
		}
		time.AfterFunc(returnGrace, w.breakConnection)
	}
}

// breakConnection lets the client of a handler that hangs go. The deadline resets a stream of HTTP/2.
func (w *response) breakConnection() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.hasReturned || w.isBroken {
		return
	}
	w.isBroken = true

	_ = w.control.SetWriteDeadline(time.Now())
	if conn, _, err := w.control.Hijack(); err == nil {
		closeSoon(conn)
	}
}

// closeSoon does not wait, since the Close of TLS may block.
func closeSoon(conn net.Conn) { go func() { _ = conn.Close() }() }

// hijackedConn counts as a request until it is closed, since its handler may leave it to other goroutines.
type hijackedConn struct {
	net.Conn
	response *response
}

func (c *hijackedConn) Write(b []byte) (int, error) {
	if err := c.response.begin(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

func (c *hijackedConn) Close() error {
	defer c.response.update(func() { c.response.hijacked = nil })
	return c.Conn.Close()
}
