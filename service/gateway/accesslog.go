package gateway

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// logAttrs collects the attributes of a record. Empty ones are left out.
type logAttrs []slog.Attr

func (a logAttrs) addText(key, value string) logAttrs {
	if value == "" {
		return a
	}
	return append(a, slog.String(key, value))
}

// addOutcome adds what requests and streams have in common.
func (a logAttrs) addOutcome(
	o outcome, state *routeState, backend *upstream, endpoint string, tries int, reason string,
) logAttrs {
	a = append(a, slog.Int64("bytes_in", o.received), slog.Int64("bytes_out", o.sent),
		slog.Duration("duration", o.duration))
	if state != nil {
		a = a.addText("route", state.name)
	}
	if backend != nil {
		a = a.addText("backend", backend.name)
	}

	if tries > 1 {
		a = append(a, slog.Int("tries", tries))
	}

	return a.addText("endpoint", endpoint).addText("error", reason)
}

// writeAccessLog goes to the handler directly: the logger would look up the caller's line for each record.
func (g *Gateway) writeAccessLog(start time.Time, message string, attrs logAttrs) {
	if h, ok := g.accessLog.(*jsonHandler); ok && h.tryWriteLine(start, message, attrs) {
		return
	}
	ctx := context.Background()
	if g.accessLog.Enabled(ctx, slog.LevelInfo) {
		record := slog.NewRecord(start, slog.LevelInfo, message, 0)
		record.AddAttrs(attrs...)
		g.accessLog.Handle(ctx, record) //nolint:errcheck // as in slog.Logger, there is nobody to tell
	}
}

func (x *exchange) logRequest(o outcome) {
	r, target, query := x.request, x.path, x.request.URL.RawQuery
	if x.snapshot != nil { // a request that was refused, or has missed its route, still has its API key
		query = queryWithout(query, x.snapshot.keyParameters...)
	}
	if query != "" {
		target += "?" + query
	}

	var room [21]slog.Attr
	attrs := logAttrs(room[:0]).addText("client", x.clientText()).addText("method", r.Method).addText("host", r.Host).
		addText("target", target).addText("protocol", r.Proto)
	attrs = append(attrs, slog.Int("status", o.status)).addText("grpc_status", x.response.grpcStatus).
		addOutcome(o, x.state, x.backend, x.endpoint, x.tries, x.reason).addText("consumer", x.consumerName()).
		addText("trace_id", traceID(firstValue(r.Header, "Traceparent"))).addText("request_id",
		firstValue(r.Header, "X-Request-Id")).
		addText("referer", firstValue(r.Header, "Referer")).addText("user_agent", firstValue(r.Header, "User-Agent"))

	x.gateway.writeAccessLog(x.start, "request", attrs)
}

func (s *stream) writeLog(o outcome, reason string) {
	attrs := logAttrs{}.addText("client", s.client.String()).addText("protocol", string(s.protocol)).addText("listener",
		s.listener).
		addText("host", s.serverName).addOutcome(o, s.state, s.backend, s.endpoint, s.tries, reason)
	s.gateway.writeAccessLog(s.start, "stream", attrs)
}

// logSampler lets one event a second through. The zero value is ready.
type logSampler struct{ lastSecond atomic.Int64 }

func (s *logSampler) isDue() bool {
	now := time.Now().Unix()
	return s.lastSecond.Swap(now) != now
}

// recordUnmatched leaves a trace even without an access log. Clients choose how many there are, so it is only a sample.
func (g *Gateway) recordUnmatched(target string, client netip.Addr, reason string) {
	if count := g.counters.unmatched.Add(1); g.unmatched.isDue() {
		g.log.Info("no route taken", "target", target[:min(len(target), 256)], "client", client, "reason", reason,
			"count", count)
	}
}

// NewCombinedHandler returns a handler for Config.AccessLog that writes a line for each request, in the combined log
// format of Apache and nginx. Calls of w.Write do not overlap. The handler skips streams, which that format cannot
// describe.
//
// Any other handler gets records with the messages "request" and "stream". A record has the time when the request or
// stream began, and those of these attributes that are not empty: client, method, host, target, protocol, listener,
// status, grpc_status, bytes_in, bytes_out, duration, route, backend, tries, endpoint, error, consumer, trace_id,
// request_id, referer and user_agent. Status 499 means that the client left before the answer.
func NewCombinedHandler(w io.Writer) slog.Handler { return &combinedHandler{w: w} }

type combinedHandler struct {
	mu   sync.Mutex // held across the write, which keeps lines whole
	w    io.Writer
	line []byte
}

func (h *combinedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h *combinedHandler) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h *combinedHandler) WithGroup(string) slog.Handler            { return h }

func (h *combinedHandler) Handle(_ context.Context, record slog.Record) error {
	if record.Message != "request" {
		return nil
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	h.line = h.line[:0]
	appendField := func(before, key string) {
		value := ""
		record.Attrs(func(a slog.Attr) bool {
			if a.Key == key {
				value = a.Value.String()
			}
			return a.Key != key
		})
		h.line = appendEscaped(append(h.line, before...), cmp.Or(value, "-"), key == "referer" || key == "user_agent")
	}

	appendField("", "client")
	appendField(" - ", "consumer")
	h.line = record.Time.AppendFormat(h.line, " [02/Jan/2006:15:04:05 -0700] ")
	appendField(`"`, "method")
	appendField(" ", "target")
	appendField(" ", "protocol")
	appendField(`" `, "status")
	appendField(" ", "bytes_out")
	appendField(` "`, "referer")
	appendField(`" "`, "user_agent")
	h.line = append(h.line, "\"\n"...)
	_, err := h.w.Write(h.line)
	return err
}

// appendEscaped writes as \xHH what would let a client forge a field or a line.
func appendEscaped(line []byte, s string, keepSpaces bool) []byte {
	for i := range len(s) {
		if b := s[i]; b < ' ' || b >= 0x7f || b == '"' || b == '\\' || b == ' ' && !keepSpaces {
			line = fmt.Appendf(line, `\x%02X`, b)
		} else {
			line = append(line, b)
		}
	}
	return line
}
