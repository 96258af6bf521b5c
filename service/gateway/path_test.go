package gateway_test

import (
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func guardedPaths(backends []gateway.Backend) []gateway.Route {
	return []gateway.Route{
		{Name: "public", Backends: backends},
		saying("guard", gateway.Match{Prefix: "/admin"}, gateway.Match{Prefix: "/api/admin"},
			gateway.Match{Path: "/metrics"}),
		{Name: "spelled out", Matches: under("/admin%2Fpublic"), Backends: backends},
	}
}

func TestPathsWithTwoReadingsAreRefused(t *testing.T) {
	inLab(t, func(l *lab) {
		web := l.startWitness("web")
		l.serve(guardedPaths(to(web.addr))...)
		for want, targets := range map[string]string{
			"guard": "/admin /%61dmin/x /admin//x /admin/x;y /admin/a%2Fb /m%65trics",
			"web":   "/a//b /a%2fb /a;b=%2Fadmin /%7e/%41 /a..b/.c/... /%252e%252e/admin /a|b /admin%2Fpublic /admin%20 /admin%3B",
			"400": `/. /a/.. /a/../admin /a/./b /a/%2e%2E/b /a/.%2e /a/..;x/b /a%2F..%2Fb /a%5c..%5cb /a\..\b /a%00 /a;x%2F..
				//admin /admin%2Fx /%2Fadmin /admin%5Cx /admin;x /;x/admin /api//admin /api;v/admin /metrics;x //metrics
				/api;%2Fx/admin /metrics;%2Fx /api%2F;x/admin`,
		} {
			for target := range strings.FieldsSeq(targets) {
				expect(l, target, l.get(target).verdict(), want)
				if want == "web" && target != "/a|b" { // the client escapes that
					expect(l, "target at the backend", web.last(l).RequestURI, target)
				}
			}
		}
	})
}

// The public route never gets a path that one of several kinds of server would resolve to a guarded one.
func FuzzPath(f *testing.F) {
	for _, seed := range []string{
		"/a/../admin", "//admin", "/api;%2Fx/admin", "/%61dmin;x", "/a%5C..%5Cmetrics", "/api/./admin/", "/x",
	} {
		f.Add(seed)
	}

	routes := must(gateway.NewRoutes(gateway.Spec{Routes: guardedPaths(nil)}))
	parameters, guarded := regexp.MustCompile(";[^/]*"), regexp.MustCompile("^((/api)?/admin(/|$)|/metrics$)")
	f.Fuzz(func(t *testing.T, target string) {
		u, err := url.ParseRequestURI(target)
		if err != nil || target[0] != '/' || strings.ContainsAny(target, "? ") {
			return
		}

		if name, _ := routes.Match("", &http.Request{Method: "GET", URL: u}); name != "public" {
			return
		}

		withoutParameters, _ := url.PathUnescape(parameters.ReplaceAllString(target, ""))
		for _, reading := range []string{u.Path, strings.ReplaceAll(u.Path, `\`, "/"), withoutParameters} {
			if guarded.MatchString(path.Clean(reading+"x")) ||
				!strings.HasSuffix(reading, "/") && guarded.MatchString(path.Clean(reading)) {
				t.Errorf("%q is public, and some server reads it as %q", target, path.Clean(reading))
			}
		}
	})
}

func TestPathsWithTwoReadingsPassWhereTheRouteMakesNoDifference(t *testing.T) {
	inLab(t, func(l *lab) {
		web, other := to(l.startNamed("web")...), to(l.startNamed("other")...)
		anywhere := func() *gateway.Access {
			return &gateway.Access{Allow: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}
		}

		l.serve()
		for _, c := range []struct {
			what, want string
			change     func(rest, api *gateway.Route)
		}{
			{"nothing", "web", func(_, _ *gateway.Route) {}},
			{"timeouts", "web", func(_, api *gateway.Route) { api.Timeouts.Idle, api.Compression = time.Hour, &gateway.Compression{} }},
			{"equal guards", "web", func(rest, api *gateway.Route) { rest.Access, api.Access = anywhere(), anywhere() }},
			{"backend", "400", func(_, api *gateway.Route) { api.Backends = other }},
			{"Auth", "400", func(_, api *gateway.Route) { api.Auth = &gateway.Auth{Basic: true} }},
			{"Access", "400", func(_, api *gateway.Route) { api.Access = anywhere() }},
			{"limit", "400", func(_, api *gateway.Route) { api.RateLimits = []gateway.RateLimit{{Requests: 9}} }},
			{"size", "400", func(_, api *gateway.Route) { api.MaxRequestBody = 9 }},
			{"headers", "400", func(_, api *gateway.Route) { api.RequestHeaders = &gateway.HeaderChanges{Remove: []string{"Role"}} }},
			{"rewrite", "400", func(_, api *gateway.Route) { api.Rewrite = &gateway.Rewrite{Path: "/"} }},
		} {
			rest := gateway.Route{Name: "rest", Backends: web}
			api := gateway.Route{
				Name:     "api",
				Backends: web,
				Matches:  []gateway.Match{{Regexp: "/projects/[^/]+/files"}, {Prefix: "/api"}},
			}

			c.change(&rest, &api)
			l.setSpec(gateway.Spec{Routes: []gateway.Route{rest, api}})
			for _, target := range []string{"/projects/group%2Fapp/files", "//api/users", "/api;jsessionid=1"} {
				expect(l, target+" with a difference in "+c.what, l.get(target).verdict(), c.want)
			}
		}
	})
}
