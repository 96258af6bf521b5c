package gateway_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func pickOne[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

var sharedAccess = &gateway.Access{External: &gateway.ExternalAuth{Backend: gateway.Backend{Addrs: []string{"auth:1"}}}}

var sharedKey = newTokenKey("k")

func randomRoute(random *rand.Rand) gateway.Route {
	r := gateway.Route{
		Name: fmt.Sprint("r", random.IntN(60)), OneLabelWildcards: random.IntN(4) == 0,
		Listeners:   pickOne(random, nil, nil, []string{"one"}, []string{"two"}, []string{"two", "one"}),
		Access:      pickOne(random, nil, sharedAccess),
		MayBeHidden: random.IntN(4) > 0,
	}
	for range random.IntN(3) {
		r.Hosts = append(r.Hosts, pickOne(random, "a.x", "A.x", "b.x", "*.x", "c.b.x", "*.b.x"))
	}

	for range random.IntN(3) {
		r.Matches = append(r.Matches, pickOne(random, gateway.Match{Prefix: "/p"}, gateway.Match{Prefix: "/p/"},
			gateway.Match{Path: "/p"},
			gateway.Match{Prefix: "/p/q"}, gateway.Match{Regexp: "/.*q"}, gateway.Match{Prefix: "/p", Method: "GET"},
			gateway.Match{Start: "/p"},
			gateway.Match{Pattern: "^/p"}, gateway.Match{Pattern: "^/"}))
	}

	for range 1 + random.IntN(2) {
		r.Backends = append(r.Backends, gateway.Backend{
			Addrs:  []string{fmt.Sprint("b:", 1+random.IntN(20))},
			Weight: random.IntN(2),
		})
	}

	other := gateway.Backend{Addrs: []string{fmt.Sprint("b:", 1+random.IntN(30))}}
	switch random.IntN(10) {
	case 2:
		r.Fallback = &other
	case 3:
		r.Mirrors = []gateway.Mirror{{Backend: other}}
	case 4:
		r.ErrorPages = &gateway.ErrorPages{Statuses: []int{503}, Backend: &other}
	case 0:
		r.RateLimits = []gateway.RateLimit{{Name: "limit", Requests: 1 + random.Int64N(2)}}
	case 1:
		r.Auth = &gateway.Auth{APIKeyHeader: "Key", Consumers: []string{"nobody"}}
	case 5, 6:
		r.Auth = pickOne(random, &gateway.Auth{APIKeyHeader: "Key"}, &gateway.Auth{JWT: sharedKey.staticJWT()})
		r.Auth.Consumers = pickOne(random, nil, []string{"ann"}, []string{"bob"})
		r.Access, r.Backends, r.Handler = nil, nil, saying(r.Name).Handler
	}

	return r
}

// describeGateway returns all that can be seen of the routes without a backend.
func describeGateway(g *gateway.Gateway, bearer string) string {
	stats := g.Stats()
	lines := []string{fmt.Sprint(stats.ConfiguredRoutes, stats.Backends, g.Routes().Warnings(), g.Endpoints())}
	for _, host := range []string{"a.x", "b.x", "c.b.x", "d.c.b.x", "d.x", "y"} {
		for _, path := range []string{"/", "/p", "/pq", "/p/q", "//p", "/P", "/P/q"} {
			r := httptest.NewRequest("GET", "http://"+host+path, nil)
			e := g.Explain(r)
			slices.SortFunc(e.Others, func(a, b gateway.Mismatch) int { return strings.Compare(a.Route, b.Route) })
			route, _ := g.Routes().Match("two", r)
			lines = append(lines, fmt.Sprintf("%s %v %s",
				r.URL, []any{e.Route, e.Backends, e.Checks, e.Reason, e.Others}, route))
			if e.Route != "" && len(e.Backends) == 0 && path == "/p" {
				lines = append(lines, answerTo(g, r, "None: none"), answerTo(g, r, "Key: bob"), answerTo(g, r, bearer))
			}
		}
	}

	return strings.Join(lines, "\n")
}

func answerTo(g *gateway.Gateway, r *http.Request, header string) string {
	name, value, _ := strings.Cut(header, ": ")
	r, answer := r.Clone(r.Context()), httptest.NewRecorder()
	r.Header.Set(name, value)
	g.ServeHTTP(answer, r)
	return fmt.Sprint(name, " ", answer.Code, " ", answer.Body)
}

func TestReplaceEqualsNewRoutes(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 100) {
		inLab(t, func(l *lab) {
			random, bearer := rand.New(rand.NewPCG(seed, 0)), sharedKey.bearer(nil)
			spec := gateway.Spec{
				Listeners: []gateway.Listener{
					{Name: "one"},
					{Name: "two", Host: "two"},
					{Name: "tcp", Addr: ":1", Protocol: gateway.TCP},
				},
				// HTTP routes with this backend come and go.
				Streams:   []gateway.StreamRoute{{Name: "stream", Backends: to("b:1")}},
				Consumers: withKeys("ann", "bob"),
			}

			for range random.IntN(20) {
				spec.Routes = append(spec.Routes, randomRoute(random))
				if !isValid(spec) {
					spec.Routes = spec.Routes[:len(spec.Routes)-1]
				}
			}

			edited := must(gateway.Open(gateway.Config{
				Network: l.net.Host("edited"),
				Routes:  must(gateway.NewRoutes(spec)),
			}))
			whole := must(gateway.Open(gateway.Config{Network: l.net.Host("whole")}))
			defer edited.Close()
			defer whole.Close()

			for step := range 20 {
				next, removed, added := spec, []string(nil), []gateway.Route(nil)
				next.Routes = slices.DeleteFunc(slices.Clone(spec.Routes), func(r gateway.Route) bool {
					if random.IntN(6) == 0 {
						removed = append(removed, r.Name)
					}
					return slices.Contains(removed, r.Name)
				})

				for range random.IntN(4) {
					added = append(added, randomRoute(random))
				}

				next.Routes = append(next.Routes, added...)
				before := describeGateway(edited, bearer)
				got, err := edited.Routes().Replace(removed, added)
				want, wantErr := gateway.NewRoutes(next)

				isBack := slices.ContainsFunc(added, func(r gateway.Route) bool {
					return slices.Contains(removed, r.Name)
				})

				if isBack && strings.Contains(fmt.Sprint(err), "ties with route") {
					wantErr = err
				}
				if (err == nil) != (wantErr == nil) || describeGateway(edited, bearer) != before {
					l.Fatalf("seed %d, step %d: error %v, want %v; or the old routes have changed",
						seed, step, err, wantErr)
				}
				if err != nil {
					continue
				}

				spec = next
				edited.SetRoutes(got)
				whole.SetRoutes(want)
				if got, want := describeGateway(edited, bearer), describeGateway(whole, bearer); got != want {
					l.Fatalf("seed %d, step %d: got\n%s\nwant\n%s", seed, step, got, want)
				}
			}
		})
	}
}

