package gateway_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestInvalidResponsesAreNotPassedOn(t *testing.T) {
	for text, status := range map[string]int{
		"SSH-2.0-secret\r\n":                502,
		"\x00\x01\x02\r\n\r\n":              502,
		"HTTP/1.1 099 secret\r\n\r\n":       502,
		"HTTP/1.1 2000 secret\r\n\r\n":      502,
		"HTTP/1.1 200 OK\r\nsecret\r\n\r\n": 502,
		"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 6\r\n\r\nsecret":            502,
		"HTTP/1.1 200 OK\r\nContent-Length: -6\r\n\r\nsecret":                                502,
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nsecret":                           502,
		"HTTP/1.1 101 Switching Protocols\r\nUpgrade: secret\r\nConnection: Upgrade\r\n\r\n": 502,
		"HTTP/1.1 200 OK\r\nLong: " + strings.Repeat("secret", 20_000) + "\r\n\r\n":          502,
		strings.Repeat("HTTP/1.1 100 Continue\r\n\r\n", 100):                                 502,
		"": 503,
		"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nsecret": 503,
	} {
		inLab(t, func(l *lab) {
			broken := l.startWireBackend("broken", func(w *wire) {
				w.hearRequest()
				w.say(text)
			})

			l.serve(gateway.Route{Name: "all", Backends: to(broken)})
			got := l.get("/")
			expect(l, fmt.Sprintf("%.60q", text), fmt.Sprint(got.StatusCode, " ", got.text),
				fmt.Sprint(status, " ", http.StatusText(status), "\n"))
			l.setSpec(gateway.Spec{
				Routes: []gateway.Route{{Name: "all", Backends: to(broken, l.startNamed("good")[0])}},
			})

			for range 4 {
				expect(l, "beside a good endpoint", l.get("/").text, "good")
			}
		})
	}
}

func TestResponsesAreFramedAnew(t *testing.T) {
	for _, text := range []string{
		"HTTP/1.0 200 OK\r\n\r\nok",
		"HTTP/1.1 200 OK\nContent-Length: 2\nContent-Length: 2\n\nok",
		"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nok\r\n0\r\nContent-Length: 1\r\n\r\n",
		"HTTP/1.1 200 OK\r\nConnection: Content-Length\r\nContent-Length: 2\r\n\r\nok",
	} {
		inLab(t, func(l *lab) {
			l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("odd", func(w *wire) {
				w.hearRequest()
				w.say(text)
			}))})
			w := l.dialWire("80")
			for range 2 {
				got := w.say(plainGet).hearReply()
				expect(l, text, fmt.Sprint(got.text, got.Trailer), "okmap[]")
			}
		})
	}
}

func TestBytesBeyondAResponseNeverReachAnotherClient(t *testing.T) {
	const stray = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nstray"
	long := "HTTP/1.1 200 OK\r\nContent-Length: 12000\r\n\r\n" + strings.Repeat("x", 12000)
	for i, pieces := range [][]string{
		{plainOK + stray}, {plainOK, stray}, {plainOK, "pause", stray}, {long + stray}, {long, stray},
	} {
		for _, hasTLS := range []bool{false, true} {
			inLab(t, func(l *lab) {
				authority := newTestAuthority("ca")
				config := &tls.Config{
					Certificates:                []tls.Certificate{authority.issueFor("a.test")},
					DynamicRecordSizingDisabled: true,
				}
				backend := gateway.Backend{Addrs: []string{l.startWireBackend("sloppy", func(w *wire) {
					if hasTLS {
						w = newWire(tls.Server(w.Conn, config))
					}

					for _, err := w.hearRequest(); err == nil; _, err = w.hearRequest() {
						for _, piece := range pieces {
							if piece == "pause" {
								time.Sleep(time.Second)
							} else {
								w.say(piece)
							}
						}
					}
				})}}

				if hasTLS {
					backend.TLS = &gateway.BackendTLS{ServerName: "a.test", RootCAs: authority.pem}
				}

				l.open(gateway.Config{}, gateway.Spec{
					Routes: []gateway.Route{{Name: "all", Backends: []gateway.Backend{backend}}},
				})

				for range 3 {
					got := l.send("POST", "/", "")
					expect(l, fmt.Sprint("case ", i, ", TLS ", hasTLS), got.StatusCode == 200 && got.text != "stray",
						true)
					time.Sleep(2 * time.Second)
				}
			})
		}
	}
}

