package gateway_test

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestExplainAgreesWithWhatIsServed(t *testing.T) {
	inLab(t, func(l *lab) {
		inner := saying("inner")
		inner.Listeners, inner.Hosts = []string{"inner"}, []string{"other.test"}
		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{{Name: "shop", Addr: ":80", Host: "shop.test"}, {Name: "inner", Addr: ":0"}},
			Routes: []gateway.Route{
				inner,
				saying("api", under("/api")...),
				saying("admin", under("/api/admin")...),
				saying("canary", gateway.Match{Headers: valueIs("Canary", "")}),
				saying("proxied", gateway.Match{Headers: valueIs("X-Forwarded-Proto", "")}),
				saying("sockets", gateway.Match{Headers: valueIs("Upgrade", "websocket")}),
				saying("writes", gateway.Match{Method: "PUT"}),
			},
		})

		innerPort, verdicts := fmt.Sprint(":", l.gateway.Addrs()["inner"].Port()), map[string]bool{}
		for _, host := range []string{
			"shop.test", "other.test", "odd!.test", "shop.test" + innerPort, "other.test" + innerPort,
		} {
			for _, request := range []string{
				"GET /", "GET /api/x", "GET /api/%61dmin", "GET /api//admin", "GET /api/..", "PUT /", "CONNECT /",
				"GET /\nCanary: 1",
				"GET /\nCanary: 1\nConnection: Canary", "GET /\nX-Forwarded-Proto: https", "GET /\nUpgrade: websocket",
				"GET /\nUpgrade: websocket\nConnection: Upgrade",
			} {
				lines := strings.Split(request, "\n")
				method, path, _ := strings.Cut(lines[0], " ")
				r := must(http.NewRequest(method, "http://"+host+path, nil))
				r.Header = newIncoming("GET", "/", lines[1:]...).Header
				e, got := l.gateway.Explain(r), l.send(method, r.URL.String(), "", lines[1:]...).verdict()
				expect(l, host+" "+request, cmp.Or(e.Route, strconv.Itoa(e.Status)), got)
				expect(l, "headers after Explain", len(r.Header), len(lines)-1)
				verdicts[got] = true
			}
		}

		expect(l, "different verdicts", len(verdicts), 9)
	})
}

func TestExplainTellsSocketsApartByTheLocalAddress(t *testing.T) {
	routes := must(gateway.NewRoutes(gateway.Spec{Listeners: []gateway.Listener{
		{Name: "first", Addr: "10.0.0.1:80"}, {Name: "second", Addr: "10.0.0.2:80"}, {Name: "any", Addr: ":8080"},
	}}))
	for local, want := range map[string]string{
		"10.0.0.1:80":   "first",
		"10.0.0.2:80":   "second",
		"10.0.0.1:8080": "any",
		"10.0.0.1:9":    "first",
	} {
		r := newIncoming("GET", "/")
		r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey,
			net.TCPAddrFromAddrPort(netip.MustParseAddrPort(local))))
		expect(t, local, routes.Explain(r).Listener, want)
	}

	expect(t, "HTTPS", routes.Explain(newIncoming("GET", "https://a.test/")).String(),
		"404 Not Found: no listener for the scheme, host and port")
}

func TestExplainListsTheNearestRoutesFirst(t *testing.T) {
	elsewhere, otherHost := saying("elsewhere"), saying("other host")
	elsewhere.Listeners, otherHost.Hosts = []string{"other"}, []string{"other.test"}
	routes := must(gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Name: "http"}, {Name: "other", Addr: ":81"}},
		Routes: []gateway.Route{
			elsewhere,
			otherHost,
			saying("exact", gateway.Match{Path: "/b"}),
			saying("prefix", under("/b")...),
			saying("pattern", gateway.Match{Regexp: "/b+"}),
			saying("method", gateway.Match{Path: "/b"}, gateway.Match{Method: "PUT"}),
			saying("header", gateway.Match{Headers: valueIs("a", "")}),
			saying("query", gateway.Match{Query: valueIs("a", "1")}),
			saying("type", gateway.Match{MediaType: "a/b"}),
			saying("second"),
			saying("third"),
			{Name: "first", Matches: under("/a"), Backends: []gateway.Backend{{Service: "shop/web", Port: 80}, {Addrs: []string{"a:1"}}}},
		},
	}))

	e := routes.Explain(newIncoming("GET", "/a"))
	expect(t, "explanation", e.String(), `route first takes it to shop/web:80, a:1 (listener http)
  not second: it matches too, but first has precedence
  not third: it matches too, but first has precedence
  not method: the method is not PUT
  not header: the header A is missing
  not query: the query parameter a is not "1"
  not type: the media type a/b is not accepted, with its parameters
  not exact: the path is not /b
  not prefix: the path is not under /b
  not pattern: the path does not match ^(?:/b+)$
  not other host: the host is not among its hosts
  and 1 more`)

	expect(t, "the farthest", e.Others[10], gateway.Mismatch{Route: "elsewhere", Reason: "it is not on this listener"})
}
