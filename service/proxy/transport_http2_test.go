package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// What a scripted server does with a request.
const (
	respond       = 0
	protocolError = 1
	internalError = 2
	refuseStream  = 7
	goAway        = 255
)

// serveScript makes "d" the only endpoint. decide gets each request, and whether the settings are acknowledged.
func (l *httpLab) serveScript(decide func(isAcked bool) byte) {
	listener, err := l.net.Host("d").Listen(l.Context(), "tcp", ":8080")
	l.check(err)
	if strings.HasPrefix(l.url, "https") {
		listener = tls.NewListener(listener, &tls.Config{Certificates: l.certificates, NextProtos: []string{"h2"}})
	}

	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go runScript(conn, decide)
		}
	}()
	l.setEndpoints("d")
}

func runScript(conn net.Conn, decide func(isAcked bool) byte) {
	const headersFrame, resetStreamFrame, goAwayFrame, endStreamAndHeaders, status200 = 1, 3, 7, 5, 0x88
	defer conn.Close()
	io.CopyN(io.Discard, conn, clientPrefaceSize)
	time.Sleep(50 * time.Millisecond)
	conn.Write([]byte{0, 0, 0, settingsFrame, 0, 0, 0, 0, 0})

	for header, isAcked := make([]byte, frameHeaderSize), false; ; {
		if _, err := io.ReadFull(conn, header); err != nil {
			return
		}

		io.CopyN(io.Discard, conn, int64(header[1])<<8|int64(header[2]))
		isAcked = isAcked || header[3] == settingsFrame && header[4] == ackFlag
		if header[3] != headersFrame {
			continue
		}

		switch action := decide(isAcked); action {
		case respond:
			conn.Write([]byte{0, 0, 1, headersFrame, endStreamAndHeaders, 0, 0, 0, header[8], status200})
		case goAway:
			conn.Write([]byte{0, 0, 8, goAwayFrame, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0})
		default:
			conn.Write([]byte{0, 0, 4, resetStreamFrame, 0, 0, 0, 0, header[8], 0, 0, 0, action})
		}
	}
}

func inHTTP2Lab(t *testing.T, test func(l *httpLab)) {
	for _, version := range []string{"http/2", "https/2"} {
		synctest.Test(t, func(t *testing.T) { test(newHTTPLab(t, DialerConfig{}, version)) })
	}
}

func TestTransportDeliversWhatWasRefusedBeforeTheSettings(t *testing.T) {
	inHTTP2Lab(t, func(l *httpLab) {
		l.serveScript(func(isAcked bool) byte {
			if !isAcked {
				return refuseStream
			}
			return respond
		})

		_, err := l.send(http.MethodPost, "", strings.NewReader("order"))
		l.check(err)
	})
}

func TestTransportGivesAServerThatRefusesTime(t *testing.T) {
	inHTTP2Lab(t, func(l *httpLab) {
		start := time.Now()
		l.serveScript(func(bool) byte {
			if time.Since(start) < 900*time.Millisecond {
				return refuseStream
			}
			return respond
		})

		_, err := l.send(http.MethodPost, "", strings.NewReader("order"))
		l.check(err)
	})
}

func TestTransportRepeatsAPostOnlyIfItIsUnprocessed(t *testing.T) {
	for action, want := range map[byte]int64{protocolError: 1, internalError: 1, refuseStream: 2, goAway: 2} {
		for _, body := range []string{"", "order"} {
			inHTTP2Lab(t, func(l *httpLab) {
				var sends atomic.Int64
				l.serveScript(func(bool) byte {
					if sends.Add(1) == 1 {
						return action
					}
					return respond
				})

				_, err := l.send(http.MethodPost, "", strings.NewReader(body))
				if sends.Load() != want || (err == nil) != (want == 2) {
					l.Errorf("%s, action %d, body %q: %v after %d sends", l.url, action, body, err, sends.Load())
				}
			})
		}
	}
}

func TestTransportReportsAndChecksTLS(t *testing.T) {
	for version, major := range map[string]int{"https/1": 1, "https/2": 2} {
		synctest.Test(t, func(t *testing.T) {
			l := newHTTPLab(t, DialerConfig{}, version)
			var handshakes atomic.Int64
			ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
				TLSHandshakeDone: func(tls.ConnectionState, error) { handshakes.Add(1) },
			})

			request, _ := http.NewRequestWithContext(ctx, http.MethodGet, l.url, nil)
			response, err := l.client.Do(request)
			l.check(err)
			response.Body.Close()
			if response.ProtoMajor != major || response.TLS == nil || handshakes.Load() != 1 {
				t.Errorf("%s: %s with TLS %v, after %d handshakes",
					version, response.Proto, response.TLS, handshakes.Load())
			}

			l.url = "https://web.shop:80"
			if _, err := l.send(http.MethodGet, "", nil); err == nil {
				t.Errorf("%s: the certificate of another name is accepted", version)
			}
		})
	}
}
