package gateway_test

import (
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// isReset reads to the end, and reports whether that is a reset.
func (w *wire) isReset() bool {
	_, err := io.Copy(io.Discard, w)
	return errors.Is(err, syscall.ECONNRESET)
}

// webService returns shop/web, with port 8080 for TCP and 53 for UDP. A host that ends in "?" is not ready.
func (l *lab) webService(hosts ...string) clusterparts.Service {
	slice := &clusterparts.EndpointSlice{
		Namespace: "shop", Name: "web-1", Service: "web",
		Ports: []clusterparts.EndpointPort{{Name: "t", Port: 8080}, {Name: "u", Port: 53, Protocol: clusterparts.UDP}},
	}
	for _, host := range hosts {
		name, isUnready := strings.CutSuffix(host, "?")
		slice.Endpoints = append(slice.Endpoints,
			clusterparts.Endpoint{Addr: l.net.Host(name).Addr(), Ready: !isUnready, Serving: !isUnready})
	}

	return clusterparts.Service{
		Namespace: "shop", Name: "web", Slices: []*clusterparts.EndpointSlice{slice},
		Ports: []clusterparts.ServicePort{{Name: "t", Port: 80}, {Name: "u", Port: 53, Protocol: clusterparts.UDP}},
	}
}

func (l *lab) setEndpoints(hosts ...string) {
	l.Helper()
	expect(l, "error", l.gateway.SetService(l.webService(hosts...)), nil)
	synctest.Wait()
}

var toWebService = []gateway.Backend{{Service: "shop/web"}}

func TestResetRemovedResetsOnlyTheStreamsOfRemovedEndpoints(t *testing.T) {
	for _, resets := range []bool{false, true} {
		inLab(t, func(l *lab) {
			l.startWireBackend("a", echoWire)
			l.open(gateway.Config{ResetRemoved: resets}, tcpOn5432(gateway.StreamRoute{Backends: toWebService}))
			l.setEndpoints("a")
			w := l.dialWire("5432")
			expect(l, "at first", w.say("x").hearBytes(1), "x")

			changed := []gateway.Backend{{Service: "shop/web", Balance: &gateway.Balance{MaxInFlight: 9}}}
			l.setSpec(tcpOn5432(gateway.StreamRoute{Backends: changed}))
			l.setEndpoints("a")
			expect(l, "with other settings", w.say("x").hearBytes(1), "x")

			l.setEndpoints("b")
			removed := time.Now()
			expect(l, "reset", w.isReset(), true)
			l.expectElapsed("the reset", removed, map[bool]time.Duration{false: 5 * time.Minute}[resets])
		})
	}
}

func TestRequestInFlightAtARemovedEndpoint(t *testing.T) {
	for resets, want := range map[bool]string{false: "200 a, 200 a", true: "200 b, 503 Service Unavailable"} {
		for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
			inLab(t, func(l *lab) {
				l.startSlow("a", "b")
				backends := []gateway.Backend{{Service: "shop/web", Protocol: protocol}}
				route := gateway.Route{Name: "all", Backends: backends}
				l.open(gateway.Config{ResetRemoved: resets}, gateway.Spec{Routes: []gateway.Route{route}})
				l.setEndpoints("a")
				get, post := l.inBackground("GET", "/?10s"), l.inBackground("POST", "/?10s")

				l.setEndpoints("a?", "b")
				expect(l, "a new request", l.get("/?5s").text, "b")
				expect(l, "in flight at the endpoint that is not ready", l.gateway.Endpoints()[0].InFlight, 2)

				l.setEndpoints("b")
				expect(l, "GET, POST", <-get+", "+<-post, want)
			})
		}
	}
}

func TestUDPSessionMovesWithItsNextDatagram(t *testing.T) {
	inLab(t, func(l *lab) {
		a, b, c := l.startDatagramBackend("a"), l.startDatagramBackend("b"), l.startDatagramBackend("c")
		spec := gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":53", Protocol: gateway.UDP}, {Addr: ":54", Protocol: gateway.UDP}},
			Streams: []gateway.StreamRoute{
				{Name: "dns", Listeners: []string{":53"}, Backends: toWebService},
				{Name: "other", Listeners: []string{":54"}, Backends: toWebService},
			},
		}

		l.open(gateway.Config{}, spec)
		l.setEndpoints("a")
		conn := l.dialDatagrams()
		expectSubstring(l, "at first", udpSessionOf(l, conn, "1"), a+" from")

		l.setEndpoints("a?", "b")
		expectSubstring(l, "a is not ready", udpSessionOf(l, conn, "2"), b+" from")

		spec.Streams[0].Backends = to(c) // the other route keeps the old backend alive
		l.setSpec(spec)
		expectSubstring(l, "the route has changed", udpSessionOf(l, conn, "3"), c+" from")
	})
}

func TestTunnelsPassResetsOn(t *testing.T) {
	inLab(t, func(l *lab) {
		wasReset := make(chan bool, 1)
		backend := l.startWireBackend("a", func(w *wire) { wasReset <- w.say("half").isReset() })
		l.open(gateway.Config{}, tcpOn5432(gateway.StreamRoute{Backends: to(backend)}))

		w := l.dialWire("5432")
		w.hearBytes(4)
		l.net.Host("client").Crash(memnet.Reset)
		expect(l, "the backend sees the client's reset", <-wasReset, true)

		w = l.dialWire("5432")
		w.hearBytes(4)
		w.Close()
		expect(l, "an orderly end becomes a reset", <-wasReset, false)

		w = l.dialWire("5432")
		w.hearBytes(4)
		l.net.Host("a").Crash(memnet.Reset)
		expect(l, "the client sees the backend's reset", w.isReset(), true)
		expect(l, "a connection that reaches no endpoint is reset", l.dialWire("5432").isReset(), true)
	})
}

func TestUpgradeIsResetWithItsBackendOrTheGateway(t *testing.T) {
	for _, end := range []func(*lab){
		func(l *lab) { l.net.Host("a").Crash(memnet.Reset) },
		func(l *lab) { l.gateway.Close() },
	} {
		inLab(t, func(l *lab) {
			l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("a", func(w *wire) {
				w.hearRequest()
				w.say("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: dump\r\n\r\nhalf").hearAll()
			}))})

			w := l.dialWire("80").say("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: dump\r\n\r\n")
			time.Sleep(time.Second)
			end(l)
			expect(l, "reset", w.isReset(), true)
		})
	}
}

func TestBrokenResponseWithoutALengthIsReset(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("a", func(w *wire) {
			w.hearRequest()
			w.say("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
		}))})

		expect(l, "reset", l.dialWire("80").say("GET / HTTP/1.0\r\n\r\n").isReset(), true)
	})
}
