package gateway_test

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// htpasswd was made by "openssl passwd" and "openssl sha1".
var htpasswd = map[string]string{
	"apache": "$apr1$rOs3Bud.$9Ma08qBZ36YBX.SyVAx2r/",
	"crypt":  "$1$abc$Kb85XxsXB.VXinPhbS4431",
	"sha":    "{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=",
	"empty":  "$apr1$x$tMwYqBfQwi3FYAr0aJc8M/",
}

func loginAs(user, password string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func parseRanges(texts ...string) (ranges []netip.Prefix) {
	for _, text := range texts {
		ranges = append(ranges, netip.MustParsePrefix(text))
	}
	return ranges
}

// serveBehindProxy lets the client say by X-Forwarded-For who it is.
func (l *lab) serveBehindProxy(routes ...gateway.Route) {
	proxy := netip.PrefixFrom(l.net.Host("client").Addr(), 32)
	l.open(gateway.Config{TrustedProxies: []netip.Prefix{proxy}}, gateway.Spec{Routes: routes})
}

func TestAccessByAddress(t *testing.T) {
	inLab(t, func(l *lab) {
		route := saying("in")
		route.CORS = &gateway.CORS{Origins: []string{"*"}}
		route.Access = &gateway.Access{
			Allow: parseRanges("::ffff:192.0.2.0/120", "2001:db8::/32"),
			Deny:  parseRanges("192.0.2.128/25"),
		}
		l.serveBehindProxy(route)

		for from, want := range map[string]string{
			"192.0.2.1":               "in",
			"::ffff:192.0.2.1":        "in",
			"2001:db8::1":             "in",
			"192.0.2.200":             "403",
			"198.51.100.1":            "403",
			"192.0.2.1, 198.51.100.1": "403",
			"nonsense":                "403",
		} {
			expect(l, from, l.get("/", "X-Forwarded-For: "+from).verdict(), want)
		}

		expect(l, "preflight", l.send("OPTIONS", "/", "", "Origin: http://a",
			"Access-Control-Request-Method: PUT").verdict(), "403")
		l.client = l.newClient("stranger")
		expect(l, "forged", l.get("/", "X-Forwarded-For: 192.0.2.1").verdict(), "403")
	})
}

func TestAccessForHTTPSOnly(t *testing.T) {
	inLab(t, func(l *lab) {
		route := saying("in")
		route.Access = &gateway.Access{HTTPSOnly: true}
		l.serveBehindProxy(route)
		r := l.get("/a%2Fb/?c=d")
		expect(l, "plain", r.verdict()+" "+r.Header.Get("Location"), "308 https://shop.test/a%2Fb/?c=d")
		expect(l, "behind a proxy with TLS", l.get("/", "X-Forwarded-Proto: https").verdict(), "in")
		l.client = l.newClient("stranger")
		expect(l, "forged", l.get("/", "X-Forwarded-Proto: https").verdict(), "308")
	})
}

func TestHashesOfHtpasswd(t *testing.T) {
	inLab(t, func(l *lab) {
		backend := l.startWitness("in")
		l.open(gateway.Config{}, gateway.Spec{
			Consumers: []gateway.Consumer{{Name: "crypt", PasswordHash: htpasswd["apache"]}},
			Routes: []gateway.Route{
				{Name: "access", Backends: to(backend.addr), Access: &gateway.Access{Passwords: htpasswd, Realm: "office"}},
				{Name: "auth", Matches: under("/auth"), Backends: to(backend.addr), Auth: &gateway.Auth{Basic: true}},
				{Name: "nobody", Matches: under("/nobody"), Backends: to(backend.addr), Access: &gateway.Access{Passwords: map[string]string{}}},
			},
		})

		for user, password := range map[string]string{
			"apache": "correct horse battery staple",
			"crypt":  "pw",
			"sha":    "pw",
			"empty":  "",
		} {
			expect(l, user, l.get("/", loginAs(user, password)).verdict(), "in")
			expectHeaders(l, backend.last(l).Header, "Authorization: ", "X-Consumer: ")
			expect(l, user+" with a wrong password", l.get("/", loginAs(user, password+"x")).verdict(), "401")
			expect(l, "a stranger with the password of "+user, l.get("/", loginAs("stranger", password)).verdict(),
				"401")
		}

		expectHeaders(l, l.get("/").Header, `Www-Authenticate: Basic realm="office"`)
		expect(l, "consumer", l.get("/auth", loginAs("crypt", "correct horse battery staple")).verdict(), "in")
		expect(l, "a user is no consumer", l.get("/auth", loginAs("crypt", "pw")).verdict(), "401")
		expect(l, "no users", l.get("/nobody", loginAs("", "")).verdict(), "401")
	})
}

// startAuthService answers with the status that the header Verdict asks for, and tells in X-User what it was asked.
func (l *lab) startAuthService() *gateway.ExternalAuth {
	addr := l.startBackend("login", func(w http.ResponseWriter, r *http.Request) {
		status := http.StatusUnauthorized
		fmt.Sscan(r.Header.Get("Verdict"), &status)
		w.Header().Set("X-User", fmt.Sprint(r.Method, " ", r.Host, r.RequestURI, " ", r.Header.Get("Asked"), " ",
			r.ContentLength))
		w.Header().Set("Set-Cookie", "session=new")
		w.Header().Set("Www-Authenticate", "Bearer")
		w.WriteHeader(status)
	})

	return &gateway.ExternalAuth{
		Headers: []string{"x-user", "X-Role"},
		Backend: gateway.Backend{Addrs: []string{addr}, Rewrite: &gateway.Rewrite{
			Host: "login", Target: "/check", Headers: &gateway.TemplateHeaders{"Asked": "$request_method $request_uri"},
		}},
	}
}

func TestExternalAuth(t *testing.T) {
	inLab(t, func(l *lab) {
		backend, auth := l.startWitness("in"), l.startAuthService()
		withPage, down := *auth, *auth
		withPage.SignIn, down.Backend = "https://login/?rd=$escaped_request_uri", gateway.Backend{Service: "no/such"}
		l.serve(gateway.Route{Name: "plain", Backends: to(backend.addr), Access: &gateway.Access{External: auth}},
			gateway.Route{
				Name:     "page",
				Matches:  under("/page"),
				Backends: to(backend.addr),
				Access:   &gateway.Access{External: &withPage},
			},
			gateway.Route{
				Name:     "down",
				Matches:  under("/down"),
				Backends: to(backend.addr),
				Access:   &gateway.Access{External: &down},
			})

		for verdict, want := range map[string]string{
			"401": "401",
			"403": "403",
			"302": "500",
			"404": "500",
			"500": "500",
		} {
			expect(l, verdict, l.get("/", "Verdict: "+verdict).verdict(), want)
		}

		expectHeaders(l, l.get("/").Header, "Www-Authenticate: Bearer", "X-User: ")
		expectHeaders(l, l.get("/page?a=1&b").Header, "Location: https://login/?rd=%2Fpage%3Fa%3D1%26b",
			"Set-Cookie: session=new")
		expect(l, "no service", l.get("/down", "Verdict: 200").verdict(), "500")
		expect(l, "requests at the backend", backend.count(), 0)

		r := l.send("POST", "/a?b", "body", "Verdict: 204", "X-Role: admin", "X_Role: admin", "X-User: root",
			"Asked: forged")
		expectHeaders(l, r.Header, "Set-Cookie: session=new")
		got := backend.last(l)
		expectHeaders(l, got.Header, "X-User: GET login/check POST /a?b 0", "X-Role: ", "X_role: ")
		expect(l, "request", got.RequestURI+" "+got.text, "/a?b body")
	})
}

func TestSatisfyAnyOrAll(t *testing.T) {
	inLab(t, func(l *lab) {
		backend := l.startWitness("in")
		all := gateway.Access{Allow: parseRanges("192.0.2.0/24"), Passwords: htpasswd, External: l.startAuthService()}
		one := all
		one.SatisfyAny = true
		l.serveBehindProxy(gateway.Route{Name: "all", Backends: to(backend.addr), Access: &all},
			gateway.Route{Name: "any", Matches: under("/any"), Backends: to(backend.addr), Access: &one})

		for set := range 8 {
			headers := []string{"X-Role: admin"}
			for bit, header := range []string{"X-Forwarded-For: 192.0.2.1", loginAs("sha", "pw"), "Verdict: 200"} {
				if set>>bit&1 == 1 {
					headers = append(headers, header)
				}
			}

			expect(l, fmt.Sprint("all of ", headers), l.get("/", headers...).verdict() == "in", set == 7)
			expect(l, fmt.Sprint("any of ", headers), l.get("/any", headers...).verdict() == "in", set != 0)
			if set != 0 {
				expectHeaders(l, backend.last(l).Header, "X-Role: ", "Authorization: ")
			}
		}
	})
}

func TestRequestsInFlightByAddress(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serveBehindProxy(gateway.Route{
			Name: "slow", Access: &gateway.Access{InFlight: 1, Unlimited: parseRanges("192.0.2.9/32")},
			RateLimits: []gateway.RateLimit{{By: gateway.RequestKey{Address: true}, Requests: 2, Per: time.Hour}},
			Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				time.Sleep(time.Second)
				io.WriteString(w, "in")
			}),
		})

		for from, want := range map[string]string{"192.0.2.1": "429 in 429", "192.0.2.9": "in in in"} {
			done := make(chan string)
			go func() { done <- l.get("/", "X-Forwarded-For: "+from).verdict() }()
			synctest.Sleep(time.Second / 2)
			second := l.get("/", "X-Forwarded-For: "+from).verdict()
			expect(l, "first", <-done, "in")
			expect(l, from, second+" "+l.listVerdicts(2, "/", "X-Forwarded-For: "+from), want)
		}
	})
}

