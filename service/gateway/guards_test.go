package gateway_test

import (
	"cmp"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestGuardsCannotBeAvoidedByCaseOrHEAD(t *testing.T) {
	type m = gateway.Match
	office := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	for _, c := range []struct {
		guarded, open m
		want          string // "[METHOD:]path=route", where the route 400 is a rejection
	}{
		{m{Prefix: "/admin"}, m{Prefix: "/admin/public"}, `/admin/X=guard /ADMIN=400 /Admin/x=400 /%41dmin=400 //ADMIN=400
			/ADMIN;x=400 /ADMIN%2Fx=400 /adm%C4%B1n=400 /ADMINS=site /X=site /ADMIN/public=site /admin/public/X=open
			HEAD:/admin=guard HEAD:/X=site`},
		{m{Prefix: "/Admin/API"}, m{Prefix: "/admin"}, "/Admin/API=guard /admin/api/x=400 /ADMIN/Api=400 /admin/x=open"},
		{m{Prefix: "/admin"}, m{Prefix: "/Admin"}, "/admin=guard /Admin/x=open /ADMIN=400"},
		{m{Prefix: "/äs"}, m{Path: "/o"}, "/%C3%84S=400 /%c3%a4%C5%BF/x=400 /%C3%A4s=guard /%C3%96s=site /%FF=site"},
		{m{Path: "/Metrics"}, m{Path: "/o"}, "/metrics=400 /METRICS=400 /metrics/x=site"},
		{m{Start: "/a/Adm"}, m{Prefix: "/a/Admit"}, "/a/admin=400 /A/Adm/x=400 /a/ad=site /a/Admit=open /a/Admin=guard"},
		{m{Regexp: "/a/[0-9]+/Edit"}, m{Path: "/a/0/edit"}, "/a/1/edit=400 /A/1/Edit=400 /A/x/edit=site /a/0/edit=open"},
		{m{Regexp: "/[^A-Z]+"}, m{Prefix: "/docs"}, "/ADMIN=400 /docs/X=open /DOCS=site"},
		{m{Regexp: "/%C3%84x"}, m{Path: "/o"}, "/%C3%A4x=400 /%C3%84X=400 /%C3%A4y=site"},
		{m{Pattern: "^/Ädmin"}, m{Pattern: "^/[^x]"}, "/%C3%A4dmin=400 //%C3%84DMIN=400 /b=open"},
		{m{Prefix: "/admin", Method: "GET"}, m{Prefix: "/admin/public", Method: "GET"}, `HEAD:/admin=400 HEAD:/ADMIN=400
			HEAD://admin=400 get:/admin=400 head:/admin=400 POST:/admin=site POST:/ADMIN=site HEAD:/admin/public=site`},
		{m{Prefix: "/admin", Method: "GET"}, m{Prefix: "/admin", Method: "HEAD"}, "HEAD:/admin=open"},
		{m{Prefix: "/admin", Method: "GET"}, m{Method: "HEAD"}, "HEAD:/admin=400 HEAD:/x=open"},
		{m{Regexp: "/A.*", Method: "GET"}, m{Path: "/o"}, "HEAD:/A=400 HEAD:/a=400 HEAD:/b=site"},
		{m{Method: "GET"}, m{Path: "/o"}, "HEAD:/=400 HEAD:/x=400 HEAD:/o=open"},
		{m{Path: "/export"}, m{Prefix: "/export/"}, `/export=guard /export/=400 /EXPORT/=400 /export//=400 /export%2F=400
			/export/;x=400 /export/x=open /exports/=site /=site`},
		{m{Path: "/Export/"}, m{Path: "/o"}, "/Export/=guard /Export=400 /export=400 /Export;x=400 /o/=site"},
		{m{Path: "/export"}, m{Path: "/export/"}, "/export=guard /export/=open"},
		{m{Path: "/export/"}, m{Path: "/export"}, "/export/=guard /export=open"},
		{m{Path: "/export", Method: "GET"}, m{Path: "/export/"}, "/export/=400 HEAD:/export/=400 POST:/export/=open"},
		{m{Path: "/"}, m{Path: "/o"}, "/=guard /x=site /x/=site"},
		{m{Start: "/admin/"}, m{Path: "/admin/o"}, "/admin=400 /ADMIN=400 /admins=site /admin/o=open /ADMIN/o=site"},
		{m{Start: "/admin/"}, m{Path: "/admin"}, "/admin=open /admin/=guard"},
		{m{Prefix: "/admin"}, m{Path: "/admin/login"}, "/admin/login=open /admin/login/=guard /ADMIN/login=site"},
		{m{Regexp: "/a/[0-9]+"}, m{Path: "/a/0/"}, "/a/1/=400 /A/1/=400 /a/x/=site /a/0/=open"},
		{m{Regexp: "/a/.*"}, m{Path: "/a/o"}, "/a=400 /a/o=open /A/o=site /b=site"},
		{m{Pattern: `\.php$`}, m{Prefix: "/docs"}, "/x.php/=400 /docs/x.php/=open /x/=site"},
		{m{}, m{Regexp: "/health"}, "/health=open /health/=guard"},
		{m{Prefix: "/admin", Query: valueIs("a", "")}, m{Path: "/o"}, "/ADMIN?a=400 /ADMIN=site"},
	} {
		guard, open := saying("guard", c.guarded), saying("open", c.open)
		guard.Hosts, open.Hosts = []string{"*.test"}, []string{"*.test"}
		guard.Access = &gateway.Access{Allow: office}

		all := []gateway.Route{guard, open, saying("site")}
		whole := must(gateway.NewRoutes(gateway.Spec{Routes: all}))
		for _, routes := range []*gateway.Routes{whole, must(whole.Replace([]string{"guard", "open"}, all[:2]))} {
			for item := range strings.FieldsSeq(c.want) {
				request, want, _ := strings.Cut(item, "=")
				method, path, hasMethod := strings.Cut(request, ":")
				if !hasMethod {
					method, path = "GET", request
				}

				e := routes.Explain(httptest.NewRequest(method, "http://a.test"+path, nil))
				expect(t, fmt.Sprintf("%s beside %+v", request, c.guarded), cmp.Or(e.Route, fmt.Sprint(e.Status)), want)
				name, _ := routes.Match("", httptest.NewRequest(method, "http://other"+path, nil))
				expect(t, request+" on another host", name, "site")
			}
		}
	}
}

func TestOtherCasePassesWhereItAvoidsNoCheck(t *testing.T) {
	inLab(t, func(l *lab) {
		all := []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}
		l.serve()
		for want, changes := range map[string][]func(site, admin *gateway.Route){
			"site": {
				func(_, _ *gateway.Route) {},
				func(_, admin *gateway.Route) { admin.Access = &gateway.Access{} },
				func(site, admin *gateway.Route) {
					site.Access, admin.Access = &gateway.Access{Allow: all, InFlight: 9}, &gateway.Access{Allow: all}
				},
			},
			"401": {func(site, admin *gateway.Route) {
				site.Auth, admin.Auth = &gateway.Auth{Basic: true}, &gateway.Auth{Basic: true}
			}},
			"400": {
				func(_, admin *gateway.Route) { admin.Auth = &gateway.Auth{Basic: true} },
				func(site, admin *gateway.Route) {
					site.Auth = &gateway.Auth{Basic: true}
					admin.Auth = &gateway.Auth{Basic: true, Scopes: []string{"a"}}
				},
			},
		} {
			for i, change := range changes {
				site, admin := saying("site"), saying("admin", under("/admin")...)
				change(&site, &admin)
				l.setSpec(gateway.Spec{Routes: []gateway.Route{site, admin}})
				expect(l, fmt.Sprint("case ", i), l.get("/ADMIN").verdict(), want)
			}
		}
	})
}

