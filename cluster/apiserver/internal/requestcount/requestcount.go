// Package requestcount counts the API's requests for /metrics, under kube-apiserver's names. A request costs one
// allocation, one lookup and a few additions.
package requestcount

import (
	"bufio"
	"cmp"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// maxKinds bounds the kinds of requests that are told apart, each of which has about 50 samples.
const maxKinds = 1000

// Counts is safe for concurrent use.
type Counts struct {
	// IsServed reports whether the server has the resource and the subresource of a request.
	IsServed func(*kube.Request) bool

	reading, writing, watching, connected atomic.Int64 // requests in flight

	mu           sync.Mutex
	kinds        map[kind]*counters
	certificates histogram
}

// kind has the labels of a request, but for its status.
type kind struct {
	verb, group, version, resource, subresource, scope string
	isDryRun                                           bool
}

type counters struct {
	codes     []codeCount
	durations histogram // without streams
}

type codeCount struct {
	code  int
	count uint64
}

// Request is one that is being served. It notes the status that is written through it.
type Request struct {
	http.ResponseWriter

	counts   *Counts
	inFlight *atomic.Int64
	began    time.Time // zero for a stream
	code     atomic.Int32
}

// Begin counts a request as in flight, until End.
func (c *Counts) Begin(w http.ResponseWriter, r *http.Request, q *kube.Request) *Request {
	counted := &Request{ResponseWriter: w, counts: c}

	switch {
	case q.Verb == "watch":
		counted.inFlight = &c.watching
	case q.IsStream():
		counted.inFlight = &c.connected
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		counted.inFlight, counted.began = &c.reading, time.Now()
	default:
		counted.inFlight, counted.began = &c.writing, time.Now()
	}

	counted.inFlight.Add(1)
	return counted
}

// End is called once, when the answer is written.
func (w *Request) End(r *http.Request, q *kube.Request) {
	w.inFlight.Add(-1)

	c, k, now := w.counts, classify(r, q), time.Now()
	code := cmp.Or(int(w.code.Load()), http.StatusOK)
	isUser := q.User.Name != ""

	// Anybody can make up paths, and a user can make up resources.
	if code >= http.StatusBadRequest && (!isUser || !c.IsServed(q)) {
		k = kind{verb: k.verb}
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	// Each pod's account can be refused for more kinds than there is room for.
	isRefused := code >= http.StatusBadRequest && code < http.StatusInternalServerError
	if isRefused && len(c.kinds) >= maxKinds/2 && c.kinds[k] == nil {
		k = kind{verb: k.verb}
	}

	counted := c.findCounters(k)
	counted.addCode(code)
	if !w.began.IsZero() {
		counted.durations.observe(durationBounds, now.Sub(w.began))
	}
	if isUser && r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		c.certificates.observe(expiryBounds, max(r.TLS.PeerCertificates[0].NotAfter.Sub(now), 0))
	}
}

// findCounters needs mu.
func (c *Counts) findCounters(k kind) *counters {
	if found := c.kinds[k]; found != nil {
		return found
	}
	if len(c.kinds) >= maxKinds && k != (kind{verb: k.verb}) {
		return c.findCounters(kind{verb: k.verb})
	}

	if c.kinds == nil {
		c.kinds = map[kind]*counters{}
	}
	for _, label := range []*string{&k.verb, &k.group, &k.version, &k.resource, &k.subresource} {
		const maxLabel = 253
		if len(*label) > maxLabel { // an extension server may accept any path
			return c.findCounters(kind{verb: k.verb})
		}
		*label = strings.Clone(*label) // or it would keep the request's whole line
	}

	c.kinds[k] = new(counters)
	return c.kinds[k]
}

func (c *counters) addCode(code int) {
	for i := range c.codes {
		if c.codes[i].code == code {
			c.codes[i].count++
			return
		}
	}
	c.codes = append(c.codes, codeCount{code, 1})
}

// WriteHeader is that of http.ResponseWriter.
func (w *Request) WriteHeader(code int) {
	if code >= http.StatusOK || code == http.StatusSwitchingProtocols {
		w.code.CompareAndSwap(0, int32(code))
	}
	w.ResponseWriter.WriteHeader(code)
}

// Unwrap is for http.ResponseController.
func (w *Request) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush is for the application's handlers, which may not use a controller.
func (w *Request) Flush() { _ = w.FlushError() }

// FlushError keeps Flush from hiding the error from http.ResponseController.
func (w *Request) FlushError() error { return http.NewResponseController(w.ResponseWriter).Flush() }

// Hijack is that of http.Hijacker.
func (w *Request) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	c, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err == nil {
		w.code.CompareAndSwap(0, http.StatusSwitchingProtocols)
	}
	return c, buffered, err
}

func classify(r *http.Request, q *kube.Request) kind {
	k := kind{verb: nameVerb(r, q)}
	if q.Resource == "" {
		k.subresource = firstSegment(q.Path)
		return k
	}

	k.group, k.version, k.resource, k.subresource = q.Group, q.Version, q.Resource, q.Subresource
	k.isDryRun = q.Query.Has("dryRun")

	switch {
	case q.Verb == "create" || q.Name != "" && q.Verb != "list" && q.Verb != "watch":
		k.scope = "resource"
	case q.Namespace != "":
		k.scope = "namespace"
	default:
		k.scope = "cluster"
	}

	return k
}

// firstSegment returns it with its slash.
func firstSegment(path string) string {
	if end := strings.IndexByte(path[min(len(path), 1):], '/'); end >= 0 {
		return path[:end+1]
	}
	return path
}

func nameVerb(r *http.Request, q *kube.Request) string {
	switch {
	case q.Verb == "watch":
		return "WATCH"
	case q.IsStream(): // the usual alerts compare the reads and writes with those that were fast enough
		return "CONNECT"
	case q.Verb == "list":
		return "LIST"
	}

	switch r.Method {
	case http.MethodPatch:
		if strings.HasPrefix(r.Header.Get("Content-Type"), "application/apply-patch") {
			return "APPLY"
		}
		return r.Method
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodDelete:
		return r.Method
	}

	return "other"
}
