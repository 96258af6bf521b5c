package gateway_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestMirrorsGetTheirShares(t *testing.T) {
	inLab(t, func(l *lab) {
		all, some := l.startWitness("all"), l.startWitness("some")
		route := saying("web")
		route.Mirrors = []gateway.Mirror{{Backend: to(all.addr)[0]}, {Backend: to(some.addr)[0], Share: 0.2}}
		l.serve(route)

		// count waits for the copy. Copies that pile up would be dropped at Limits.Mirrors.
		const n = 500
		for i := range n {
			expect(l, "answer", l.get("/").verdict(), "web")
			expect(l, "copies by default", all.count(), i+1)
		}

		expectShare(l, "copies", some.count(), n, 0.2)
		expect(l, "Mirrored", l.gateway.Stats().Mirrored, uint64(n+some.count()))
	})
}

func TestMirrorGetsTheRequestButNotWhatIsMeantForTheBackend(t *testing.T) {
	inLab(t, func(l *lab) {
		web, copies := l.startWitness("web"), l.startWitness("copies")
		set := func(name string) *gateway.HeaderChanges {
			return &gateway.HeaderChanges{Set: map[string]string{name: "1"}}
		}

		l.open(gateway.Config{Limits: gateway.Limits{ReplayBytes: 10}}, gateway.Spec{Routes: []gateway.Route{{
			Name:           "r",
			RequestHeaders: set("Route"),
			Backends:       []gateway.Backend{{Addrs: []string{web.addr}, RequestHeaders: set("Secret")}},
			Mirrors: []gateway.Mirror{
				{Backend: gateway.Backend{Addrs: []string{copies.addr}, RequestHeaders: set("Copy")}},
			},
		}}})

		for _, body := range []string{"", "ten bytes."} {
			l.send("POST", "/p?q", body)
			got := copies.last(l)
			expect(l, "copy", got.Method+" "+got.Host+got.RequestURI+" "+got.text, "POST shop.test/p?q "+body)
			expectHeaders(l, got.Header, "Route: 1", "Copy: 1", "Secret: ")
			expectHeaders(l, web.last(l).Header, "Route: 1", "Copy: ", "Secret: 1")
		}

		l.send("POST", "/", strings.Repeat("x", 11))
		expect(l, "length of a long body", len(web.last(l).text), 11)
		expect(l, "copies", copies.count(), 2)
		expect(l, "MirrorsDropped", l.gateway.Stats().MirrorsDropped, 1)
	})
}

func TestMirrorThatHangsDelaysNothingAndIsBounded(t *testing.T) {
	inLab(t, func(l *lab) {
		route := saying("web")
		route.Mirrors = []gateway.Mirror{
			{
				Backend: to(l.startBackend("hangs", func(_ http.ResponseWriter, r *http.Request) {
					<-r.Context().Done()
				}))[0],
			},
		}

		l.open(gateway.Config{Limits: gateway.Limits{Mirrors: 3}}, gateway.Spec{Routes: []gateway.Route{route}})
		for round := uint64(1); round <= 2; round++ {
			start := time.Now()
			expect(l, "answers", l.tallyVerdicts(10, "/")["web"], 10)
			expect(l, "delay", time.Since(start), 0)
			stats := l.gateway.Stats()
			expect(l, "mirrored and dropped",
				[2]uint64{stats.Mirrored, stats.MirrorsDropped}, [2]uint64{3 * round, 7 * round})
			time.Sleep(31 * time.Second)
		}
	})
}
