package gateway

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
)

// FastCGI makes a backend a FastCGI responder, such as PHP-FPM. The backend gets the variables of CGI (RFC 3875) as
// nginx sets them, and a connection for each request. A body needs a length, or gets 411: see Route.BufferRequestBody.
// Upgrades are not passed on.
type FastCGI struct {
	Index string // the file that is added to SCRIPT_NAME if the path ends in "/"; default: none

	// Params are further variables, such as SCRIPT_FILENAME, and replace the standard variables of the same name. In
	// their values, "$fastcgi_script_name" stands for SCRIPT_NAME; the values are otherwise literal.
	Params map[string]string
}

func (c *compiler) compileFastCGI(spec *Backend) *FastCGI {
	if spec.FastCGI == nil {
		return nil
	}
	if spec.Protocol != "" || spec.Check != nil && spec.Check.Path != "" {
		c.Add("FastCGI", "cannot be combined with Protocol, nor with a Check by HTTP")
	}
	return &FastCGI{spec.FastCGI.Index, maps.Clone(spec.FastCGI.Params)}
}

// The types of records (FastCGI 1.0, section 8).
const (
	recordBegin  = 1
	recordEnd    = 3
	recordParams = 4
	recordStdin  = 5
	recordStdout = 6
)

// prepareRequest turns a request into one for a responder.
func (f *FastCGI) prepareRequest(req *outbound, x *exchange) *refusal {
	if req.body != nil && req.body.length < 0 {
		return errCGILength
	}
	req.cgi, req.upgrade = f.variablesOf(x, req), ""
	return nil
}