func TestLimitsCountTheRequestsThatWouldAvoidThem(t *testing.T) {
	type m = gateway.Match
	for _, c := range []struct {
		limited           m
		by                gateway.Template
		own, avoids, free string // "METHOD path"
	}{
		{m{Prefix: "/login"}, "", "POST /login", "POST /LOGIN", "POST /LOGINS"},
		{m{Prefix: "/Login"}, "", "GET /Login", "GET //login", "GET /log"},
		{m{Path: "/login"}, "", "POST /login", "POST /login/", "POST /login/x"},
		{m{Path: "/login/", Method: "GET"}, "", "GET /login/", "HEAD /Login", "POST /login"},
		{m{Regexp: "/Log[a-z]+"}, "", "GET /Login", "GET /LOGIN/", "GET /log"},
		{m{Pattern: "^/t/([a-z]+)$"}, "${1}", "GET /t/ann", "GET /T/ANN/", "GET /T/bob"},
	} {
		for _, isQuota := range []bool{false, true} {
			inLab(t, func(l *lab) {
				limited, by := saying("limited", c.limited), gateway.RequestKey{Template: c.by}
				if isQuota {
					limited.Quotas = []gateway.Quota{{By: by, Requests: 2, Per: time.Hour}}
				} else {
					limited.RateLimits = []gateway.RateLimit{{By: by, Requests: 2, Per: time.Hour}}
				}
				l.serve(limited, saying("site"))

				var statuses []int
				for _, request := range []string{c.avoids, c.own, c.avoids, c.own, c.free} {
					method, path, _ := strings.Cut(request, " ")
					statuses = append(statuses, l.send(method, path, "").StatusCode)
				}

				expect(l, c.avoids, fmt.Sprint(statuses), "[200 200 429 429 200]")
				expect(l, "requests of the limited route", l.settledStats().Routes["limited"].Requests, 2)
			})
		}
	}
}

