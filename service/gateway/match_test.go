package gateway_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func valueIs(name, value string) []gateway.ValueMatch {
	return []gateway.ValueMatch{{Name: name, Value: value}}
}

func newIncoming(method, target string, headers ...string) *http.Request {
	r := httptest.NewRequest(method, target, nil)
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Add(name, value)
	}
	return r
}

func TestEachKindOfMatch(t *testing.T) {
	digits := []gateway.ValueMatch{{Name: "v", Regexp: "[0-9]+"}}
	for _, c := range []struct {
		match        gateway.Match
		hits, misses []string // a target, and headers after "\n"
	}{
		{gateway.Match{Prefix: "/api"}, []string{"/api", "/api/", "/api/a?b", "/%61pi"}, []string{"/", "/apis", "/API", "/api%2Fa"}},
		{gateway.Match{Prefix: "/api/"}, []string{"/api", "/api/a"}, []string{"/apis"}},
		{gateway.Match{Path: "/api"}, []string{"/api", "/api?a"}, []string{"/api/", "/api/a"}},
		{gateway.Match{Path: "/"}, []string{"/", "http://a.test"}, []string{"/a"}},
		{gateway.Match{Path: "/ä b"}, []string{"/%C3%A4%20b", "/%c3%a4%20b", "/ä%20b"}, []string{"/%C3%A4+b", "/%25C3%25A4%20b"}},
		{gateway.Match{Regexp: "/a|/b[0-9]"}, []string{"/a", "/b1", "/b%31"}, []string{"/ab", "/x/b1", "/b12"}},
		{gateway.Match{Headers: valueIs("v", "1,2")}, []string{"/\nV: 1,2", "/\nV: 1\nV: 2"}, []string{"/", "/\nV: 1"}},
		{gateway.Match{Headers: valueIs("v", "")}, []string{"/\nV: ", "/\nV: x"}, []string{"/"}},
		{gateway.Match{Headers: valueIs("host", "a.test:81")}, []string{"http://a.test:81/"}, []string{"http://a.test/"}},
		{gateway.Match{Headers: digits}, []string{"/\nV: 12"}, []string{"/", "/\nV: 12a"}},
		{gateway.Match{Query: valueIs("a b", "c&d")}, []string{"/?a+b=c%26d", "/?%zz&a%20b=c%26d&a+b=e"}, []string{"/?a+b=e&a+b=c%26d", "/?A+b=c%26d"}},
		{gateway.Match{Query: digits}, []string{"/?v=1"}, []string{"/?v=", "/?vv=1"}},
		{gateway.Match{Cookies: valueIs("v", "1")}, []string{"/\nCookie: a=b; v=1", "/\nCookie: a=b\nCookie: v=\"1\""}, []string{"/\nCookie: vv=1; V=1; a=v=1"}},
		{gateway.Match{MediaType: "application/json; version=2"},
			[]string{"/\nAccept: text/html, Application/JSON;q=0.5;Version=\"2\""},
			[]string{
				"/", "/\nAccept: */*", "/\nAccept: application/json", "/\nAccept: application/json;version=2;q=0.0",
			}},
	} {
		routes := must(gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{saying("r", c.match)}}))
		for i, request := range slices.Concat(c.hits, c.misses) {
			lines := strings.Split(request, "\n")
			_, ok := routes.Match("", newIncoming("GET", lines[0], lines[1:]...))
			expect(t, fmt.Sprintf("%+v takes %q", c.match, request), ok, i < len(c.hits))
		}
	}
}

// Each route matches the request, and loses only to those before it, whatever their order in the Spec.
func TestPrecedenceIsThatOfTheGatewayAPI(t *testing.T) {
	two := []gateway.ValueMatch{{Name: "a"}, {Name: "b"}}
	at := func(host string) gateway.Route { return gateway.Route{Hosts: []string{host}} }

	ranked := []gateway.Route{at("a.shop.test"), at("*.shop.test"), at("*.test")}
	for _, m := range []gateway.Match{
		{Path: "/a/b"},
		{Prefix: "/a/b/"},
		{Prefix: "/a/b"},
		{Prefix: "/a", Method: "GET"},
		{Prefix: "/a", Headers: two},
		{Prefix: "/a", Headers: two[:1], Query: two[:1]},
		{Prefix: "/a", Cookies: two[:1]},
		{Prefix: "/a", Query: two},
		{Prefix: "/a", Query: two[:1]},
		{Prefix: "/a"},
		{Regexp: "/a.*"},
		{Prefix: "/", Method: "GET"},
		{},
	} {
		ranked = append(ranked, gateway.Route{Matches: []gateway.Match{m}})
	}

	for i := range ranked {
		ranked[i].Name = fmt.Sprint(i)
	}

	request := newIncoming("GET", "http://A.shop.test.:8080/a/b?a&b", "A: 1", "B: 1", "Cookie: a=1")
	for i := range ranked {
		reversed := slices.Clone(ranked[i:])
		slices.Reverse(reversed)
		twin := ranked[i]
		twin.Name = "later twin"
		got, _ := must(gateway.NewRoutes(gateway.Spec{Routes: append(reversed, twin)})).Match("", request)
		expect(t, "winner", got, ranked[i].Name)
	}
}