func isValid(spec gateway.Spec) bool {
	_, err := gateway.NewRoutes(spec)
	return err == nil
}

func TestReplaceNamesItsFaults(t *testing.T) {
	spec := tenantsSpec(1)
	spec.Listeners = []gateway.Listener{{}, {Addr: ":1", Protocol: gateway.TCP}}
	spec.Streams = []gateway.StreamRoute{{Name: "stream"}}

	_, err := must(gateway.NewRoutes(spec)).Replace([]string{"nothing", "stream"}, []gateway.Route{
		spec.Routes[0],
		{Name: "x", Hosts: []string{"/"}},
	})
	for _, path := range []string{"removed[0]", "removed[1]", "added[0].Name", "added[1].Hosts[0]"} {
		expectSubstring(t, "error", fmt.Sprint(err), path)
	}
}

func TestReplaceTakesNoRouteOffItsRequests(t *testing.T) {
	backends := []gateway.Backend{{Addrs: []string{"b:1"}}}
	all := []gateway.Route{
		{Name: "admin", Matches: []gateway.Match{{Pattern: "^/admin"}}, Access: sharedAccess, Backends: backends},
		{Name: "open", Matches: []gateway.Match{{Pattern: "^/"}}, Backends: backends},
	}
	routes := must(gateway.NewRoutes(gateway.Spec{Routes: all}))
	_, err := routes.Replace([]string{"admin"}, all[:1])
	expectSubstring(t, "error", fmt.Sprint(err), `added[0]: ties with route "open"`)
	name, _ := must(routes.Replace([]string{"admin", "open"}, all)).Match("", httptest.NewRequest("GET", "/admin", nil))
	expect(t, "route", name, "admin")
}

func TestFirstPatternOfARouteWins(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.URL.Path)
	}))
	defer backend.Close()

	all := []gateway.Route{{
		Name:     "r",
		Matches:  []gateway.Match{{Pattern: "^/a/(.*)"}, {Pattern: "^/(.*)"}},
		Rewrite:  &gateway.Rewrite{Target: "/$1"},
		Backends: []gateway.Backend{{Addrs: []string{backend.Listener.Addr().String()}}},
	}}

	routes := must(gateway.NewRoutes(gateway.Spec{Routes: all}))
	for _, routes := range []*gateway.Routes{routes, must(routes.Replace([]string{"r"}, all))} {
		g, answer := must(gateway.Open(gateway.Config{Routes: routes})), httptest.NewRecorder()
		g.ServeHTTP(answer, httptest.NewRequest("GET", "/a/x", nil))
		g.Close()
		expect(t, "path", answer.Body.String(), "/x")
	}
}

func TestReplaceKeepsStatisticsAndCopiesLittle(t *testing.T) {
	spec := tenantsSpec(1000)
	g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(spec))}))
	defer g.Close()

	for _, r := range spec.Routes[:3] {
		g.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "http://"+r.Hosts[0]+r.Matches[0].Prefix, nil))
	}

	g.SetRoutes(must(g.Routes().Replace([]string{spec.Routes[0].Name}, nil)))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	g.SetRoutes(must(g.Routes().Replace([]string{spec.Routes[1].Name}, spec.Routes[:2])))
	runtime.ReadMemStats(&after)
	if perRoute := (after.TotalAlloc - before.TotalAlloc) / uint64(len(spec.Routes)); perRoute > 16 {
		t.Errorf("one change allocates %d bytes for each route", perRoute)
	}

	stats := g.Stats().Routes
	expect(t, "requests", fmt.Sprint(len(stats), stats[spec.Routes[1].Name].Requests,
		stats[spec.Routes[2].Name].Requests), "2 1 1")
	r := newIncoming("GET", "http://tenant-0.example.com/api/v1/resource-1")
	expect(t, "allocations of a match", testing.AllocsPerRun(10, func() { g.Routes().Match("", r) }), 0)
}
