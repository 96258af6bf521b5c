package gateway_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func (w *wire) closeWrite() *wire {
	w.Conn.(interface{ CloseWrite() error }).CloseWrite()
	return w
}

func echoWire(w *wire) { io.Copy(w.Conn, w.in) }

func tcpOn5432(route gateway.StreamRoute) gateway.Spec {
	route.Name = "db"
	return gateway.Spec{
		Listeners: []gateway.Listener{{Addr: ":5432", Protocol: gateway.TCP}},
		Streams:   []gateway.StreamRoute{route},
	}
}

func TestTCPPassesHalfCloseBothWays(t *testing.T) {
	inLab(t, func(l *lab) {
		heard := make(chan string, 1)
		counting := l.startWireBackend("counting", func(w *wire) {
			n := len(w.hearAll())
			time.Sleep(time.Minute)
			fmt.Fprint(w, n)
		})

		greeting := l.startWireBackend("greeting", func(w *wire) { heard <- w.say("hello").closeWrite().hearAll() })
		l.open(gateway.Config{}, tcpOn5432(gateway.StreamRoute{Backends: to(l.closedAddr("dead"), counting)}))
		for _, size := range []int{0, 1023, 1024, 1 << 20} {
			expect(l, "answer after the client's end",
				l.dialWire("5432").say(strings.Repeat("x", size)).closeWrite().hearAll(), fmt.Sprint(size))
		}

		l.setSpec(tcpOn5432(gateway.StreamRoute{Backends: to(greeting)}))
		w := l.dialWire("5432")
		expect(l, "greeting", w.hearAll(), "hello")
		w.say("still heard").closeWrite()
		expect(l, "after the backend's end", <-heard, "still heard")
		stats := l.settledStats()
		db := stats.Routes["db"]
		expect(l, "open, ended, bytes in, bytes out",
			fmt.Sprint(stats.Tunnels+stats.Connections, db.Requests, db.BytesReceived, db.BytesSent),
			fmt.Sprint(0, 5, 1023+1024+1<<20+11, 21))
	})
}

func TestTCPEndsWhenIdleOrWithoutABackend(t *testing.T) {
	inLab(t, func(l *lab) {
		l.open(gateway.Config{}, tcpOn5432(gateway.StreamRoute{
			Backends: to(l.startWireBackend("echo", echoWire)),
			Idle:     time.Minute,
		}))

		w := l.dialWire("5432")
		for range 5 {
			time.Sleep(59 * time.Second)
			expect(l, "echo", w.say("x").hearBytes(1), "x")
		}

		start := time.Now()
		w.hearAll()
		l.expectElapsed("the end", start, time.Minute)

		w, start = l.dialWire("5432"), time.Now()
		w.say("x").hearBytes(1)
		l.net.Host("echo").Crash(memnet.Reset)
		w.hearAll()
		l.dialWire("5432").hearAll()
		l.setSpec(tcpOn5432(gateway.StreamRoute{}))
		l.dialWire("5432").hearAll()
		l.expectElapsed("the end with a crashed, a refusing and no backend", start, 0)
		expect(l, "connections", l.settledStats().Connections, 0)
	})
}

func TestTLSIsPassedThroughOrTerminatedByServerName(t *testing.T) {
	inLab(t, func(l *lab) {
		ours, theirs := newTestAuthority("ours"), newTestAuthority("theirs")
		secure := func(host string) []gateway.Backend {
			config := &tls.Config{
				Certificates: []tls.Certificate{theirs.issueFor("*.raw.test")},
				NextProtos:   []string{"own"},
			}
			return to(l.startWireBackend(host, func(w *wire) {
				echoWire(newWire(tls.Server(w.Conn, config)).say(host))
			}))
		}

		plain := l.startWireBackend("plain", func(w *wire) { w.say("got " + w.hearAll()) })
		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{
				{Name: "raw", Addr: ":443", Protocol: gateway.TLS, Host: "*.raw.test"},
				httpsOn443("web.test", ours.serverFor("web.test")),
				{Name: "ended", Addr: ":443", Protocol: gateway.TLS, Host: "db.test", TLS: ours.serverFor("db.test")},
			},
			Routes: []gateway.Route{{Name: "web", Backends: to(l.startNamed("web")...)}},
			Streams: []gateway.StreamRoute{
				{Name: "a", Listeners: []string{"raw"}, Hosts: []string{"a.raw.test"}, Backends: secure("a")},
				{Name: "b", Listeners: []string{"raw"}, Hosts: []string{"b.raw.test"}, Backends: secure("b")},
				{Name: "db", Listeners: []string{"ended"}, Backends: to(plain)},
			},
		})

		longHello := []string{"own"} // in two records
		for range 100 {
			longHello = append(longHello, strings.Repeat("x", 200))
		}

		for _, host := range []string{"a", "b"} {
			w := l.dialTLSWire(&tls.Config{
				ServerName: host + ".raw.test",
				RootCAs:    theirs.Pool(),
				NextProtos: longHello,
			})
			time.Sleep(time.Second)
			expect(l, "protocol", w.tlsState().NegotiatedProtocol, "own")
			time.Sleep(time.Minute) // beyond Limits.Handshake
			expect(l, "passed through", w.say("!").hearBytes(2), host+"!")
		}

		expect(l, "without a route", l.servedName("c.raw.test")+l.servedName("other.test")+l.servedName(""), "")
		expect(l, "terminated", l.dialTLSWire(&tls.Config{
			ServerName: "db.test",
			RootCAs:    ours.Pool(),
		}).say("query").closeWrite().hearAll(), "got query")
		expect(l, "HTTPS beside them",
			l.dialTLSWire(&tls.Config{ServerName: "web.test", RootCAs: ours.Pool()}).askHost("web.test").text, "web")
		expect(l, "unmatched", l.settledStats().Unmatched, 3)
	})
}