func TestHostsChooseListenerAndRoute(t *testing.T) {
	on := func(r gateway.Route, listener string, hosts ...string) gateway.Route {
		r.Listeners, r.Hosts = []string{listener}, hosts
		return r
	}

	ingress := on(saying("one label"), "rest", "*.one.test")
	ingress.OneLabelWildcards = true
	g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Name: "rest"}, {Name: "inner", Host: "*.inner.test"}},
		Routes: []gateway.Route{
			on(saying("any"), "rest"),
			on(saying("wildcard"), "rest", "*.shop.test"),
			ingress,
			on(saying("address"), "rest", "10.0.0.1", "fd00::1"),
			on(saying("exact", under("/only")...), "rest", "a.shop.test"),
			on(saying("inner"), "inner", "a.inner.test", "outer.test"),
		},
	}))}))
	defer g.Close()

	for target, want := range map[string]string{
		"a.shop.test/only":     "exact",
		"A.SHOP.test.:81/only": "exact",
		"a.shop.test../only":   "exact",
		"a.shop.test:1:2/only": "Bad Request\n",
		"a.shop.test/other":    "wildcard",
		"a.b.shop.test/":       "wildcard",
		"shop.test/":           "any",
		"ashop.test/":          "any",
		"a.one.test/":          "one label",
		"a.b.one.test/":        "any",
		"10.0.0.1:80/":         "address",
		"[FD00::1]/":           "address",
		"[fd00::1]:80/":        "address",
		"/":                    "any",
		"a.inner.test/":        "inner",
		"b.inner.test/":        "Not Found\n",
		"outer.test/":          "any",
	} {
		host, path, _ := strings.Cut(target, "/")
		r, w := newIncoming("GET", "/"+path), httptest.NewRecorder()
		r.Host = host
		g.ServeHTTP(w, r)
		expect(t, target, w.Body.String(), want)
	}
}

func TestUpgradesCanHaveARouteOfTheirOwn(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(saying("pages"), saying("sockets", gateway.Match{Headers: valueIs("Upgrade", "websocket")}))
		expect(l, "an upgrade", l.get("/", "Connection: Upgrade", "Upgrade: websocket").verdict(), "sockets")
		expect(l, "no upgrade", l.get("/", "Upgrade: websocket").verdict(), "pages")
	})
}

// matchNaively ranks every match of every route, as the documentation says. It is for plain paths.
func matchNaively(routes []gateway.Route, r *http.Request) (winner string) {
	var best []int
	for _, route := range routes {
		hostRank := rankHostNaively(route, r.Host)
		matches := route.Matches
		if len(matches) == 0 {
			matches = []gateway.Match{{}}
		}

		for _, m := range matches {
			if hostRank < 0 || !holdsNaively(m, r) {
				continue
			}

			kind, length := 0, 0
			switch {
			case m.Path != "":
				kind = 3
			case len(m.Prefix) > 1:
				kind, length = 2, len(m.Prefix)
			case m.Regexp != "":
				kind = 1
			}

			rank := []int{
				hostRank,
				kind,
				length,
				min(1, len(m.Method)),
				len(m.Headers) + len(m.Cookies) + min(1, len(m.MediaType)),
				len(m.Query),
			}
			if slices.Compare(rank, best) > 0 {
				best, winner = rank, route.Name
			}
		}
	}

	return winner
}

func rankHostNaively(route gateway.Route, host string) int {
	if len(route.Hosts) == 0 {
		return 0
	}

	rank := -1
	for _, pattern := range route.Hosts {
		labels, fits := strings.CutSuffix(host, pattern[1:])
		if pattern == host {
			rank = 1000
		} else if pattern[0] == '*' && fits && !(route.OneLabelWildcards && strings.Contains(labels, ".")) {
			rank = max(rank, len(pattern))
		}
	}

	return rank
}

var naivePatterns = map[string]*regexp.Regexp{
	"/a.*": regexp.MustCompile("^/a.*$"),
	".*/b": regexp.MustCompile("^.*/b$"),
}

