package gateway_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestSlowClientsAreDropped(t *testing.T) {
	inLab(t, func(l *lab) {
		l.open(l.trustClientAsProxy(), gateway.Spec{
			Listeners: []gateway.Listener{
				{Addr: ":80"},
				{Addr: ":81", ProxyProtocol: true},
				httpsOn443("", newTestAuthority("ca").serverFor("a.test")),
			},
			Routes: []gateway.Route{{Name: "all", Backends: to(l.startNamed("a")...)}},
		})

		const settings, longHeaders = "\x00\x00\x00\x04\x00\x00\x00\x00\x00", "\x00\x10\x00\x01\x04\x00\x00\x00\x01"
		var clients sync.WaitGroup
		for _, c := range []struct {
			what, port, begin, drip string
			after                   time.Duration
		}{
			{"silence", "80", "", "", 10 * time.Second},
			{"headers", "80", "GET / HTTP/1.1\r\nX: ", "x", 10 * time.Second},
			{"later headers", "80", plainGet + "GET / HTTP/1.1\r\nX: ", "x", 10 * time.Second},
			{"keep-alive", "80", plainGet, "", 75 * time.Second},
			{"HTTP/2 headers", "80", http2Preface + settings + longHeaders, "x", 76 * time.Second},
			{"TLS", "443", "\x16\x03\x01\x10\x00", "x", 10 * time.Second},
			{"PROXY protocol", "81", "PROXY ", "x", 10 * time.Second},
		} {
			w, start := l.dialWire(c.port).say(c.begin), time.Now()
			clients.Go(func() {
				for range 100 {
					time.Sleep(900 * time.Millisecond)
					w.say(c.drip)
				}
				w.Close()
			})

			clients.Go(func() {
				w.hearAll()
				l.expectElapsed(c.what, start, c.after)
			})
		}

		clients.Wait()
	})
}

func TestHugeHeadersAreRefused(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Backends: to(l.startNamed("a")...)})
		expect(l, "60 KB", l.get("/", "Cookie: "+strings.Repeat("x", 60_000)).text, "a")
		expect(l, "80 KB", l.get("/", "Cookie: "+strings.Repeat("x", 80_000)).StatusCode,
			http.StatusRequestHeaderFieldsTooLarge)

		const frameContinuation = 9
		f, sent := l.dialFrames(), 0
		field := append([]byte("\x00\x01x\x7e"), strings.Repeat("x", 126)...)
		for f.sendFrame(frameHeaders, 0, 1, field); sent < 10<<20 &&
			f.sendFrame(frameContinuation, 0, 1, field) == nil; {
			sent += len(field)
		}

		if sent > 1<<20 {
			l.Errorf("%d bytes of HTTP/2 headers were taken", sent)
		}

		expect(l, "requests at the backend", l.gateway.Endpoints()[0].Requests, 1)
	})
}

func TestIdleConnectionsMakeWayAndBusyOnesDoNot(t *testing.T) {
	inLab(t, func(l *lab) {
		l.open(gateway.Config{Limits: gateway.Limits{Connections: 10}}, gateway.Spec{Routes: []gateway.Route{
			{
				Name: "all",
				Backends: to(l.startBackend("a", func(http.ResponseWriter, *http.Request) {
					time.Sleep(5 * time.Second)
				})),
			},
		}})

		var busy []*wire
		for range 10 {
			for range 20 {
				l.dialWire("80").say("GET / HTTP/1.1\r\nX: ")
				time.Sleep(time.Millisecond)
			}
			busy = append(busy, l.dialWire("80").say(plainGet))
			expect(l, "connections", l.settledStats().Connections, 10)
		}

		expect(l, "when all are busy", l.dialWire("80").say(plainGet).hearReply().StatusCode, 0)
		for _, w := range busy {
			expect(l, "status beside the flood", w.hearReply().StatusCode, http.StatusOK)
		}

		expect(l, "dropped", l.settledStats().Dropped, 201)
	})
}

// serveHangingBackend counts the requests for /hang, and answers others.
func (l *lab) serveHangingBackend(limits gateway.Limits) *atomic.Int64 {
	var hanging atomic.Int64
	addr := l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hang" {
			hanging.Add(1)
			l.hangUntilEnd(w, r)
		}
	})
	l.open(gateway.Config{Limits: limits}, gateway.Spec{Routes: []gateway.Route{{Name: "all", Backends: to(addr)}}})
	return &hanging
}

func TestStreamsOfAConnectionAreBounded(t *testing.T) {
	inLab(t, func(l *lab) {
		hanging, f := l.serveHangingBackend(gateway.Limits{}), l.dialFrames()
		for i := range uint32(500) {
			f.sendGet(2*i+1, "/hang")
		}
		expect(l, "a further stream", f.hearOutcome(), "reset")
		expect(l, "in flight", fmt.Sprint(l.settledStats().InFlight, hanging.Load()), "100 100")
		expect(l, "another client", l.get("/").StatusCode, http.StatusOK)
	})
}

func TestRapidResetEndsTheConnection(t *testing.T) {
	scale.Gate(t)

	for pause, want := range map[time.Duration]int64{time.Millisecond: 50, 10 * time.Second: 100} {
		inLab(t, func(l *lab) {
			hanging, f := l.serveHangingBackend(gateway.Limits{Streams: 10}), l.dialFrames()
			for i := range uint32(100) {
				f.sendGet(2*i+1, "/hang")
				time.Sleep(pause)
				f.sendReset(2*i+1, codeCancel)
				l.settledStats()
			}
			expect(l, fmt.Sprint("requests that were cancelled after ", pause), hanging.Load(), want)
			expect(l, "another client", l.get("/").StatusCode, http.StatusOK)
		})
	}

	inLab(t, func(l *lab) {
		hanging, f := l.serveHangingBackend(gateway.Limits{Streams: 10}), l.dialFrames()
		for i := uint32(0); i < 20_000 && f.sendGet(2*i+1, "/hang") == nil; i++ {
			f.sendReset(2*i+1, codeCancel)
		}
		if inFlight := l.settledStats().InFlight; inFlight > 0 || hanging.Load() > 100 {
			l.Errorf("without a pause %d requests have reached the backend, and %d are in flight",
				hanging.Load(), inFlight)
		}
	})
}
