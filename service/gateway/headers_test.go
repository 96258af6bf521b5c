package gateway_test

import (
	"net/http"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestHeadersAreRemovedThenSetThenAddedByRouteThenBackend(t *testing.T) {
	inLab(t, func(l *lab) {
		sent := []string{"A: old", "B: old", "B: older", "C: old", "D: old", "E: old"}
		want := []string{"A: ", "B: set|added", "C: old|added|backend", "D: backend", "E: old"}
		addr := l.startBackend("web", func(w http.ResponseWriter, r *http.Request) {
			expectHeaders(l, r.Header, want...)
			for _, header := range sent {
				w.Header().Add(header[:1], header[3:])
			}
		})

		ofRoute := &gateway.HeaderChanges{
			Remove: []string{"a", "b"},
			Set:    map[string]string{"b": "set", "d": "set"},
			Add:    map[string]string{"b": "added", "c": "added"},
		}

		ofBackend := &gateway.HeaderChanges{
			Set: map[string]string{"d": "backend"},
			Add: map[string]string{"c": "backend"},
		}
		l.serve(gateway.Route{
			Name: "r", RequestHeaders: ofRoute, ResponseHeaders: ofRoute,
			Backends: []gateway.Backend{{Addrs: []string{addr}, RequestHeaders: ofBackend, ResponseHeaders: ofBackend}},
		})

		for range 2 {
			expectHeaders(l, l.get("/", sent...).Header, want...)
		}
	})
}

func TestResponseHeadersAlsoApplyToTheGatewaysOwnAnswers(t *testing.T) {
	inLab(t, func(l *lab) {
		strict := &gateway.HeaderChanges{Set: map[string]string{"Strict-Transport-Security": "max-age=1"}}
		l.serve(gateway.Route{Name: "none", ResponseHeaders: strict},
			gateway.Route{
				Name:            "moved",
				Matches:         under("/moved"),
				ResponseHeaders: strict,
				Redirect:        &gateway.Redirect{Path: "/"},
			})

		for path, want := range map[string]string{"/": "500", "/moved": "302"} {
			got := l.get(path)
			expect(l, path, got.verdict(), want)
			expectHeaders(l, got.Header, "Strict-Transport-Security: max-age=1")
		}
	})
}
