package gateway

import (
	"errors"
	"io"
	"net/http"
	"sync"
)

// requestBody streams a client's body to any number of tries. It keeps the bytes for later and concurrent readers as
// long as they fit Limits.ReplayBytes; from then on only the reader that is furthest can go on. Its methods accept nil,
// which is no body.
type requestBody struct {
	source   io.Reader
	length   int64 // -1: unknown
	limit    int64 // 0: none
	capacity int
	isPaced  bool // Limits.UploadRate applies

	trailer      http.Header // the server fills it at the end of the body
	trailerNames http.Header // those that are announced and may be passed on
	watchdog     *watchdog

	reading sync.Mutex // held across a read of source, so that kept bytes stay available while the client is silent

	mu   sync.Mutex
	kept []byte // all bytes so far, or none
	read int64
	err  error // io.EOF at the end
}

var (
	errBodyClosed  = errors.New("the request has ended")
	errBodyNotKept = errors.New("the body is too long to be sent again")
)

func newRequestBody(x *exchange) *requestBody {
	r := x.request
	if r.ContentLength == 0 || r.Body == nil {
		return nil
	}

	b := &requestBody{
		source: r.Body, length: r.ContentLength, limit: x.route.maxRequestBody, capacity: x.gateway.limits.ReplayBytes,
		isPaced: !x.isGRPC, trailer: r.Trailer, watchdog: &x.watchdog,
	}
	if b.length > int64(b.capacity) {
		b.capacity = 0
	}

	if len(r.Trailer) > 0 {
		b.trailerNames = r.Trailer.Clone()
		isProtected := func(name string) bool { return isGatewayHeader(name) || x.route.vouchesFor(name) }
		dropHeaders(b.trailerNames, func(name string) bool { // some servers add the trailers to the headers
			return isProtected(name) || isDisguised(name, isProtected) || name == "Host" || !isToken(name)
		})
		b.length = -1 // only chunks can be followed by trailers
	}

	return b
}

// hasUnreadBody reports whether the client may still be sending.
func (x *exchange) hasUnreadBody() bool {
	return x.request.ContentLength != 0 && (x.body == nil || !x.body.isComplete())
}

// readAhead reads all of a body that is known to be short. The backend is then not kept waiting by a slow client, and
// gets the request in one write.
func (b *requestBody) readAhead() error {
	if b == nil || b.length < 0 || b.length > int64(b.capacity) {
		return nil
	}
	_, err := io.Copy(io.Discard, b.newReader())
	return err
}

func (b *requestBody) isComplete() bool {
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.err == io.EOF //nolint:errorlint // io.Reader returns it as it is
}

// canReplay reports whether a new reader would get all that has been read.
func (b *requestBody) canReplay() bool {
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return int64(len(b.kept)) == b.read
}

// isBuffered reports whether the whole body is in memory.
func (b *requestBody) isBuffered() bool { return b.isComplete() && b.canReplay() }

func (b *requestBody) bytesRead() int64 {
	if b == nil {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.read
}

// close makes sure that the client's body is not read after the handler has returned.
func (b *requestBody) close() {
	if b == nil {
		return
	}

	b.mu.Lock()
	if b.err == nil {
		b.err = errBodyClosed
	}
	b.mu.Unlock()

	if b.watchdog.interruptRead() {
		b.reading.Lock()
		defer b.reading.Unlock()
	}
}

func (b *requestBody) newReader() io.ReadCloser { return &bodyReader{body: b} }

type bodyReader struct {
	body   *requestBody
	offset int64
}

func (r *bodyReader) Close() error { return nil }

func (r *bodyReader) Read(p []byte) (int, error) {
	b := r.body
	if n, err := r.readKept(p, false); n > 0 || err != nil {
		return n, err
	}

	b.reading.Lock()
	defer b.reading.Unlock()

	if n, err := r.readKept(p, true); n > 0 || err != nil { // another reader was first
		return n, err
	}

	n, err := b.source.Read(p)
	b.watchdog.endRead(n, b.isPaced && err == nil)
	return r.keepBytes(p[:n], err)
}

// readKept returns 0 and nil if the reader has got all that was read so far. With willRead, the watchdog then learns of
// the coming read under the lock, so that close cannot miss it.
func (r *bodyReader) readKept(p []byte, willRead bool) (int, error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()

	switch {
	case r.offset < int64(len(b.kept)):
		n := copy(p, b.kept[r.offset:])
		r.offset += int64(n)
		return n, nil
	case r.offset < b.read:
		return 0, errBodyNotKept
	case b.err == nil && willRead:
		b.watchdog.beginRead()
	}

	return 0, b.err
}

// keepBytes records a read of the source. A fault of the client ends the whole request.
func (r *bodyReader) keepBytes(p []byte, err error) (int, error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.err != nil {
		return 0, b.err
	}

	var refused *refusal
	if b.limit > 0 && b.read+int64(len(p)) > b.limit {
		refused = errRequestTooLarge
	} else if err != nil && err != io.EOF { //nolint:errorlint // as above
		refused = errBadUpload.withCause(err)
	}

	if refused != nil {
		b.err = refused
		b.watchdog.abortUpload(refused)
		return 0, refused
	}

	b.read += int64(len(p))
	if b.read <= int64(b.capacity) {
		b.kept = append(b.kept, p...)
	} else {
		b.kept = nil
	}

	r.offset = b.read
	if err == nil && b.read == b.length {
		err = io.EOF // HTTP/2 tells it only with the next read
	}

	b.err = err
	return len(p), err
}

// announcedTrailer returns the names of the trailers for the backend, without values.
func (b *requestBody) announcedTrailer() http.Header { return b.trailerNames.Clone() }

// passedTrailer returns the trailers for the backend, once the body is complete.
func (b *requestBody) passedTrailer() http.Header {
	trailer := b.announcedTrailer()
	for name := range trailer {
		trailer[name] = b.trailer[name]
	}
	return trailer
}
