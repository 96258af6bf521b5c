package gateway

import (
	"cmp"
	"compress/gzip"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/internal/httpcoding"
)

// Compression compresses responses with gzip for clients that accept gzip. A response is not compressed if it is
// already encoded, is partial content, has a digest, or says "no-transform". Do not compress a page that reflects input
// beside a secret (BREACH).
type Compression struct {
	// Types are media types such as "application/json", or "text/*". Default: text other than text/event-stream, JSON,
	// XML, JavaScript and WebAssembly.
	Types []string

	MinBytes int64 // a response that announces less is not compressed; default 1,024
	Level    int   // 1 (fastest) to 9 (smallest); default 4
}

// maxCompressors bounds the memory for compression, which takes about 1 MB for each response. Further ones are sent as
// they are.
const maxCompressors = 128

type compression Compression

var gzipWriters [gzip.BestCompression + 1]sync.Pool // by level

func (c *compiler) compileCompression(spec *Compression) *compression {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Compression", noIndex)

	all := &compression{MinBytes: cmp.Or(spec.MinBytes, 1024), Level: cmp.Or(spec.Level, 4)}
	checkQuantity(c, "MinBytes", all.MinBytes)
	if all.Level < gzip.BestSpeed || all.Level > gzip.BestCompression {
		c.Add("Level", "must be 1 to 9")
	}

	for i, name := range spec.Types {
		if major, minor, _ := strings.Cut(name, "/"); !isToken(major) || !isToken(minor) {
			c.Addf(element("Types", i), `%q must be "type/subtype" or "type/*"`, name)
		}
		all.Types = append(all.Types, strings.ToLower(name))
	}

	return all
}

func (c *compression) coversType(contentType string) bool {
	name, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	major, minor, _ := strings.Cut(strings.TrimSpace(name), "/")
	if c.Types != nil {
		return slices.Contains(c.Types, major+"/"+minor) || slices.Contains(c.Types, major+"/*")
	}

	format := minor[strings.LastIndexByte(minor, '+')+1:]
	if major == "text" {
		return minor != "event-stream"
	}

	return !strings.HasPrefix(minor, "grpc") && slices.Contains([]string{"json", "xml", "javascript", "wasm"}, format)
}

// maybeCompress puts a compressor in the way of the response, which decides when it sees the header.
func (c *compression) maybeCompress(x *exchange) {
	isAccepted := httpcoding.AcceptsGzip(x.request.Header)
	w := &compressWriter{ResponseWriter: x.out, exchange: x, compression: c, isAccepted: isAccepted}
	x.out, x.encoders = w, append(x.encoders, w.endCompression)
}

type compressWriter struct {
	http.ResponseWriter
	exchange    *exchange
	compression *compression
	isAccepted  bool
	hasDecided  bool
	gzip        *gzip.Writer // nil: the response passes as it is
}

func (w *compressWriter) WriteHeader(status int) {
	if !w.hasDecided && status >= 200 {
		w.hasDecided = true
		w.startCompression(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *compressWriter) startCompression(status int) {
	h, x := w.Header(), w.exchange
	if h["Content-Encoding"] != nil || h["Content-Range"] != nil || h["Content-Digest"] != nil ||
		h["Repr-Digest"] != nil ||
		hasHeaderElement(h["Cache-Control"], "no-transform") {
		return
	}

	// A 304 must have the ETag and Vary of the response that it confirms (RFC 9110 section 15.4.5), and seldom says its
	// type.
	isNotModified := status == http.StatusNotModified
	if !w.compression.coversType(firstValue(h, "Content-Type")) && (!isNotModified || len(h["Content-Type"]) > 0) {
		return
	}

	addVary(h, "Accept-Encoding")
	if isNotModified && w.isAccepted && !hasHeaderElement(x.request.Header["If-None-Match"], firstValue(h, "Etag")) {
		weakenETag(h)
	}

	length := announcedLength(h)
	if !w.isAccepted || x.request.Method == http.MethodHead || length >= 0 && length < w.compression.MinBytes ||
		status == http.StatusNoContent || status == http.StatusPartialContent || isNotModified {
		return
	}

	if x.gateway.compressors.Add(1) > maxCompressors {
		x.gateway.compressors.Add(-1)
		return
	}

	w.gzip, _ = gzipWriters[w.compression.Level].Get().(*gzip.Writer)
	if w.gzip == nil {
		w.gzip, _ = gzip.NewWriterLevel(nil, w.compression.Level) // the level is checked
	}

	w.gzip.Reset(w.ResponseWriter)
	h["Content-Encoding"] = []string{"gzip"}
	delete(h, "Content-Length")
	delete(h, "Accept-Ranges")
	weakenETag(h)
}

// weakenETag is needed because a strong one promises the same bytes.
func weakenETag(h http.Header) {
	if tag := firstValue(h, "Etag"); strings.HasPrefix(tag, `"`) {
		h["Etag"] = []string{"W/" + tag}
	}
}

func (w *compressWriter) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	if w.gzip == nil {
		return w.ResponseWriter.Write(p)
	}
	return w.gzip.Write(p)
}

func (w *compressWriter) Flush() {
	w.WriteHeader(http.StatusOK)
	if w.gzip != nil {
		w.gzip.Flush() //nolint:errcheck // the next write fails too
	}
	flushResponse(w.ResponseWriter)
}

// Unwrap serves http.ResponseController.
func (w *compressWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *compressWriter) endCompression() {
	x := w.exchange
	if w.gzip == nil {
		return
	}
	if !x.isBroken && w.gzip.Close() != nil {
		x.failRequest(cmp.Or(x.response.refused, errClientGone))
	}

	w.gzip.Reset(nil)
	gzipWriters[w.compression.Level].Put(w.gzip)
	x.gateway.compressors.Add(-1)
}
