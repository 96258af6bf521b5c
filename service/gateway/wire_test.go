package gateway_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/service/gateway"
	"golang.org/x/net/http2/hpack"
)

// inEachVersion runs a test for each pair of HTTP versions of client and backend. route leads to addrs by the backend's
// version.
func inEachVersion(t *testing.T, test func(l *lab, route routeMaker)) {
	versions := []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2}
	for _, client := range versions {
		for _, backend := range versions {
			t.Run(fmt.Sprintf("%c to %c", client[5], backend[5]), func(t *testing.T) {
				inLab(t, func(l *lab) {
					if client == gateway.HTTP2 {
						l.useH2C()
					}
					test(l, routeMakerFor(backend))
				})
			})
		}
	}
}

type routeMaker func(r gateway.Route, addrs ...string) gateway.Route

// routeMakerFor completes routes with a name and a backend whose endpoints take turns.
func routeMakerFor(protocol gateway.BackendProtocol) routeMaker {
	return func(r gateway.Route, addrs ...string) gateway.Route {
		if r.Name == "" {
			r.Name = "all"
		}
		r.Backends = []gateway.Backend{
			{Addrs: addrs, Protocol: protocol, Balance: &gateway.Balance{Algorithm: gateway.RoundRobin}},
		}
		return r
	}
}

func (l *lab) clientTransport() *http.Transport { return l.client.Transport.(*http.Transport) }

func (l *lab) useH2C() {
	l.clientTransport().Protocols = new(http.Protocols)
	l.clientTransport().Protocols.SetUnencryptedHTTP2(true)
}

// beginRequest returns a response whose body is still to be read.
func (l *lab) beginRequest(method, path string, body io.Reader, headers ...string) *http.Response {
	l.Helper()
	request := must(http.NewRequest(method, "http://shop.test"+path, body))
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Add(name, value)
	}

	response, err := l.client.Do(request)
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { response.Body.Close() })

	return response
}

// expectElapsed allows for the moment that the gateway listens to an idle connection on this network, and for polling.
func (l *lab) expectElapsed(what string, since time.Time, want time.Duration) {
	l.Helper()
	if got := time.Since(since); got < want-time.Millisecond || got > want+want/100+time.Millisecond {
		l.Errorf("%s after %v, want %v", what, got, want)
	}
}

// hangUntilEnd is a backend that never answers.
func (l *lab) hangUntilEnd(_ http.ResponseWriter, r *http.Request) {
	select {
	case <-r.Context().Done():
	case <-l.Context().Done():
	}
}

func echoRequestBody(w http.ResponseWriter, r *http.Request) {
	if body, err := io.ReadAll(r.Body); err == nil {
		w.Write(body)
	}
}

// closedAddr is an endpoint that refuses connections.
func (l *lab) closedAddr(host string) string { return l.net.Host(host).Addr().String() + ":8080" }

// pacedUpload is a body of count pieces, each after a pause.
type pacedUpload struct {
	ctx         context.Context
	size, count int
	pause       time.Duration
}

func (u *pacedUpload) Read(p []byte) (int, error) {
	u.count--
	if u.count < 0 {
		return 0, io.EOF
	}

	select {
	case <-time.After(u.pause):
		return min(u.size, len(p)), nil
	case <-u.ctx.Done():
		return 0, u.ctx.Err()
	}
}

// wire is one end of a connection on which a test speaks for itself.
type wire struct {
	net.Conn
	in *bufio.Reader
}

func newWire(conn net.Conn) *wire                   { return &wire{conn, bufio.NewReader(conn)} }
func (w *wire) Read(p []byte) (int, error)          { return w.in.Read(p) }
func (w *wire) say(text string) *wire               { io.WriteString(w.Conn, text); return w }
func (w *wire) hearRequest() (*http.Request, error) { return http.ReadRequest(w.in) }

// hearAll returns what comes until the connection ends.
func (w *wire) hearAll() string {
	all, _ := io.ReadAll(w.in)
	return string(all)
}

// hearBytes returns less than n bytes if the connection ends.
func (w *wire) hearBytes(n int) string {
	all, _ := io.ReadAll(io.LimitReader(w.in, int64(n)))
	return string(all)
}

// hearReply returns status 0 if there is no response.
func (w *wire) hearReply() reply {
	response, err := http.ReadResponse(w.in, nil)
	if err != nil {
		return reply{&http.Response{}, err.Error()}
	}
	text, _ := io.ReadAll(response.Body)
	return reply{response, string(text)}
}

const plainGet = "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n"

func (l *lab) dialWire(port string) *wire {
	conn := must(l.dial("client", port))
	l.Cleanup(func() { conn.Close() })
	return newWire(conn)
}

