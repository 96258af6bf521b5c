package gateway_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func sessionOf(t testing.TB, r reply) string {
	t.Helper()
	if len(r.Cookies()) != 1 {
		t.Fatalf("got the cookies %v, want one", r.Cookies())
	}
	return "Cookie: " + r.Cookies()[0].Name + "=" + r.Cookies()[0].Value
}

func TestSessionStaysWithItsEndpointWhateverElseChanges(t *testing.T) {
	inLab(t, func(l *lab) {
		names := []string{"a", "b", "c", "d"}
		addrs, cfg := l.startNamed(names...), gateway.Config{CookieKey: []byte("sixteen or more bytes")}
		sticky := func(backends ...gateway.Backend) gateway.Spec {
			return gateway.Spec{
				Routes: []gateway.Route{{Name: "r", Backends: backends, Sticky: &gateway.StickyCookie{}}},
			}
		}

		l.open(cfg, sticky(gateway.Backend{Addrs: addrs[:2]}, gateway.Backend{Addrs: addrs[2:]}))
		first := l.get("/")
		session, own := sessionOf(l, first), slices.Index(names, first.text)
		expect(l, "attributes", strings.SplitN(first.Header.Get("Set-Cookie"), ";", 2)[1],
			" Path=/; HttpOnly; SameSite=Lax")
		expect(l, "same endpoint", l.tallyVerdicts(30, "/", session)[first.text], 30)
		expectHeaders(l, l.get("/", session).Header, "Set-Cookie: ")

		others := gateway.Backend{Addrs: slices.Delete(slices.Clone(addrs), own, own+1), Weight: 1_000_000}
		changed := sticky(others, gateway.Backend{Addrs: addrs[own : own+1], Weight: 1})
		l.setSpec(changed)
		expect(l, "with other routes", l.tallyVerdicts(10, "/", session)[first.text], 10)
		l.gateway.Close()
		l.client.CloseIdleConnections()
		l.open(cfg, changed)
		expect(l, "at another gateway with the same key", l.tallyVerdicts(10, "/", session)[first.text], 10)

		l.setSpec(sticky(others))
		moved := l.get("/", session)
		expect(l, "after its endpoint has gone", l.tallyVerdicts(30, "/", sessionOf(l, moved))[moved.text], 30)
		l.gateway.Close()
		l.client.CloseIdleConnections()
		l.open(gateway.Config{}, sticky(others))
		sessionOf(l, l.get("/", sessionOf(l, moved))) // under another key the cookie names nothing
	})
}

func TestSessionMovesWhenItsEndpointRefuses(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "r", Backends: to(l.startNamed("a", "b")...), Sticky: &gateway.StickyCookie{}})
		first := l.get("/")
		l.net.Host(first.text).Crash(memnet.Reset)
		moved := l.get("/", sessionOf(l, first))
		expect(l, "status", moved.StatusCode, http.StatusOK)
		expect(l, "the cookie is the same", sessionOf(l, moved) == sessionOf(l, first), false)
	})
}

func TestSessionEndsWithItsLifetime(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{
			Name:     "r",
			Backends: to(l.startNamed("a")...),
			Sticky:   &gateway.StickyCookie{Name: "s", Lifetime: time.Minute, Persistent: true},
		})

		first := l.get("/")
		session := sessionOf(l, first)
		expect(l, "Max-Age", first.Cookies()[0].MaxAge, 60)
		time.Sleep(59 * time.Second)
		expect(l, "new cookies before the end", len(l.get("/", session).Cookies()), 0)
		time.Sleep(time.Second)
		expect(l, "new cookies at the end", len(l.get("/", session).Cookies()), 1)
	})
}
