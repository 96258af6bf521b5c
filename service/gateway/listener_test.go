package gateway_test

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestWildcardTakesBothFamiliesUnlessBothAreListed(t *testing.T) {
	inLab(t, func(l *lab) {
		host := l.net.Host("gateway")
		greetingAt := func(addr netip.Addr) string {
			conn := must(l.net.Host("client").DialContext(l.Context(), "tcp", netip.AddrPortFrom(addr, 7).String()))
			defer conn.Close()
			return newWire(conn).hearAll()
		}

		var spec gateway.Spec
		listenOn := func(addr, name string) {
			backend := l.startWireBackend(name, func(w *wire) { w.say(name) })
			spec.Listeners = append(spec.Listeners, gateway.Listener{Name: name, Addr: addr, Protocol: gateway.TCP})
			spec.Streams = append(spec.Streams,
				gateway.StreamRoute{Name: name, Listeners: []string{name}, Backends: to(backend)})
		}

		listenOn("0.0.0.0:7", "four")
		l.open(gateway.Config{}, spec)
		expect(l, "0.0.0.0 alone", greetingAt(host.Addr())+" "+greetingAt(host.Addr6()), "four four")

		listenOn("[::]:7", "six")
		l.setSpec(spec)
		expect(l, "both", greetingAt(host.Addr())+" "+greetingAt(host.Addr6()), "four six")
		expect(l, "addresses", len(l.gateway.Addrs()), 2)

		listenOn("[::]:7", "again")
		_, err := gateway.NewRoutes(spec)
		expect(l, "[::] twice is rejected", err != nil, true)
	})
}
