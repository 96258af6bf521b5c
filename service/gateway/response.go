package gateway

import (
	"bufio"
	"net"
	"net/http"
	"slices"
	"strconv"
)

// responseWriter is the way to the client. It applies what the route adds to every response, and counts what is sent.
type responseWriter struct {
	http.ResponseWriter
	exchange *exchange

	origin         string         // of the request, for CORS
	preflight      http.Header    // the request's header if it is a preflight
	extra          http.Header    // added to the response
	allowance      allowance      // of the limit that has least left
	backendChanges *headerChanges // of the backend that answers

	status      int // 0: the header has not been sent
	refusedWith int // the status of a refusal, which gRPC clients get in another form
	grpcStatus  string
	written     int64
	refused     *refusal // why a write was not done
}

// addHeader adds a header to the response, whoever makes it.
func (w *responseWriter) addHeader(name, value string) {
	if w.extra == nil {
		w.extra = http.Header{}
	}
	w.extra[name] = append(w.extra[name], value)
}

// completeHeader applies the route to the header of its final response.
func (w *responseWriter) completeHeader(h http.Header) {
	appendHeaders(h, w.extra)
	w.allowance.setLimitHeaders(h)

	route := w.exchange.route
	if route == nil {
		return
	}

	for name, values := range route.deprecation {
		if name != "Link" {
			delete(h, name)
		}
		h[name] = append(slices.Clip(h[name]), values...)
	}

	if route.cors != nil {
		route.cors.setHeaders(h, w.origin, w.preflight)
	}

	route.changes.response.applyTo(h)
	w.backendChanges.applyTo(h)
}

func (w *responseWriter) WriteHeader(status int) {
	if w.status != 0 {
		return
	}

	if status >= 200 || status == http.StatusSwitchingProtocols {
		w.status = status
		h := w.Header()
		w.completeHeader(h)
		w.grpcStatus = firstValue(h, "Grpc-Status")

		// Otherwise the server would first read the rest of the body, without a limit and away from the backend.
		if x := w.exchange; x.request.ProtoMajor == 1 && x.hasUnreadBody() {
			h["Connection"] = []string{"close"}
		}
		if status != http.StatusSwitchingProtocols && w.exchange.isLastOfConnection() {
			h["Connection"] = []string{"close"} // in HTTP/2 the server sends GOAWAY instead
		}
		if x := w.exchange; x.request.ProtoMajor == 1 && x.conn != nil {
			x.gateway.spellings.respell(h)
		}
	}

	w.ResponseWriter.WriteHeader(status)
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	x := w.exchange
	if x.route != nil && w.refusedWith == 0 && x.route.maxResponseBody > 0 &&
		w.written+int64(len(p)) > x.route.maxResponseBody {
		w.refused = errResponseTooLarge
		return 0, w.refused
	}

	x.watchdog.setWriting(true)
	n, err := w.ResponseWriter.Write(p)
	x.watchdog.setWriting(false)
	w.written += int64(n)
	return n, err
}

func (w *responseWriter) Flush() {
	w.WriteHeader(http.StatusOK)
	w.exchange.watchdog.setWriting(true)
	http.NewResponseController(w.ResponseWriter).Flush() //nolint:errcheck // the next write fails too
	w.exchange.watchdog.setWriting(false)
}

func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffers, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err == nil {
		w.status = http.StatusSwitchingProtocols
		w.exchange.watchdog.releaseClient()
	}
	return conn, buffers, err
}

// Unwrap serves http.ResponseController.
func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// loggedStatus is the status for logs and statistics.
func (w *responseWriter) loggedStatus() int {
	if w.refusedWith != 0 {
		return w.refusedWith
	}
	return w.status
}

// handlerWriter is what a Handler of the application gets. It has these methods whatever encodes the response, since
// many handlers assert them instead of using http.ResponseController.
type handlerWriter struct{ http.ResponseWriter }

func (w handlerWriter) Flush()                      { flushResponse(w.ResponseWriter) }
func (w handlerWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w handlerWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

// flushResponse sends what w has buffered. All writers of this package can.
func flushResponse(w http.ResponseWriter) { w.(http.Flusher).Flush() }

// announcedLength returns the Content-Length of a header, or -1.
func announcedLength(h http.Header) int64 {
	n, err := strconv.ParseInt(firstValue(h, "Content-Length"), 10, 64)
	if err != nil {
		return -1
	}
	return n
}