// variablesOf returns what a responder is told of a request.
func (f *FastCGI) variablesOf(x *exchange, req *outbound) map[string]string {
	path, target := decodePath(req.path), x.path+x.queryAfter("?")
	script := path
	if strings.HasSuffix(path, "/") {
		script += f.Index
	}

	all := map[string]string{
		"GATEWAY_INTERFACE": "CGI/1.1",
		"SERVER_SOFTWARE":   "gateway",
		"SERVER_PROTOCOL":   x.request.Proto,
		"REDIRECT_STATUS":   "200",
		"SERVER_NAME":       x.host,
		"SERVER_PORT":       strconv.Itoa(int(x.publicPort())),
		"REMOTE_ADDR":       x.client.String(),
		"REQUEST_SCHEME":    x.scheme,
		"REQUEST_URI":       target,
		"QUERY_STRING":      req.query,
		"DOCUMENT_URI":      path,
		"SCRIPT_NAME":       script,
		"CONTENT_TYPE":      firstValue(req.header, "Content-Type"),
		"HTTP_HOST":         req.host,
	}
	if x.scheme == "https" {
		all["HTTPS"] = "on"
	}

	for name, values := range req.header {
		if name == "Proxy" || strings.ContainsAny(name, "_.") {
			// HTTP_PROXY configures clients; the others could pose as any header.
			continue
		}
		separator := ", "
		if name == "Cookie" {
			separator = "; "
		}
		all["HTTP_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))] = strings.Join(values, separator)
	}

	for name, value := range f.Params {
		all[name] = strings.ReplaceAll(value, "$fastcgi_script_name", script)
	}

	return all
}

var errCGILength = &refusal{http.StatusLengthRequired, "FastCGI needs the length of the body"}

// roundTripFastCGI sends the whole request before it reads, as nginx does. The caller closes the response's body.
func (e *endpoint) roundTripFastCGI(ctx context.Context, req *outbound) (*http.Response, delivery, error) {
	socket, conn, err := e.conns.dial(ctx)
	if err != nil {
		return nil, notSent, err
	}

	stdout := &recordReader{socket: socket, source: bufio.NewReader(conn), stopAbort: context.AfterFunc(ctx, func() {
		socket.Close()
	})}

	writeErr := writeFastCGIRequest(conn, req)
	if _, isRefusal := errors.AsType[*refusal](writeErr); isRefusal || errors.Is(writeErr, errBodyNotKept) {
		stdout.Close()
		return nil, sent, writeErr
	}

	// It may have answered early.
	response, err := readCGIResponse(stdout, req.method, e.upstream.gateway.limits.HeaderBytes)
	if err != nil {
		stdout.Close()
		return nil, sent, err
	}

	return response, sent, nil
}

func writeFastCGIRequest(conn io.Writer, req *outbound) error {
	w := bufio.NewWriter(conn) // it keeps its first error for Flush
	writeRecord := func(kind byte, content []byte) {
		w.Write([]byte{1, kind, 0, 1, byte(len(content) >> 8), byte(len(content)), 0, 0}) //nolint:errcheck // see above
		w.Write(content)                                                                  //nolint:errcheck // see above
	}

	writeRecord(recordBegin, []byte{0, 1, 0, 0, 0, 0, 0, 0}) // a responder, which closes the connection
	length := ""
	if req.body != nil {
		length = strconv.FormatInt(req.body.length, 10)
	}

	writeParam := func(name, value string) { // PHP wants each pair within one record
		for part := range slices.Chunk(encodePair(name, value), math.MaxUint16) {
			writeRecord(recordParams, part)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(req.cgi)) {
		writeParam(name, req.cgi[name])
	}

	writeParam("REQUEST_METHOD", req.method)
	writeParam("CONTENT_LENGTH", length)
	writeRecord(recordParams, nil)

	if req.body != nil {
		buffer := copyBuffers.Get().(*copyBuffer)
		defer copyBuffers.Put(buffer)

		for from := req.body.newReader(); ; {
			n, err := from.Read(buffer[:min(len(buffer), math.MaxUint16)])
			if n > 0 {
				writeRecord(recordStdin, buffer[:n])
			}
			if err == io.EOF { //nolint:errorlint // io.Reader returns it as it is
				break
			}

			flushErr := w.Flush() // also after a failed read, so that the backend gets what has arrived
			if err != nil {
				return err
			}
			if flushErr != nil {
				return flushErr
			}
		}
	}

	writeRecord(recordStdin, nil)
	return w.Flush()
}

func encodePair(name, value string) (pair []byte) {
	for _, length := range [...]int{len(name), len(value)} {
		if length < 128 {
			pair = append(pair, byte(length))
		} else {
			pair = binary.BigEndian.AppendUint32(pair, uint32(length)|1<<31)
		}
	}
	return append(append(pair, name...), value...)
}

// recordReader returns the standard output of a responder. It ends with io.EOF only after the record that ends the
// request.
type recordReader struct {
	socket    net.Conn
	source    *bufio.Reader
	stopAbort func() bool

	left, skip int   // of the current record: what is output, and what follows it
	err        error // it stays, as bufio forgets one that it has returned
}

func (r *recordReader) Read(p []byte) (n int, err error) {
	for r.left == 0 && r.err == nil {
		r.err = r.beginRecord()
	}
	if r.err == nil {
		n, err = r.source.Read(p[:min(len(p), r.left)])
		r.left, r.err = r.left-n, markEOFUnexpected(err)
	}
	return n, r.err
}

func (r *recordReader) beginRecord() error {
	var header [8]byte
	_, err := r.source.Discard(r.skip)
	if err == nil {
		_, err = io.ReadFull(r.source, header[:])
	}

	length := int(binary.BigEndian.Uint16(header[4:]))
	r.skip = int(header[6])
	switch {
	case err != nil:
		return markEOFUnexpected(err)
	case header[0] != 1:
		return errors.New("it is not FastCGI")
	case header[1] == recordEnd:
		return io.EOF
	case header[1] == recordStdout:
		r.left = length
	default:
		r.skip += length
	}

	return nil
}

func markEOFUnexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

func (r *recordReader) Close() error {
	r.stopAbort()
	return r.socket.Close()
}

// readCGIResponse reads the header (RFC 3875 section 6). The end of the body is that of the output, whatever length is
// announced.
func readCGIResponse(stdout io.ReadCloser, method string, maxHeader int) (*http.Response, error) {
	limited := &io.LimitedReader{R: stdout, N: int64(maxHeader)}
	text := bufio.NewReader(limited)

	fields, err := textproto.NewReader(text).ReadMIMEHeader()
	if isConnectionError(err) && !errors.Is(err, io.EOF) {
		return nil, err
	} else if err != nil {
		return nil, errBadResponse.withCause(err)
	}

	limited.N = math.MaxInt64
	response := &http.Response{StatusCode: http.StatusOK, Header: http.Header(fields), ContentLength: -1}
	if status := fields.Get("Status"); status != "" {
		code, _, _ := strings.Cut(status, " ")
		response.StatusCode, _ = strconv.Atoi(code)
		if response.StatusCode < 200 || response.StatusCode > 599 {
			return nil, errBadResponse.withCause(fmt.Errorf("status %q", status))
		}
	} else if fields.Get("Location") != "" {
		response.StatusCode = http.StatusFound
	}

	fields.Del("Status")
	if method == http.MethodHead || response.StatusCode == http.StatusNoContent ||
		response.StatusCode == http.StatusNotModified {
		stdout.Close()
		response.Body = http.NoBody
		return response, nil
	}

	response.Body = struct {
		io.Reader
		io.Closer
	}{text, stdout}
	return response, nil
}
