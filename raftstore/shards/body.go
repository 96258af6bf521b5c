package shards

import (
	"bufio"
	"errors"
	"io"
	"maps"
	"net/http"
	"sync/atomic"
)

// emptyTrailer follows a forwarded body of unknown length that had no bytes. Its sender cannot tell whether the client
// has sent none, or the handler has read them all. The owner can, since it runs the same handler: a trailer shows only
// once the body has been read.
const emptyTrailer = "Shard-Empty-Body"

var errBodyRead = errors.New("the handler has read the body before the request was routed")

// checkForwardedBody fails if a forwarded request may have lost its body.
func checkForwardedBody(r *http.Request) error {
	if r.Trailer.Get(emptyTrailer) != "" {
		return errBodyRead
	}
	delete(r.Trailer, emptyTrailer)
	return nil
}

// forwardedBody passes a request's body and its trailers on. Its counts are safe for concurrent use.
type forwardedBody struct {
	in      *http.Request
	rest    io.Reader
	trailer http.Header // of the forwarded request

	bytes    atomic.Int64
	hasBegun atomic.Bool
	hasEnded atomic.Bool
}

// newForwardedBody fails if the body has a length, and nothing is left of it. Only then it waits for the first byte: a
// stream, or a client that expects status 100, may wait for the owner.
func newForwardedBody(r *http.Request) (*forwardedBody, error) {
	b := &forwardedBody{in: r, rest: r.Body}
	if r.ContentLength == 0 || r.Body == nil {
		b.rest = http.NoBody
		b.hasEnded.Store(true)
	} else if r.ContentLength > 0 && r.Header.Get("Expect") == "" {
		buffered := bufio.NewReaderSize(r.Body, 512)
		if _, err := buffered.Peek(1); errors.Is(err, io.EOF) {
			return nil, errBodyRead
		}
		b.rest = buffered
	}
	return b, nil
}

// attachTrailers gives the forwarded request the trailers that the end of the body fills in.
func (b *forwardedBody) attachTrailers(out *http.Request) {
	if b.hasEnded.Load() {
		return
	}

	b.trailer = http.Header{}
	maps.Copy(b.trailer, b.in.Trailer)
	if b.in.ContentLength < 0 {
		b.trailer[emptyTrailer] = nil
	}

	if len(b.trailer) > 0 {
		out.Trailer = b.trailer
	}
}

func (b *forwardedBody) Read(p []byte) (int, error) {
	b.hasBegun.Store(true)
	n, err := b.rest.Read(p)
	b.bytes.Add(int64(n))
	if !errors.Is(err, io.EOF) || b.hasEnded.Swap(true) {
		return n, err
	}
	if b.isShort() { // so that the owner does not take it for the whole
		return n, errBodyRead
	}

	for name := range b.trailer {
		b.trailer[name] = b.in.Trailer[name]
	}
	if b.in.ContentLength < 0 && b.bytes.Load() == 0 {
		b.trailer.Set(emptyTrailer, "true")
	}
	return n, err
}

// Close interrupts a Read, for which a transport of HTTP/2 would wait. It leaves a body that was not sent, so that it
// can go to another owner. It also leaves one of HTTP/1, whose Close would wait for the client.
func (b *forwardedBody) Close() error {
	if b.hasBegun.Load() && b.in.ProtoMajor >= 2 {
		return b.in.Body.Close()
	}
	return nil
}

func (b *forwardedBody) isComplete() bool {
	return b.hasEnded.Load() || b.bytes.Load() == b.in.ContentLength
}

// isShort reports whether the body has ended before its length without an error, which a client cannot cause.
func (b *forwardedBody) isShort() bool {
	return b.hasEnded.Load() && b.bytes.Load() < b.in.ContentLength
}