// On the system's sockets an idle connection is looked at beneath TLS, which may already hold the stray bytes.
func TestBytesBeyondAResponseInTLSNeverReachAnotherClient(t *testing.T) {
	authority := newTestAuthority("ca")
	listener := must(tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{authority.issueFor("a.test")}, DynamicRecordSizingDisabled: true,
	}))
	defer listener.Close()

	var conns atomic.Int64
	long := "HTTP/1.1 200 OK\r\nContent-Length: 12000\r\n\r\n" + strings.Repeat("x", 12000)
	go serveWires(listener, func(w *wire) {
		conns.Add(1)
		for r, err := w.hearRequest(); err == nil; r, err = w.hearRequest() {
			w.say(long + map[string]string{"/sloppy": plainOK}[r.URL.Path])
		}
	})

	g := openOnLoopback(t, gateway.Spec{Routes: []gateway.Route{{Name: "all", Backends: []gateway.Backend{{
		Addrs: []string{listener.Addr().String()},
		TLS:   &gateway.BackendTLS{ServerName: "a.test", RootCAs: authority.pem},
	}}}}})
	w := newWire(must(net.Dial("tcp", g.Addr().String())))
	defer w.Close()

	for _, path := range []string{"/", "/", "/sloppy", "/", "/"} {
		expect(t, "length", len(w.say("GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n").hearReply().text), 12000)
	}

	expect(t, "connections", conns.Load(), 2)
}

// openOnLoopback starts a gateway on the system's network. Without listeners it gets one for HTTP.
func openOnLoopback(t *testing.T, spec gateway.Spec) *gateway.Gateway {
	if spec.Listeners == nil {
		spec.Listeners = []gateway.Listener{{Name: "http", Addr: "127.0.0.1:0"}}
	}

	const long = 5 * time.Minute // however busy the machine is
	g := must(gateway.Open(gateway.Config{
		Routes: must(gateway.NewRoutes(spec)),
		Limits: gateway.Limits{Connect: long, Handshake: long, BackendKeepAlive: long},
	}))
	t.Cleanup(func() { g.Close() })

	return g
}

func TestConnectionsToBackendsAreReusedAndEnded(t *testing.T) {
	inLab(t, func(l *lab) {
		var opened, closed atomic.Int64
		l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("a", func(w *wire) {
			opened.Add(1)
			answerEach(plainOK)(w)
			closed.Add(1)
		}))})

		expectConns := func(what, want string) {
			l.Helper()
			l.settledStats()
			expect(l, "opened and closed "+what, fmt.Sprint(opened.Load(), closed.Load()), want)
		}

		for range 5 {
			l.send("POST", "/", "body")
			time.Sleep(3 * time.Second)
		}

		expectConns("in use", "1 0")
		time.Sleep(2 * time.Second)
		expectConns("after BackendKeepAlive", "1 1")
		l.get("/")
		l.setSpec(gateway.Spec{})
		expectConns("without the route", "2 2")
	})
}

func TestBackendMayCloseIdleConnections(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("a", func(w *wire) {
			w.hearRequest()
			w.say(plainOK).SetReadDeadline(time.Now().Add(time.Second))
			w.hearRequest() // the close crosses this one
		}))})

		for range 3 {
			expect(l, "POST after the close", l.send("POST", "/", "").text, "ok")
			time.Sleep(2 * time.Second)
		}

		for range 3 {
			expect(l, "GET during the close", l.get("/").text, "ok")
		}

		expect(l, "failures of the endpoint", l.gateway.Endpoints()[0].Failures, 0)
	})
}

func TestStaleConnectionOfTheLastEndpointIsReplaced(t *testing.T) {
	inLab(t, func(l *lab) {
		live := l.startWireBackend("live", func(w *wire) {
			w.hearRequest()
			w.say(plainOK).hearRequest()
		})
		l.serve(routeMakerFor(gateway.HTTP1)(gateway.Route{}, live, l.closedAddr("dead")))
		for range 6 {
			expect(l, "answer", l.get("/").text, "ok")
		}
	})
}

func TestHeadersNamedBesideCloseAreDropped(t *testing.T) {
	for _, filler := range []int{1, 10_000} {
		inLab(t, func(l *lab) {
			l.serve(gateway.Route{
				Name: "all",
				Backends: to(l.startWireBackend("a", answerEach("HTTP/1.1 103 \r\n\r\nHTTP/1.1 200 OK\r\nKept: "+
					strings.Repeat("x", filler)+
					"\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nContent-Length: 2\r\n\r\nok"))),
			})
			got := l.get("/")
			expect(l, "response", fmt.Sprint(got.text, got.Header["X-Hop"], len(got.Header.Get("Kept"))),
				fmt.Sprint("ok[] ", filler))
		})
	}
}
