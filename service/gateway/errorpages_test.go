package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// startPages starts a service that takes ten seconds to describe the request, with the status that it is told.
func (l *lab) startPages() *gateway.Backend {
	return &to(l.startBackend("pages", func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(10 * time.Second)
		w.WriteHeader(must(strconv.Atoi(r.Header.Get("X-Code"))))
		fmt.Fprint(w, r.Method, " ", r.RequestURI, " for ",
			r.Header.Get("X-Original-Uri"), string(must(io.ReadAll(r.Body))))
	}))[0]
}

func TestErrorPagesReplaceTheBackendsAnswersAndTheGatewaysOwn(t *testing.T) {
	inLab(t, func(l *lab) {
		app := to(l.startBackend("app", func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("hang") {
				<-r.Context().Done()
			}
			w.Header().Set("Www-Authenticate", "Basic")
			w.Header().Set("Trace", "secret")
			w.WriteHeader(must(strconv.Atoi(r.URL.Query().Get("s"))))
			io.WriteString(w, "own")
		}))

		statuses := []int{401, 403, 404, 503, 504}
		pages := &gateway.ErrorPages{Statuses: statuses, Backend: l.startPages()}
		l.serve(
			gateway.Route{Name: "app", Backends: app, ErrorPages: pages},
			gateway.Route{
				Name:       "timed",
				Matches:    under("/timed"),
				Backends:   app,
				ErrorPages: pages,
				Timeouts:   gateway.Timeouts{Request: 15 * time.Second},
			},
			gateway.Route{
				Name:       "empty",
				Matches:    under("/empty"),
				Backends:   []gateway.Backend{{Service: "a/b"}},
				ErrorPages: pages,
			},
			gateway.Route{Name: "denied", Matches: under("/denied"), Backends: app, ErrorPages: pages,
				Access: &gateway.Access{Allow: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}},
			gateway.Route{Name: "kept", Matches: under("/kept"), Backends: app,
				ErrorPages: &gateway.ErrorPages{Statuses: statuses, Backend: pages.Backend, KeepBackends: true}},
			gateway.Route{
				Name:       "text",
				Matches:    under("/text"),
				Backends:   app,
				ErrorPages: &gateway.ErrorPages{Statuses: statuses},
			},
			gateway.Route{Name: "dead", Matches: under("/dead"), Backends: app,
				ErrorPages: &gateway.ErrorPages{Statuses: statuses, Backend: &gateway.Backend{Service: "a/b"}}},
		)

		for target, want := range map[string]string{
			"/a?s=200":    "200 own",
			"/a?s=500":    "500 own",
			"/a?s=404":    "404 POST /?s=404 for /a?s=404",
			"/empty":      "503 POST / for /empty",
			"/denied":     "403 POST / for /denied",
			"/kept?s=404": "404 own",
			"/text?s=404": "404 Not Found\n",
			"/dead?s=404": "404 Not Found\n",
		} {
			got := l.send("POST", target, "order")
			expect(l, target, fmt.Sprint(got.StatusCode, " ", got.text), want)
		}

		for _, target := range []string{"/a?hang&s=200", "/timed?hang&s=200"} {
			got := l.get(target)
			expect(l, target, fmt.Sprint(got.StatusCode, " ", got.text), "504 GET /?hang&s=200 for "+target)
		}

		got := l.get("/a?s=401")
		expect(l, "headers that stay", got.Header.Get("Www-Authenticate")+got.Header.Get("Trace"), "Basic")
	})
}

func TestServiceOfErrorPagesGetsNoForgedHeaderAndNoSecretOfABackend(t *testing.T) {
	inLab(t, func(l *lab) {
		pages := l.startWitness("pages")
		app := to(l.startBackend("app", http.NotFound))
		app[0].RequestHeaders = &gateway.HeaderChanges{Set: map[string]string{"Key": "secret"}}
		errorPages := &gateway.ErrorPages{Statuses: []int{404, 500}, Backend: &to(pages.addr)[0]}
		l.serve(gateway.Route{Name: "app", Backends: app, ErrorPages: errorPages},
			gateway.Route{Name: "guarded", Matches: under("/guarded"), Backends: app, ErrorPages: errorPages,
				Access: &gateway.Access{External: &gateway.ExternalAuth{Backend: app[0], Headers: []string{"User"}}}})

		for _, target := range []string{"/", "/guarded"} {
			got := l.get(target, "Accept: text/html", "X_Code: 200", "Range: bytes=1-", "User: root")
			expect(l, "the page's own status", got.StatusCode, 200)
			h := pages.last(l).Header
			expect(l, "format", h.Get("X-Format"), "text/html")
			expect(l, "length of the ID", len(h.Get("X-Request-Id")), 32)
			expect(l, "headers that must go", h.Get("Key")+h.Get("X_code")+h.Get("Range"), "")
			expect(l, "the client names the user", h.Get("User") != "", target == "/")
		}
	})
}

func TestFallbackAnswersOnlyForABackendWithoutEndpoints(t *testing.T) {
	inLab(t, func(l *lab) {
		l.net.Host("dead")
		spare := l.startWitness("spare")
		route := func(name string, b gateway.Backend) gateway.Route {
			return gateway.Route{
				Name:     name,
				Matches:  under("/" + name),
				Backends: []gateway.Backend{b},
				Fallback: &to(spare.addr)[0],
			}
		}

		l.serve(route("empty", gateway.Backend{Service: "a/b"}), route("alive", to(l.startNamed("alive")...)[0]),
			route("dead", to("dead:8080")[0]), route("invalid", gateway.Backend{Invalid: "guarded"}))
		expect(l, "answer", l.send("POST", "/empty/a?b", "order").text, "spare")
		expect(l, "request", spare.last(l).RequestURI+" "+spare.last(l).text, "/empty/a?b order")
		expect(l, "alive", l.get("/alive").text, "alive")
		expect(l, "dead", l.get("/dead").StatusCode, 503)
		expect(l, "invalid", l.get("/invalid").StatusCode, 500)
	})
}

func TestInvalidErrorPagesAndFallbackAreNamed(t *testing.T) {
	_, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{
		{Name: "a", ErrorPages: &gateway.ErrorPages{}, Fallback: &gateway.Backend{}},
		{Name: "b", ErrorPages: &gateway.ErrorPages{Statuses: []int{302}, Backend: &gateway.Backend{}}},
	}})
	for _, field := range []string{
		"[0].ErrorPages.Statuses", "[0].Fallback", "[1].ErrorPages.Statuses[0]", "[1].ErrorPages.Backend",
	} {
		if !strings.Contains(fmt.Sprint(err), "Routes"+field+":") {
			t.Errorf("%s is not named in %v", field, err)
		}
	}
}
