package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestPrefixIsReplacedAndTheRestStaysAsItCame(t *testing.T) {
	inLab(t, func(l *lab) {
		web := l.startWitness("web")
		l.serve()

		own := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.URL.RequestURI()) })
		for _, c := range [][4]string{ // the prefix, its replacement, the request, and what becomes of it
			{"/foo", "/xyz", "/foo/bar", "/xyz/bar"},
			{"/foo", "/xyz/", "/foo/bar", "/xyz/bar"},
			{"/foo/", "/xyz", "/foo/bar", "/xyz/bar"},
			{"/foo", "/xyz", "/foo", "/xyz"},
			{"/foo", "/xyz", "/foo/", "/xyz/"},
			{"/foo", "/", "/foo/bar", "/bar"},
			{"/foo", "/", "/foo/", "/"},
			{"/foo", "/", "/foo?a=%2f", "/?a=%2f"},
			{"/", "/xyz", "/bar", "/xyz/bar"},
			{"/a/b", "/x y", "/%61/b/%7e//%2f", "/x%20y/%7e//%2f"},
		} {
			route := gateway.Route{Name: "r", Matches: []gateway.Match{{Prefix: "/some/other/one"}, {Prefix: c[0]}}}
			proxied, handled, redirected := route, route, route
			proxied.Backends, proxied.Rewrite = to(web.addr), &gateway.Rewrite{Prefix: c[1]}
			handled.Handler, handled.Rewrite = own, proxied.Rewrite
			redirected.Redirect = &gateway.Redirect{Prefix: c[1]}

			l.setSpec(gateway.Spec{Routes: []gateway.Route{proxied}})
			l.get(c[2])
			expect(l, fmt.Sprint(c, " at the backend"), web.last(l).RequestURI, c[3])
			l.setSpec(gateway.Spec{Routes: []gateway.Route{handled}})
			expect(l, fmt.Sprint(c, " in a handler"), l.get(c[2]).text, c[3])
			l.setSpec(gateway.Spec{Routes: []gateway.Route{redirected}})
			expectHeaders(l, l.get(c[2]).Header, "Location: http://shop.test"+c[3])
		}
	})
}

func TestBackendsRewriteReplacesTheRoutes(t *testing.T) {
	inLab(t, func(l *lab) {
		web, rewrite := l.startWitness("web"), &gateway.Rewrite{Host: "inner.test:81", Path: "/fixed"}
		l.serve(gateway.Route{Name: "route", Backends: to(web.addr), Rewrite: rewrite}, gateway.Route{
			Name: "backend", Matches: under("/b"), Rewrite: rewrite,
			Backends: []gateway.Backend{{Addrs: []string{web.addr}, Rewrite: &gateway.Rewrite{Prefix: "/c"}}},
		})

		for path, want := range map[string]string{"/a/x?q": "inner.test:81/fixed?q", "/b/x": "shop.test/c/x"} {
			l.get(path)
			got := web.last(l)
			expect(l, path, got.Host+got.RequestURI, want)
			expectHeaders(l, got.Header, "X-Forwarded-Host: shop.test")
		}
	})
}

func TestRedirectTakesItsPortFromSchemeOrListener(t *testing.T) {
	for _, c := range []struct {
		redirect   gateway.Redirect
		listener   uint16
		host, want string
	}{
		{gateway.Redirect{}, 80, "a.test:81", "302 http://a.test/p?q"},
		{gateway.Redirect{Host: "b.test", Status: 308}, 8080, "a.test", "308 http://b.test:8080/p?q"},
		{gateway.Redirect{Scheme: "https", Status: 301}, 8080, "a.test:8080", "301 https://a.test/p?q"},
		{gateway.Redirect{Scheme: "https", Port: 443}, 80, "a.test", "302 https://a.test/p?q"},
		{gateway.Redirect{Scheme: "https", Port: 80}, 80, "a.test", "302 https://a.test:80/p?q"},
		{gateway.Redirect{Port: 80, Path: "/new"}, 8080, "a.test", "302 http://a.test/new?q"},
		{gateway.Redirect{}, 0, "[fd00::1]:81", "302 http://[fd00::1]:81/p?q"},
		{gateway.Redirect{Scheme: "https"}, 80, "", "400 "},
	} {
		g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(gateway.Spec{
			Listeners: []gateway.Listener{{PublicPort: c.listener}},
			Routes:    []gateway.Route{{Name: "r", Redirect: &c.redirect}},
		}))}))
		r, w := newIncoming("GET", "/p?q"), httptest.NewRecorder()
		r.Host = c.host
		g.ServeHTTP(w, r)
		expect(t, fmt.Sprintf("%+v", c), fmt.Sprint(w.Code, " ", w.Header().Get("Location")), c.want)
		g.Close()
	}
}
