package webguard_test

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/internal/webguard"
)

func TestPagesOfOtherSitesAreRejected(t *testing.T) {
	handler := webguard.Handler(http.NotFoundHandler(), "-hosts", []string{"Proxy.example:80"})

	for _, c := range []struct {
		method, url, local, site string
		isServed                 bool
	}{
		{"GET", "http://localhost:1/", "127.0.0.1:1", "", true},
		{"PUT", "http://LOCALHOST./", "[::1]:1", "same-origin", true},
		{"PUT", "http://[::1]:1/", "[::1]:1", "", true},
		{"PUT", "http://192.0.2.1/", "127.0.0.1:1", "", true},
		{"PUT", "http://proxy.example:8/", "127.0.0.1:1", "", true},
		{"GET", "http://node.example/", "192.0.2.1:1", "", true},
		{"GET", "https://node.example/", "127.0.0.1:1", "", true},
		{"GET", "http://page.example:1/", "127.0.0.1:1", "same-origin", false},
		{"GET", "http://page.example:1/", "[::ffff:127.0.0.2]:1", "", false},
		{"GET", "http://localhost.example/", "[::1]:1", "", false},
		{"GET", "http://127.0.0.1.example/", "127.0.0.1:1", "", false},
		{"POST", "http://127.0.0.1:1/", "127.0.0.1:1", "cross-site", false},
		{"POST", "http://node.example/", "192.0.2.1:1", "cross-site", false},
	} {
		local := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.local))
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, local)
		r, w := httptest.NewRequestWithContext(ctx, c.method, c.url, nil), httptest.NewRecorder()
		r.Header.Set("Sec-Fetch-Site", c.site)

		handler.ServeHTTP(w, r)
		if isServed := w.Code != http.StatusForbidden; isServed != c.isServed {
			t.Errorf("%+v: status %d", c, w.Code)
		}
	}
}
