package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/service/gateway"
	"golang.org/x/net/websocket"
)

var echoWebSocket = websocket.Handler(func(ws *websocket.Conn) {
	for message := ""; websocket.Message.Receive(ws, &message) == nil; {
		websocket.Message.Send(ws, message)
	}
})

func (l *lab) dialWebSocket(path string) *websocket.Conn {
	config := must(websocket.NewConfig("ws://shop.test"+path, "http://shop.test"))
	config.Header.Set("Accept-Encoding", "gzip")
	return must(websocket.NewClient(config, l.dialWire("80").Conn))
}

func isEchoed(ws *websocket.Conn, message string) bool {
	got := ""
	return websocket.Message.Send(ws, message) == nil && websocket.Message.Receive(ws, &got) == nil && got == message
}

func TestWebSocketOutlivesChangesOfRoutesUpToTheDrainLimit(t *testing.T) {
	inLab(t, func(l *lab) {
		a, b := l.startBackend("a", echoWebSocket.ServeHTTP), l.startBackend("b", echoWebSocket.ServeHTTP)
		chat := gateway.Route{
			Name: "chat", Backends: to(a), Compression: &gateway.Compression{}, MaxResponseBody: 10,
			Timeouts: gateway.Timeouts{Request: time.Second, Backend: time.Second},
		}
		l.serve()

		for what, next := range map[string]gateway.Spec{
			"route":    {Routes: []gateway.Route{{Name: "other", Backends: to(a)}}},
			"endpoint": {Routes: []gateway.Route{{Name: "chat", Backends: to(b)}}},
			"socket":   {Routes: []gateway.Route{chat}, Listeners: []gateway.Listener{{Addr: ":81"}}},
		} {
			l.setSpec(gateway.Spec{Routes: []gateway.Route{chat}})
			ws := l.dialWebSocket("/")
			for i := range 4 {
				l.setSpec(gateway.Spec{
					Routes: []gateway.Route{
						{Name: fmt.Sprint("new", i)},
						{Name: "chat", Hosts: []string{"b.test"}, Backends: to(a)},
					},
				})
				time.Sleep(50 * time.Minute)
				expect(l, "echo", isEchoed(ws, strings.Repeat("x", 1+i*40_000)), true)
			}

			l.setSpec(next)
			start := time.Now()
			time.Sleep(4 * time.Minute)
			expect(l, "echo without the "+what, isEchoed(ws, "x"), true)
			io.ReadAll(ws)
			l.expectElapsed("the end without the "+what, start, 5*time.Minute)
			stats := l.settledStats()
			expect(l, "open", stats.Tunnels+stats.InFlight+stats.Connections, 0)
		}
	})
}

const upgradeToOwn = "GET / HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: h2c, own/1\r\n\r\n"

func TestAnyUpgradeKeepsTheBytesThatCameWithIt(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.closedAddr("dead"),
			l.startWireBackend("own", func(w *wire) {
				asked := must(w.hearRequest()).Header.Get("Upgrade")
				echoWire(w.say("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: OWN/1\r\nAsked: " +
					asked + "\r\n\r\nhello "))
			})))

		w := l.dialWire("80").say(upgradeToOwn + "early ")
		got := w.hearReply()
		expect(l, "response", fmt.Sprint(got.StatusCode, got.Header),
			"101 map[Asked:[own/1] Connection:[Upgrade] Upgrade:[OWN/1]]")
		expect(l, "bytes", w.say("late").closeWrite().hearAll(), "hello early late")
		stats := l.settledStats().Routes["all"]
		expect(l, "bytes in and out", fmt.Sprint(stats.BytesReceived, stats.BytesSent), "10 16")

		w, start := l.dialWire("80").say(upgradeToOwn), time.Now()
		w.hearAll()
		l.expectElapsed("the end of a silent one", start, time.Hour)
	})
}

func TestBackendCannotSwitchToAProtocolThatPassesTheRoutes(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("eager",
			answerEach("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")))})
		expect(l, "status", l.dialWire("80").say(upgradeToOwn).hearReply().StatusCode, http.StatusBadGateway)
	})
}

func TestHandlerOfTheApplicationMayUpgrade(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "chat", Handler: echoWebSocket, Compression: &gateway.Compression{}})
		ws := l.dialWebSocket("/")
		time.Sleep(10 * time.Minute)
		expect(l, "echo", isEchoed(ws, "x"), true)
		start := time.Now()
		defer time.AfterFunc(time.Hour, func() { ws.Close() }).Stop()
		l.gateway.Shutdown(l.Context())
		l.expectElapsed("Shutdown", start, 5*time.Minute)
	})
}

func TestIdleTunnelsHoldNoLargeBuffers(t *testing.T) {
	inLab(t, func(l *lab) {
		const count = 200
		message := strings.Repeat("x", 5000)
		l.open(gateway.Config{}, tcpOn5432(gateway.StreamRoute{Backends: to(l.startWireBackend("echo", func(w *wire) {
			w.say(w.hearBytes(len(message))).hearAll()
		}))}))

		before := leak.HeapBytes()
		for range count {
			l.dialWire("5432").say(message).hearBytes(len(message))
		}

		l.settledStats()
		if each := (leak.HeapBytes() - before) / count; each > 48<<10 {
			l.Errorf("%d bytes for each, with the client, the backend and the network", each)
		}
	})
}

func TestUpgradeMayHaveABody(t *testing.T) {
	const head = "POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
	long := strings.Repeat("x", 70_000)
	for _, c := range []struct{ first, later, body string }{
		{"Content-Length: 2\r\n\r\n{", "}", "{}"},
		{"Content-Length: 70000\r\n\r\n", long, long},
		{"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n", "1\r\n}\r\n0\r\n\r\n", "{}"},
	} {
		inLab(t, func(l *lab) {
			l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("eager", func(w *wire) {
				r := must(w.hearRequest())
				w.say("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: " + r.Header.Get("Upgrade") +
					"\r\n\r\n")
				body, _ := io.ReadAll(r.Body)
				echoWire(w.say(fmt.Sprint(string(body) == c.body)))
			}))})

			w := l.dialWire("80").say(head + c.first)
			time.Sleep(time.Second)
			expect(l, "status", w.say(c.later+" early").hearReply().StatusCode, http.StatusSwitchingProtocols)
			expect(l, "bytes", w.say(" late").closeWrite().hearAll(), "true early late")
		})
	}
}