// startWireBackend calls serve for each connection to port 8080 of a host, and closes it afterwards.
func (l *lab) startWireBackend(host string, serve func(w *wire)) string {
	listener := must(l.net.Host(host).Listen(l.Context(), "tcp", ":8080"))
	go serveWires(listener, serve)
	return listener.Addr().String()
}

func serveWires(listener net.Listener, serve func(w *wire)) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			serve(newWire(conn))
		}()
	}
}

// answerEach is a backend that says the same to each request.
func answerEach(text string) func(*wire) {
	return func(w *wire) {
		for r, err := w.hearRequest(); err == nil; r, err = w.hearRequest() {
			io.Copy(io.Discard, r.Body)
			w.say(text)
		}
	}
}

const plainOK = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

// The parts of HTTP/2 that the tests need (RFC 9113 section 6).
const (
	frameData, frameHeaders, frameReset, frameSettings, frameGoAway = 0, 1, 3, 4, 7
	flagEndStream, flagAck, flagEndHeaders                          = 1, 1, 4
	codeProtocolError, codeRefusedStream, codeCancel                = 1, 7, 8

	http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
)

// frameWire speaks HTTP/2 without its rules.
type frameWire struct {
	*wire
	decoder *hpack.Decoder
}

type http2Frame struct {
	kind, flags byte
	stream      uint32
	payload     []byte
	status      string // of headers
}

func (l *lab) dialFrames(settings ...byte) *frameWire {
	f := &frameWire{l.dialWire("80").say(http2Preface), hpack.NewDecoder(4096, nil)}
	f.sendFrame(frameSettings, 0, 0, settings)
	return f
}

func acceptFrames(w *wire) *frameWire {
	w.hearBytes(len(http2Preface))
	f := &frameWire{w, hpack.NewDecoder(4096, nil)}
	f.sendFrame(frameSettings, 0, 0, nil)
	return f
}

func (f *frameWire) sendFrame(kind, flags byte, stream uint32, payload []byte) error {
	header := append(binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:], kind, flags)
	_, err := f.Write(append(binary.BigEndian.AppendUint32(header, stream), payload...))
	return err
}

// sendHeaders takes names and values in turn.
func (f *frameWire) sendHeaders(stream uint32, flags byte, pairs ...string) error {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for i := 0; i < len(pairs); i += 2 {
		encoder.WriteField(hpack.HeaderField{Name: pairs[i], Value: pairs[i+1], Sensitive: true})
	}
	return f.sendFrame(frameHeaders, flags|flagEndHeaders, stream, block.Bytes())
}

func (f *frameWire) sendGet(stream uint32, path string) error {
	return f.sendHeaders(stream, flagEndStream, ":method", "GET", ":scheme", "http", ":authority", "shop.test",
		":path", path)
}

func (f *frameWire) sendReset(stream uint32, code byte) error {
	return f.sendFrame(frameReset, 0, stream, []byte{0, 0, 0, code})
}

// hearFrames yields frames until the connection ends.
func (f *frameWire) hearFrames(yield func(http2Frame) bool) {
	for {
		h := []byte(f.hearBytes(9))
		if len(h) < 9 {
			return
		}

		frame := http2Frame{kind: h[3], flags: h[4], stream: binary.BigEndian.Uint32(h[5:])}
		frame.payload = []byte(f.hearBytes(int(binary.BigEndian.Uint32(h) >> 8)))
		if frame.kind == frameHeaders {
			if fields, _ := f.decoder.DecodeFull(frame.payload); len(fields) > 0 {
				frame.status = fields[0].Value
			}
		}
		if !yield(frame) {
			return
		}
	}
}

// hearOutcome returns the status of the next response, or "reset" if the stream or the connection ends without one.
func (f *frameWire) hearOutcome() string {
	for frame := range f.hearFrames {
		if frame.kind == frameHeaders {
			return frame.status
		} else if frame.kind == frameReset {
			break
		}
	}
	return "reset"
}

// testAuthority issues certificates that are valid by the clock of its caller.
type testAuthority struct {
	*certs.Authority
	pem []byte
}

func newTestAuthority(name string) testAuthority {
	a := must(certs.NewAuthority(name, 24*time.Hour))
	pem, _, _ := a.PEM()
	return testAuthority{a, pem}
}

func (a testAuthority) issueFor(name string, more ...string) tls.Certificate {
	cert, key, _ := a.Issue(name, 24*time.Hour, more...)
	return must(tls.X509KeyPair(cert, key))
}

// lockedText is a log that a test can read.
type lockedText struct{ logtest.Buffer }

func (t *lockedText) asLogger() *slog.Logger { return slog.New(slog.NewTextHandler(t, nil)) }

// settledStats returns the statistics once all have done what they can.
func (l *lab) settledStats() gateway.Stats {
	synctest.Wait()
	return l.gateway.Stats()
}

func expectSubstring(t testing.TB, what, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("%s: got %q, want %q in it", what, got, want)
	}
}
