package rest

import (
	"bufio"
	"compress/gzip"
	"io"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/httpcoding"
)

const (
	// maxUncompressed is Kubernetes' threshold, in bytes.
	maxUncompressed = 128 << 10
	// maxCompressing bounds the memory of the compressors, each of which has about 1 MiB. A further answer is sent
	// uncompressed, so clients that read slowly hold up nobody.
	maxCompressing = 16
)

// Compression sends large answers with gzip. The zero value is ready, and is safe for concurrent use.
type Compression struct {
	running atomic.Int32
	idle    sync.Pool // of *gzip.Writer
}

// Serve calls next, and compresses its answer if the client accepts gzip and the Content-Length is large.
func (c *Compression) Serve(w http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error {
	if q.IsStream() || r.Method == http.MethodHead || !httpcoding.AcceptsGzip(r.Header) {
		return next(w, r, q)
	}

	answer := &compressedAnswer{ResponseWriter: w, of: c}
	defer answer.finish()

	return next(answer, r, q)
}

// takeCompressor returns nil if too many are in use.
func (c *Compression) takeCompressor(to io.Writer) *gzip.Writer {
	if c.running.Add(1) > maxCompressing {
		c.running.Add(-1)
		return nil
	}

	if idle, isIdle := c.idle.Get().(*gzip.Writer); isIdle {
		idle.Reset(to)
		return idle
	}

	compressor, _ := gzip.NewWriterLevel(to, gzip.BestSpeed) // the level is valid
	return compressor
}

func (c *Compression) returnCompressor(compressor *gzip.Writer) {
	c.idle.Put(compressor)
	c.running.Add(-1)
}

// compressedAnswer decides at WriteHeader whether it compresses.
type compressedAnswer struct {
	http.ResponseWriter
	of *Compression

	compressor *gzip.Writer // nil if the answer is sent as it is
	buffer     *bufio.Writer
	unwritten  int
}

func (a *compressedAnswer) WriteHeader(code int) {
	h := a.Header()
	size, _ := strconv.Atoi(h.Get("Content-Length")) // an answer without a length is not compressed
	isWhole := code == http.StatusOK || code == http.StatusCreated
	if isWhole && size > maxUncompressed && h.Get("Content-Encoding") == "" {
		a.beginCompressing(size)
	}

	a.ResponseWriter.WriteHeader(code)
}

func (a *compressedAnswer) beginCompressing(size int) {
	a.buffer = bufio.NewWriterSize(a.ResponseWriter, 32<<10) // a compressor writes a few hundred bytes at a time
	a.compressor = a.of.takeCompressor(a.buffer)
	if a.compressor == nil {
		return
	}

	a.unwritten = size
	a.Header().Del("Content-Length")
	a.Header().Del("Accept-Ranges")
	a.Header().Set("Content-Encoding", "gzip")
	a.Header().Add("Vary", "Accept-Encoding")
}

func (a *compressedAnswer) Write(data []byte) (int, error) {
	if a.compressor == nil {
		return a.ResponseWriter.Write(data)
	}

	n, err := a.compressor.Write(data)
	a.unwritten -= n
	return n, err
}

func (a *compressedAnswer) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// finish leaves out gzip's trailer if a part of the answer is missing, so that the client notices.
func (a *compressedAnswer) finish() {
	if a.compressor == nil {
		return
	}
	defer a.of.returnCompressor(a.compressor)

	if a.unwritten == 0 {
		_ = a.compressor.Close() // the client has gone
	}

	_ = a.buffer.Flush()
	a.buffer.Reset(nil) // the idle compressor must not keep the request alive
}