func TestPrefixesOfCharactersAndPatterns(t *testing.T) {
	inLab(t, func(l *lab) {
		onHost := func(host string, route gateway.Route) gateway.Route {
			route.Hosts = []string{host}
			return route
		}

		l.serve(saying("root"), saying("/a", gateway.Match{Prefix: "/a"}),
			saying("/a/b", gateway.Match{Prefix: "/a/b"}),
			saying("^/adm", gateway.Match{Start: "/adm"}), saying("^/admin", gateway.Match{Start: "/admin"}),
			saying("^/a/", gateway.Match{Start: "/a/"}), saying("^/a/b", gateway.Match{Start: "/a/b"}),
			onHost("re", saying("first", gateway.Match{Pattern: "(?i)^/über/x$"})),
			onHost("re", saying("second", gateway.Match{Pattern: "^/", Headers: []gateway.ValueMatch{{Name: "A"}}})))

		for path, want := range map[string]string{
			"/ad":                      "root",
			"/admx":                    "^/adm",
			"/admin.php":               "^/admin",
			"/%61dmin/x":               "^/admin",
			"/a":                       "/a",
			"/a/":                      "^/a/",
			"/a/b/c":                   "/a/b",
			"/a/bc":                    "^/a/b",
			"http://re/%C3%9Cber/X":    "first",
			"http://re//%C3%BCber%2Fx": "first",
			"http://re/%C3%BCber/x%0A": "first",
			"http://re/%C3%BCber/xy":   "second",
		} {
			expect(l, path, l.get(path, "A: b").verdict(), want)
		}
	})
}

