package gateway

import (
	"bufio"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"io"
	"maps"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const grpcType = "application/grpc"

// cutMediaType reports whether a Content-Type is name, possibly with a suffix such as "+proto", which it returns.
func cutMediaType(contentType, name string) (suffix string, ok bool) {
	suffix, ok = strings.CutPrefix(contentType, name)
	return suffix, ok && (suffix == "" || suffix[0] == '+' || suffix[0] == ';')
}

func isGRPCType(contentType string) bool {
	_, ok := cutMediaType(contentType, grpcType)
	return ok
}

// grpcCodeOf returns the gRPC status for a refusal.
func grpcCodeOf(status int) string {
	switch status {
	case http.StatusBadRequest:
		return "13" // Internal
	case http.StatusUnauthorized:
		return "16" // Unauthenticated
	case http.StatusForbidden:
		return "7" // PermissionDenied
	case http.StatusNotFound:
		return "12" // Unimplemented
	case http.StatusRequestTimeout, http.StatusGatewayTimeout:
		return "4" // DeadlineExceeded
	case http.StatusRequestEntityTooLarge, http.StatusTooManyRequests:
		return "8" // ResourceExhausted
	}

	return "14" // Unavailable
}

// grpcDeadline returns when a call that began at start ends by its Grpc-Timeout header, or the zero time.
func grpcDeadline(h http.Header, start time.Time) time.Time {
	timeout := firstValue(h, "Grpc-Timeout")
	if timeout == "" {
		return time.Time{}
	}

	units := [...]time.Duration{
		time.Hour, time.Minute, time.Second, time.Millisecond, time.Microsecond, time.Nanosecond,
	}
	unit := strings.IndexByte("HMSmun", timeout[len(timeout)-1])

	count, err := strconv.ParseUint(timeout[:len(timeout)-1], 10, 63)
	if unit < 0 || err != nil || time.Duration(count) > math.MaxInt64/units[unit] {
		return time.Time{}
	}

	return start.Add(time.Duration(count) * units[unit])
}

// isGRPCServerError is true for Unknown, DeadlineExceeded, Internal, Unavailable and DataLoss.
func isGRPCServerError(code string) bool {
	return code == "2" || code == "4" || code == "13" || code == "14" || code == "15"
}

// maybeTranslateGRPCWeb turns a gRPC-Web request into a gRPC request, and its response back. Browsers cannot read
// trailers, so they get them as a last message; the text form is the same in base64.
func maybeTranslateGRPCWeb(x *exchange) {
	if x.request.Method != http.MethodPost {
		return
	}

	r := *x.request // the server still looks at the body of its own
	w := &grpcWebWriter{ResponseWriter: x.out, mediaType: grpcType + "-web"}
	suffix, ok := cutMediaType(firstValue(r.Header, "Content-Type"), w.mediaType)
	if !ok {
		w.mediaType += "-text"
		suffix, w.isText = cutMediaType(firstValue(r.Header, "Content-Type"), w.mediaType)
		if !w.isText {
			return
		}
		if r.ContentLength != 0 {
			r.Body, r.ContentLength = io.NopCloser(&base64Reader{text: bufio.NewReader(r.Body)}), -1
		}
	}

	r.Header["Content-Type"], r.Header["Te"] = []string{grpcType + suffix}, []string{"trailers"}
	x.request, x.out, x.isGRPC = &r, w, true
	x.applyTimeouts()

	x.encoders = append(x.encoders, func() {
		if !w.messages.isBetweenFrames() { // the trailers would be taken for the rest of the message
			x.reason, x.isBroken = cmp.Or(x.reason, "the response ends within a message"), true
		}
		if !x.isBroken {
			w.writeTrailers()
		}
	})
}

// base64Reader decodes text that may have padding after each message, which base64.NewDecoder refuses.
type base64Reader struct {
	text    *bufio.Reader
	group   [3]byte
	decoded []byte // in group
}

func (r *base64Reader) Read(p []byte) (n int, err error) {
	for n < len(p) {
		if len(r.decoded) == 0 {
			var letters [4]byte
			if n > 0 && r.text.Buffered() < len(letters) { // do not wait with something in hand
				break
			}

			if _, err := io.ReadFull(r.text, letters[:]); err != nil {
				return n, err
			}

			r.decoded, err = base64.StdEncoding.AppendDecode(r.group[:0], letters[:])
			if err != nil {
				return n, err
			}
		}

		copied := copy(p[n:], r.decoded)
		n, r.decoded = n+copied, r.decoded[copied:]
	}

	return n, nil
}

// grpcPrefixSize is for the flags and the length before each message.
const grpcPrefixSize = 5

func grpcMessageSize(prefix []byte) int64 { return int64(binary.BigEndian.Uint32(prefix[1:])) }

type grpcWebWriter struct {
	http.ResponseWriter
	mediaType string
	isText    bool
	hasHeader bool
	isGRPC    bool     // the response is; another one passes as it is
	announced []string // trailers
	messages  frameScanner
}

func (w *grpcWebWriter) WriteHeader(status int) {
	if h := w.Header(); !w.hasHeader && status >= 200 {
		var suffix string
		w.hasHeader = true
		suffix, w.isGRPC = cutMediaType(firstValue(h, "Content-Type"), grpcType)
		if w.isGRPC {
			h["Content-Type"], w.announced =
				[]string{w.mediaType + suffix}, slices.Collect(headerElements(h["Trailer"]))
			delete(h, "Trailer")
			delete(h, "Content-Length")
		}
	}

	w.ResponseWriter.WriteHeader(status)
}

func (w *grpcWebWriter) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	if w.isGRPC {
		w.messages.scanFrames(p)
	}
	if !w.isText || !w.isGRPC {
		return w.ResponseWriter.Write(p)
	}

	if _, err := w.ResponseWriter.Write(base64.StdEncoding.AppendEncode(nil, p)); err != nil {
		return 0, err
	}

	return len(p), nil
}

func (w *grpcWebWriter) Flush() {
	w.WriteHeader(http.StatusOK)
	flushResponse(w.ResponseWriter)
}

// Unwrap serves http.ResponseController.
func (w *grpcWebWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *grpcWebWriter) writeTrailers() {
	const trailerFlag = 0x80
	if !w.isGRPC {
		return
	}

	h, frame := w.Header(), make([]byte, grpcPrefixSize)
	for _, key := range slices.Sorted(maps.Keys(h)) {
		name, isTrailer := strings.CutPrefix(key, http.TrailerPrefix)
		if !isTrailer && !hasHeaderElement(w.announced, key) {
			continue
		}
		for _, value := range h[key] {
			frame = append(frame, strings.ToLower(name)+": "+value+"\r\n"...)
		}
		delete(h, key)
	}

	if len(frame) > grpcPrefixSize {
		frame[0] = trailerFlag
		binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-grpcPrefixSize))
		w.Write(frame) //nolint:errcheck // the client has gone
	}
}
