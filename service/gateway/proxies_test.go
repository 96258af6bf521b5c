package gateway_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestProxiesHeadersAreReadFromTheRight(t *testing.T) {
	for _, c := range []struct {
		forwardedOnly bool
		sent, want    string // several are joined by newlines
	}{
		{sent: "X-Forwarded-Proto: https, https", want: "X-Forwarded-Proto: https\nX-Forwarded-Port: 443"},
		{sent: "X-Forwarded-Proto: HTTPS", want: "X-Forwarded-Proto: https"},
		{sent: "X-Forwarded-Proto: wss", want: "X-Forwarded-Proto: https"},
		{sent: "X-Forwarded-For: 203.0.113.7, 192.0.2.1\nX-Forwarded-Proto: https, http", want: "X-Forwarded-Proto: https\nX-Real-Ip: 203.0.113.7"},
		{sent: "X-Forwarded-For: 203.0.113.7\nX-Forwarded-Proto: https, http", want: "X-Forwarded-Proto: http"},
		{sent: "X-Real-Ip: 203.0.113.7", want: "X-Real-Ip: 203.0.113.7\nForwarded: "},
		{
			sent: `Forwarded: for=198.51.100.1, For="[2001:db8::7]:4711";proto=https;host=b.test` +
				"\nForwarded: for=192.0.2.1;proto=http",
			want: "X-Real-Ip: 2001:db8::7\nX-Forwarded-For: 2001:db8::7, 192.0.2.1, PROXY\nX-Forwarded-Proto: https\nX-Forwarded-Host: b.test",
		},
		{sent: "Forwarded: for=203.0.113.7", want: `Forwarded: for=203.0.113.7, for=PROXY;proto=http;host="shop.test"`},
		{sent: `Forwarded: for=198.51.100.1;a=", for="203.0.113.7:_port"`, want: "X-Real-Ip: 203.0.113.7"},
		{sent: `Forwarded: for=203.0.113.7;host="a\",for=198.51.100.1;b=\""`, want: "X-Real-Ip: 203.0.113.7\nX-Forwarded-Host: shop.test"},
		{sent: "Forwarded: for=198.51.100.1, for=unknown\nX-Real-Ip: 198.51.100.1", want: "X-Real-Ip: PROXY"},
		{sent: "Forwarded: for=198.51.100.1;proto=https\nX-Forwarded-For: 203.0.113.7", want: "X-Real-Ip: 203.0.113.7\nX-Forwarded-Proto: http"},
		{sent: "Forwarded: for=198.51.100.1\nX-Forwarded-For: 203.0.113.7", want: "Forwarded: "},
		{
			sent: "Forwarded: for=198.51.100.1;host=b.test, for=203.0.113.7, for=192.0.2.1",
			want: `Forwarded: for=203.0.113.7, for=192.0.2.1, for=PROXY;proto=http;host="shop.test"`,
		},
		{
			sent: "Forwarded: for=203.0.113.7\nX-Forwarded-Proto: https\nX-Forwarded-Host: b.test\nX-Forwarded-Prefix: /x",
			want: "X-Real-Ip: 203.0.113.7\nX-Forwarded-Proto: http\nX-Forwarded-Host: shop.test\nX-Forwarded-Prefix: ",
		},
		{
			forwardedOnly: true,
			sent:          "Forwarded: for=203.0.113.7\nX-Forwarded-For: 198.51.100.1\nX-Forwarded-Proto: https",
			want:          "X-Real-Ip: 203.0.113.7\nX-Forwarded-For: 203.0.113.7, PROXY\nX-Forwarded-Proto: http",
		},
	} {
		inLab(t, func(l *lab) {
			backend, proxy := l.startWitness("a"), l.net.Host("client").Addr()
			trusted := []netip.Prefix{netip.PrefixFrom(proxy, 32), netip.MustParsePrefix("192.0.2.0/24")}
			l.open(gateway.Config{TrustedProxies: trusted, ForwardedOnly: c.forwardedOnly}, gateway.Spec{
				Routes: []gateway.Route{{Name: "all", Backends: to(backend.addr)}},
			})
			l.get("/", strings.Split(c.sent, "\n")...)
			expectHeaders(l, backend.last(l).Header,
				strings.Split(strings.ReplaceAll(c.want, "PROXY", proxy.String()), "\n")...)
		})
	}
}

func TestEachRequestHasAnIDAndNoProxyHeader(t *testing.T) {
	inLab(t, func(l *lab) {
		backend := l.startWitness("a")
		l.serve(gateway.Route{Name: "all", Backends: to(backend.addr)})

		ids := map[string]bool{}
		for _, header := range []string{"A: b", "Proxy: other.test", "X-Request-Id: " + strings.Repeat("x", 201)} {
			l.get("/", header)
			got := backend.last(l).Header
			ids[got.Get("X-Request-Id")] = true
			expect(l, "length of the ID", len(got.Get("X-Request-Id")), 32)
			expectHeaders(l, got, "Proxy: ")
		}

		expect(l, "different IDs", len(ids), 3)
	})
}
