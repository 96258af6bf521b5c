package gateway_test

import (
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestOldVersionAnnouncesItsEndAndGoesOnAnswering(t *testing.T) {
	inLab(t, func(l *lab) {
		addr := l.startBackend("v1", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Link", "</2>; rel=next")
			w.Header().Set("Deprecation", "true")
			io.WriteString(w, "v1")
		})

		l.serve(gateway.Route{Name: "v1", Backends: to(addr), Deprecation: &gateway.Deprecation{
			Since: time.Unix(900_000_000, 0), Sunset: time.Date(1999, 12, 31, 1, 0, 0, 0, time.FixedZone("", 3600)),
			Link: "https://shop.test/changes", Successor: "/v2",
		}}, saying("v2", gateway.Match{Prefix: "/v2"}, gateway.Match{Headers: valueIs("Version", "2")},
			gateway.Match{MediaType: "application/vnd.v2+json"}))

		got := l.get("/")
		expect(l, "after the sunset", got.verdict(), "v1")
		expectHeaders(l, got.Header, "Deprecation: @900000000", "Sunset: Fri, 31 Dec 1999 00:00:00 GMT",
			`Link: </2>; rel=next|<https://shop.test/changes>; rel="deprecation"|</v2>; rel="successor-version"`)

		for _, got := range []reply{
			l.get("/v2"),
			l.get("/", "Version: 2"),
			l.get("/", "Accept: application/vnd.v2+json"),
		} {
			expect(l, "new version", got.verdict(), "v2")
			expectHeaders(l, got.Header, "Deprecation: ", "Sunset: ")
		}
	})
}