func TestAvoidedLimitCountsOnceAndKeepsItsExemptions(t *testing.T) {
	inLab(t, func(l *lab) {
		shared := []gateway.RateLimit{{Name: "shared", Requests: 2, Per: time.Hour}}
		login, site := saying("login", under("/login")...), saying("site")
		login.RateLimits, site.RateLimits = shared, shared
		l.serve(login, site)
		expect(l, "with a shared limit", l.listVerdicts(3, "/LOGIN"), "site site 429")

		site.RateLimits = nil
		l.setSpec(gateway.Spec{Routes: []gateway.Route{login, site, saying("spelt", under("/Login")...)}})
		expect(l, "a route that spells it out", l.get("/Login").verdict(), "spelt")
		expect(l, "another spelling", l.get("/LOGIN").verdict(), "429")

		login.Access = &gateway.Access{Unlimited: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}
		l.setSpec(gateway.Spec{Routes: []gateway.Route{login, site}})
		expect(l, "an exempt client", l.get("/LOGIN").verdict(), "site")
	})
}

func TestLargeExpressionIsRejectedBeforeItIsCompiled(t *testing.T) {
	huge := strings.Repeat("[a-z]{1,1000}", 78)
	for field, route := range map[string]gateway.Route{
		"Matches[0].Regexp":            {Matches: []gateway.Match{{Regexp: huge}}},
		"Matches[0].Pattern":           {Matches: []gateway.Match{{Pattern: `^\pL{900}$`}}},
		"Matches[0].Headers[0].Regexp": {Matches: []gateway.Match{{Headers: []gateway.ValueMatch{{Name: "a", Regexp: huge}}}}},
		"Access.Certificate.Subject":   {Access: &gateway.Access{Certificate: &gateway.CertificateCheck{Subject: huge}}},
	} {
		route.Name = "r"
		var err error
		allocations := testing.AllocsPerRun(1, func() {
			_, err = gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{route}})
		})

		expectSubstring(t, "error", fmt.Sprint(err), field+": the expression is too large")
		expect(t, "fewer allocations than instructions", allocations < 1000, true)
	}

	ordinary := saying("r", gateway.Match{Regexp: `/[^/]{1,255}/[a-z]{1,1000}/\pL{1,64}/[0-9a-f]{64}`})
	expect(t, "a long ordinary one is valid", isValid(gateway.Spec{Routes: []gateway.Route{ordinary}}), true)
}

func TestGuardsThatDoNotMatchAreNotCompared(t *testing.T) {
	const users = 1000
	site := saying("site")
	site.Access = &gateway.Access{Passwords: map[string]string{}}
	for i := range users {
		site.Access.Passwords[fmt.Sprint("user", i)] = "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
	}

	admin := saying("admin", gateway.Match{Regexp: "/admin/[0-9]+"})
	admin.Access = site.Access
	routes := must(gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{admin, site}}))

	request := httptest.NewRequest("GET", "/Shop/7", nil)
	allocations := testing.AllocsPerRun(10, func() { routes.Match("", request) })
	expect(t, "fewer allocations than users", allocations < users, true)

	name, _ := routes.Match("", httptest.NewRequest("GET", "/ADMIN/7", nil))
	expect(t, "the route of a request that avoids no check", name, "site")
}
