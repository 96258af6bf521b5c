package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestDrainConnectionsLetsClientsCloseTheirConnections(t *testing.T) {
	const request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "a", Backends: to(l.startBackend("a", echoRequestBody))})
		active, quiet := l.dialWire("80"), l.dialWire("80")
		expect(l, "close before the drain", active.say(request).hearReply().Close, false)
		quiet.say(request).hearReply()
		l.settledStats()

		began, result := time.Now(), make(chan error)
		go func() { result <- l.gateway.DrainConnections(l.Context()) }()
		time.Sleep(time.Second)

		got := active.say(request).hearReply()
		expect(l, "an old connection's status and close", fmt.Sprint(got.StatusCode, got.Close), "200 true")
		got = l.dialWire("80").say(request).hearReply()
		expect(l, "a new connection's status and close", fmt.Sprint(got.StatusCode, got.Close), "200 true")

		expect(l, "error", <-result, nil)
		expect(l, "the wait for the quiet connection", time.Since(began).Round(time.Second), 2*time.Second)
	})
}

func TestDrainConnectionsWaitsForRequestsUntilItsContextEnds(t *testing.T) {
	inLab(t, func(l *lab) {
		slow := l.startBackend("a", func(http.ResponseWriter, *http.Request) { time.Sleep(10 * time.Second) })
		l.serve(gateway.Route{Name: "a", Backends: to(slow)})
		busy := l.dialWire("80").say("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		time.Sleep(time.Second)

		ctx, cancel := context.WithTimeout(l.Context(), 5*time.Second)
		defer cancel()

		err := l.gateway.DrainConnections(ctx)
		expect(l, "the drain has timed out", errors.Is(err, context.DeadlineExceeded), true)

		got := busy.hearReply()
		expect(l, "status and close", fmt.Sprint(got.StatusCode, got.Close), "200 true")
	})
}

func TestDrainConnectionsReplacesAnHTTP2ConnectionOnce(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "a", Backends: to(l.startBackend("a", echoRequestBody))})
		transport := l.client.Transport.(*http.Transport)
		transport.Protocols = new(http.Protocols)
		transport.Protocols.SetUnencryptedHTTP2(true)

		dials, dial := 0, transport.DialContext
		transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
			dials++
			return dial(ctx, network, addr)
		}
		l.get("/")

		result := make(chan error)
		go func() { result <- l.gateway.DrainConnections(l.Context()) }()

		for range 5 {
			time.Sleep(100 * time.Millisecond)
			expect(l, "status", l.get("/").StatusCode, http.StatusOK)
		}

		expect(l, "error", <-result, nil)
		expect(l, "connections", dials, 2)
	})
}

func TestListenProvidesTheSockets(t *testing.T) {
	inLab(t, func(l *lab) {
		inherited := must(l.net.Host("gateway").Listen(l.Context(), "tcp", ":80"))
		listen := func(_ context.Context, addr string) (net.Listener, error) {
			expect(l, "address", addr, ":80")
			return inherited, nil
		}

		routes := []gateway.Route{{Name: "a", Backends: to(l.startNamed("a")...)}}
		l.open(gateway.Config{Listen: listen}, gateway.Spec{Routes: routes})
		expect(l, "answer", l.get("/").text, "a")
	})
}