func holdsNaively(m gateway.Match, r *http.Request) bool {
	path := r.URL.Path
	holds := cmp.Or(m.Path, path) == path && strings.HasPrefix(path+"/", strings.TrimSuffix(m.Prefix, "/")+"/") &&
		(m.Regexp == "" || naivePatterns[m.Regexp].MatchString(path)) && cmp.Or(m.Method, r.Method) == r.Method &&
		strings.Contains(r.Header.Get("Accept"), m.MediaType)
	for _, v := range m.Headers {
		holds = holds && r.Header.Get(v.Name) == v.Value
	}

	for _, v := range m.Query {
		holds = holds && r.URL.Query().Get(v.Name) == v.Value
	}

	for _, v := range m.Cookies {
		cookie, err := r.Cookie(v.Name)
		holds = holds && err == nil && cookie.Value == v.Value
	}

	return holds
}

// routeDice makes routes and requests from few names, so that many match. It returns a number below n.
type routeDice func(n int) int

func (roll routeDice) pick(options ...string) string { return options[roll(len(options))] }

func (roll routeDice) rollHost() string {
	return roll.pick("", "a.", "b.", "a.a.", "b.a.", "a.b.a.") + "test"
}

func (roll routeDice) rollPath() (path string) {
	for range roll(4) {
		path += roll.pick("/a", "/b", "/ab")
	}
	return cmp.Or(path+roll.pick("", "", "/"), "/")
}

func (roll routeDice) rollValues() (values []gateway.ValueMatch) {
	for _, name := range []string{"x", "y"} {
		if roll(6) == 5 {
			values = append(values, gateway.ValueMatch{Name: name, Value: roll.pick("1", "2")})
		}
	}
	return values
}

func (roll routeDice) rollRoute(name string) gateway.Route {
	route := saying(name)
	route.OneLabelWildcards = roll(3) == 2
	for range roll(3) {
		route.Hosts = append(route.Hosts, roll.pick("", "*.")+roll.rollHost())
	}

	for range roll(4) {
		m := gateway.Match{Method: roll.pick("", "", "", "GET", "PUT"), MediaType: roll.pick("", "", "", "", "a/b")}
		m.Headers, m.Query, m.Cookies = roll.rollValues(), roll.rollValues(), roll.rollValues()
		switch roll(6) {
		case 0, 1, 2:
			m.Prefix = roll.rollPath()
		case 3:
			m.Path = roll.rollPath()
		case 4:
			m.Regexp = roll.pick("/a.*", ".*/b")
		}

		route.Matches = append(route.Matches, m)
	}

	return route
}

func compareWithNaiveMatcher(t *testing.T, roll routeDice, requests int) {
	all := make([]gateway.Route, 1+roll(30))
	for i := range all {
		all[i] = roll.rollRoute(fmt.Sprint("route ", i))
	}

	routes := must(gateway.NewRoutes(gateway.Spec{Routes: all}))
	for range requests {
		r := must(http.NewRequest(roll.pick("GET", "PUT"),
			"http://"+roll.rollHost()+roll.rollPath()+roll.pick("", "?x=1", "?y=2&x=2"), nil))
		r.Header = http.Header{
			"X":      {roll.pick("1", "2")},
			"Y":      {"1"},
			"Cookie": {roll.pick("x=1", "x=2; y=1")},
			"Accept": {roll.pick("c/d", "c/d, a/b")},
		}

		want := matchNaively(all, r)
		if got, _ := routes.Match("", r); got != want {
			t.Fatalf("%s %s %v: got %q, want %q among\n%+v", r.Method, r.URL, r.Header, got, want, all)
		}

		e := routes.Explain(r)
		if e.Route != want || len(e.Others) != len(all)-min(1, len(want)) {
			t.Fatalf("%s %s: want %q and all others, got %v", r.Method, r.URL, want, e)
		}

		for _, other := range e.Others {
			i := slices.IndexFunc(all, func(route gateway.Route) bool { return route.Name == other.Route })
			wouldMatch := matchNaively(all[i:i+1], r) != ""
			if wouldMatch != strings.HasPrefix(other.Reason, "it matches too") {
				t.Fatalf("%s %s %v: %+v is said to miss because %s", r.Method, r.URL, r.Header, all[i], other.Reason)
			}
		}
	}
}

func TestMatchAndExplainAgreeWithANaiveMatcher(t *testing.T) {
	for seed := range scale.Seeds(t, scale.ForRace(1500, 100)) {
		compareWithNaiveMatcher(t, rand.New(rand.NewPCG(seed, 0)).IntN, 30)
	}
}

func FuzzMatch(f *testing.F) {
	f.Add(
		[]byte("\x05 the bytes are the dice that make routes, and then the requests that are matched against these routes, one by one"),
	)

	f.Fuzz(func(t *testing.T, data []byte) {
		next := 0
		compareWithNaiveMatcher(t, func(n int) int {
			if len(data) == 0 {
				return 0
			}
			next++
			return (int(data[(next-1)%len(data)]) + next/len(data)) % n
		}, 4)
	})
}