func TestTemplatesInRewritesAndRedirects(t *testing.T) {
	inLab(t, func(l *lab) {
		backend := l.startWitness("in")
		rewriting := func(pattern string, target gateway.Template) gateway.Route {
			return gateway.Route{
				Name:     pattern,
				Matches:  []gateway.Match{{Pattern: pattern}},
				Backends: to(backend.addr),
				Rewrite:  &gateway.Rewrite{Target: target, Headers: &gateway.TemplateHeaders{"X-Group": "$1"}},
			}
		}

		l.serve(rewriting("^/app(/|$)(.*)", "/$2$is_args$args"), rewriting("^/static(.*)", "/files/$1"),
			rewriting("^/q/(.*)", "index.php?page=${1}&h=$http_x_a$more_args"),
			gateway.Route{Name: "moved", Redirect: &gateway.Redirect{URL: "https://new.$host$request_uri"}})

		for path, want := range map[string]string{
			"/app":                    "/",
			"/app/a/b?c=%20":          "/a/b?c=%20",
			"/app/a%3Fb%20c%25%0D%23": "/a%3Fb%20c%25%0D%23",
			"/staticx?a":              "/files/x",
			"/q/a/b&admin=1?c":        "/index.php?page=a/b%26admin%3D1&h=1%202&c",
		} {
			expect(l, path, l.get(path, "X-A: 1 2").verdict(), "in")
			expect(l, path, backend.last(l).RequestURI, want)
		}

		l.get("/static%0DA:b", "X_Group: forged")
		expectHeaders(l, backend.last(l).Header, "X-Group: %0DA:b", "X_group: ")
		for _, path := range []string{"/static../key", "/static%2E%2E/key", "/static..;/key"} {
			expect(l, path, l.get(path).verdict(), "400")
		}

		expectHeaders(l, l.get("/old?a").Header, "Location: https://new.shop.test/old?a")
	})
}

