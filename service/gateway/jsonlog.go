package gateway

import (
	"io"
	"log/slog"
	"strconv"
	"sync"
	"time"
)

// NewJSONHandler returns a handler for Config.AccessLog that writes the same lines as slog.NewJSONHandler(w, nil).
// Calls of w.Write do not overlap. The handler is faster for a gateway's own records, unless the handler is wrapped or
// given attributes or a group. The handler is safe for concurrent use.
func NewJSONHandler(w io.Writer) slog.Handler {
	out := &lineWriter{w: w}
	return &jsonHandler{slog.NewJSONHandler(out, nil), out}
}

type jsonHandler struct {
	slog.Handler
	out *lineWriter
}

type lineWriter struct {
	mu   sync.Mutex // held across the write, which keeps lines whole
	w    io.Writer
	line []byte
}

func (l *lineWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}

// tryWriteLine leaves a record to slog if one of its values must be escaped. The message and the keys never must.
func (h *jsonHandler) tryWriteLine(start time.Time, message string, attrs logAttrs) bool {
	h.out.mu.Lock()
	defer h.out.mu.Unlock()

	line := start.AppendFormat(append(h.out.line[:0], `{"time":"`...), time.RFC3339Nano)
	line = append(append(append(line, `","level":"INFO","msg":"`...), message...), '"')
	for i := range attrs {
		line = append(append(append(line, `,"`...), attrs[i].Key...), `":`...)
		switch v := attrs[i].Value; v.Kind() {
		case slog.KindInt64:
			line = strconv.AppendInt(line, v.Int64(), 10)
		case slog.KindDuration:
			line = strconv.AppendInt(line, int64(v.Duration()), 10)
		default:
			text := v.String()
			if v.Kind() != slog.KindString || !isPlainJSON(text) {
				return false
			}
			line = append(append(append(line, '"'), text...), '"')
		}
	}

	h.out.line = append(line, "}\n"...)
	h.out.w.Write(h.out.line) //nolint:errcheck // as in slog.Logger, there is nobody to tell
	return true
}

func isPlainJSON(s string) bool {
	for i := range len(s) {
		if b := s[i]; b < ' ' || b >= 0x7f || b == '"' || b == '\\' {
			return false
		}
	}
	return true
}