func TestHashOfATemplateKeepsToASubset(t *testing.T) {
	inLab(t, func(l *lab) {
		backends := to(l.startNamed(strings.Fields("a b c d e f g")...)...)
		backends[0].Balance = &gateway.Balance{HashBy: gateway.RequestKey{Template: "$arg_id"}, HashSubset: 3}
		l.serve(gateway.Route{Name: "r", Backends: backends})
		expect(l, "endpoints of a key", len(l.tallyVerdicts(80, "/?id=1")), 3)
	})
}

func TestInvalidAccessAndTemplatesAreNamed(t *testing.T) {
	for field, route := range map[string]gateway.Route{
		"Access.Allow[0]":            {Access: &gateway.Access{Allow: []netip.Prefix{{}}}},
		"Access.Passwords[a]":        {Access: &gateway.Access{Passwords: map[string]string{"a": "$apr1$x$short"}}},
		"Access.Certificate.Subject": {Access: &gateway.Access{Certificate: &gateway.CertificateCheck{Subject: "("}}},
		"Access.External.Backend":    {Access: &gateway.Access{External: &gateway.ExternalAuth{}}},
		"Rewrite.Target":             {Rewrite: &gateway.Rewrite{Target: "/$nothing"}},
		"Redirect.URL":               {Redirect: &gateway.Redirect{URL: "/a", Host: "b"}},
		"Matches[0].Pattern":         {Matches: []gateway.Match{{Pattern: "(?!a)"}}},
		"Matches[0]":                 {Matches: []gateway.Match{{Start: "/a", Prefix: "/a"}}},
	} {
		route.Name = "r"
		_, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{route}})
		if err == nil || !strings.Contains(err.Error(), field+":") {
			t.Errorf("%s: %v", field, err)
		}
	}
}

func FuzzTemplate(f *testing.F) {
	f.Add("/$1/${uri}?$args$", "/a%20b?c")
	f.Fuzz(func(t *testing.T, template, target string) {
		route := saying("in", gateway.Match{Pattern: "(.*)"})
		route.Rewrite = &gateway.Rewrite{Target: gateway.Template(template)}
		route.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.URL.Path+"/", "/../") || strings.ContainsAny(r.URL.RawQuery, " \r\n") {
				t.Errorf("%q became %q", target, r.URL)
			}
		})

		routes, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{route}})
		request, requestErr := http.NewRequest("GET", "http://a/"+target, http.NoBody)
		if err != nil || requestErr != nil {
			return
		}

		g := must(gateway.Open(gateway.Config{Routes: routes}))
		defer g.Close()

		w := httptest.NewRecorder()
		g.ServeHTTP(w, request)
		if w.Code == http.StatusInternalServerError {
			t.Error("a panic")
		}
	})
}

func TestTrailersCannotPoseAsTheHeadersOfACheck(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		backend := l.startBackend("trailers", func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, r.Trailer)
		})

		guarded := route(gateway.Route{}, backend)
		guarded.Access = &gateway.Access{
			External: &gateway.ExternalAuth{Backend: guarded.Backends[0], Headers: []string{"X-User"}},
			Certificate: &gateway.CertificateCheck{
				Optional: true,
				Headers:  gateway.TemplateHeaders{"Subject": "$ssl_client_s_dn"},
			},
		}

		l.serve(guarded)
		request := must(http.NewRequest("POST", "http://shop.test/", io.MultiReader(strings.NewReader("upload"))))
		request.Trailer = http.Header{"Sum": {"1"}, "X-User": {"root"}, "X_user": {"root"}, "Subject": {"CN=root"}}
		response := must(l.client.Do(request))
		defer response.Body.Close()

		expect(l, "trailers", string(must(io.ReadAll(response.Body))), "map[Sum:[1]]")
	})
}
