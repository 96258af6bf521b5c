package gateway_test

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// faultyPaths returns the sorted paths of an error that must join only FieldErrors.
func faultyPaths(t testing.TB, err error) (paths []string) {
	t.Helper()
	if err == nil {
		return nil
	}

	joined, ok := err.(interface{ Unwrap() []error }) //nolint:errorlint // the list itself is checked
	if !ok {
		t.Fatalf("%v is not a list of errors", err)
	}

	for _, err := range joined.Unwrap() {
		field, ok := errors.AsType[*clusterparts.FieldError](err)
		if !ok || field.Reason == "" {
			t.Fatalf("%v is not a FieldError with a reason", err)
		}
		paths = append(paths, field.Path)
	}

	slices.Sort(paths)
	return paths
}

func expectFaults(t testing.TB, err error, prefix, paths string) {
	t.Helper()
	want := strings.Fields(paths)
	for i := range want {
		want[i] = strings.TrimSuffix(prefix+want[i], ".")
	}
	slices.Sort(want)
	if got := faultyPaths(t, err); !slices.Equal(got, want) {
		t.Errorf("got faults in\n%q, want\n%q\n%v", got, want, err)
	}
}

func TestNewRoutesNamesEachBadFieldOfARoute(t *testing.T) {
	web := gateway.Backend{Service: "shop/web"}
	token := &gateway.JWT{Issuer: "i", Audiences: []string{"a"}, KeysURL: "https://issuer.test/keys"}
	for _, c := range []struct {
		paths string
		route gateway.Route
	}{
		{"Listeners[0] Hosts[0] Hosts[1] Hosts[2] Hosts[3]", gateway.Route{Listeners: []string{"x"}, Hosts: []string{"", "*", "a:80", "a.*.b"}}},
		{
			"Matches[0] Matches[1].Prefix Matches[2].Path Matches[3].Path Matches[4].Regexp Matches[5].Method Matches[6].MediaType",
			gateway.Route{Matches: []gateway.Match{
				{Path: "/a", Prefix: "/a"}, {Prefix: "a"}, {Path: "/a?b"}, {Path: "/a/%2e%2e"}, {Regexp: "a)|(b"},
				{Method: "get"}, {MediaType: "json"},
			}},
		},
		{
			"Matches[0].Headers[0].Name Matches[0].Headers[1].Name Matches[0].Headers[2].Name Matches[0].Query[0].Regexp Matches[0].Cookies[0].Regexp",
			gateway.Route{Matches: []gateway.Match{{
				Headers: []gateway.ValueMatch{{Name: "a b"}, {Name: "connection"}, {Name: "x-consumer"}},
				Query:   []gateway.ValueMatch{{Name: "q", Value: "1", Regexp: "1"}},
				Cookies: []gateway.ValueMatch{{Name: "c", Regexp: "("}},
			}}},
		},
		{
			"Backends[0] Backends[1] Backends[2].Service Backends[3].Port Backends[4].Weight Backends[4].Protocol Backends[5]",
			gateway.Route{Backends: []gateway.Backend{
				{}, {Service: "a/b", Addrs: []string{"a:1"}}, {Service: "web"}, {Addrs: []string{"a:1"}, Port: 80},
				{Service: "a/b", Weight: -1, Protocol: "HTTP/3"}, {},
			}},
		},
		{
			"Backends[0].Addrs[0] Backends[0].Addrs[1] Backends[0].Addrs[2] Backends[0].Addrs[3] Backends[0].Addrs[4] Backends[0].Addrs[5]",
			gateway.Route{
				Backends: to("a", ":80", "a:0", "a:+80", "a\tb:80", "http://a:80", "[::1]:80", "my_host:80",
					"[fe80::1%eth0]:80"),
			},
		},
		{
			"Backends[0].Balance.Algorithm Backends[0].Balance.HashLoad Backends[0].Balance.SlowStart Backends[0].Balance.MaxInFlight " +
				"Backends[1].Balance.HashBy Backends[2].Balance.HashBy",
			gateway.Route{Backends: []gateway.Backend{
				{Service: "a/b", Balance: &gateway.Balance{Algorithm: "Best", HashLoad: math.NaN(), SlowStart: -1, MaxInFlight: -1}},
				{Service: "a/b", Balance: &gateway.Balance{Algorithm: gateway.ConsistentHash}},
				{Service: "a/b", Balance: &gateway.Balance{HashBy: gateway.RequestKey{Address: true, Cookie: "c"}}},
			}},
		},
		{
			"Backends[0].Check.Path Backends[0].Check.Host Backends[0].Check.Interval Backends[0].Ejection.Failures Backends[0].Ejection.MaxShare",
			gateway.Route{Backends: []gateway.Backend{{
				Service:  "a/b",
				Check:    &gateway.HealthCheck{Path: "/a?b c", Host: "a:b:c", Interval: -1},
				Ejection: &gateway.Ejection{Failures: -2, MaxShare: 2},
			}}},
		},
		{"Redirect Handler Rewrite", gateway.Route{
			Backends: []gateway.Backend{web},
			Redirect: &gateway.Redirect{},
			Handler:  http.NotFoundHandler(),
			Rewrite:  &gateway.Rewrite{},
		}},
		{"Redirect.Status Redirect.Scheme Redirect.Host Redirect.Prefix",
			gateway.Route{
				Redirect: &gateway.Redirect{Status: 200, Scheme: "ftp", Host: "a:80", Path: "/a", Prefix: "/b"},
			}},
		{"Rewrite.Host Rewrite.Prefix", gateway.Route{Matches: []gateway.Match{{Path: "/a"}}, Rewrite: &gateway.Rewrite{Host: "a:1:2", Prefix: "/"}}},
		{
			"RequestHeaders.Set[Host] RequestHeaders.Set[x] RequestHeaders.Add[Y] ResponseHeaders.Remove[0]",
			gateway.Route{
				RequestHeaders: &gateway.HeaderChanges{
					Set: map[string]string{"Host": "a", "X": "", "x": ""},
					Add: map[string]string{"Y": "a\r\nZ: b"},
				},
				ResponseHeaders: &gateway.HeaderChanges{Remove: []string{"content-length"}},
			},
		},
		{"Mirrors[0].Backend Mirrors[1].Share Fault.AbortStatus Fault.Delay Fault.DelayShare", gateway.Route{
			Mirrors: []gateway.Mirror{{}, {Backend: web, Share: 50}},
			Fault:   &gateway.Fault{AbortStatus: 200, Delay: -1, DelayShare: -1},
		}},
		{
			"CORS.Origins[0] CORS.Origins[1] CORS.Methods[0] CORS.MaxAge Compression.Level Compression.Types[0]",
			gateway.Route{
				CORS: &gateway.CORS{
					Origins: []string{"a.test", "https://a.test/"},
					Methods: []string{"GET, PUT"},
					MaxAge:  -1,
				},
				Compression: &gateway.Compression{Level: 10, Types: []string{"json"}},
			},
		},
		{"Deprecation.Sunset Deprecation.Link", gateway.Route{Deprecation: &gateway.Deprecation{Since: time.Unix(2, 0), Sunset: time.Unix(1, 0), Link: "<a>"}}},
		{"Auth Fault Deprecation Aggregate.Parts", gateway.Route{
			Auth:        &gateway.Auth{},
			Fault:       &gateway.Fault{},
			Deprecation: &gateway.Deprecation{},
			Aggregate:   &gateway.Aggregate{},
		}},
		{"Auth.APIKeyHeader Auth.Realm Auth.Claims[role]",
			gateway.Route{
				Auth: &gateway.Auth{APIKeyHeader: "a b", Realm: "\n", Claims: map[string][]string{"role": {"x"}}},
			}},
		{
			"Auth.JWT Auth.JWT.Issuer Auth.JWT.Audiences Auth.JWT.RootCAs Auth.JWT.ClaimHeaders[b]",
			gateway.Route{Auth: &gateway.Auth{JWT: &gateway.JWT{
				Audiences:    []string{""},
				RootCAs:      []byte("x"),
				ClaimHeaders: map[string]string{"a": "X-User", "b": "x-user"},
			}}},
		},
		{"Auth.JWT.KeysURL", gateway.Route{Auth: &gateway.Auth{JWT: &gateway.JWT{Issuer: "i", Audiences: token.Audiences, KeysURL: "file:///keys"}}}},
		{"Auth.JWT.Keys", gateway.Route{Auth: &gateway.Auth{JWT: &gateway.JWT{
			Issuer: "i", Audiences: token.Audiences, Keys: []byte(`{"keys":[{"kty":"oct","k":"c2hvcnQ"}]}`),
		}}}},
		{"RateLimits[0].Requests RateLimits[1].By.Consumer RateLimits[2] Quotas[0].Per Quotas[1].Per", gateway.Route{
			RateLimits: []gateway.RateLimit{{}, {Requests: 1, By: gateway.RequestKey{Consumer: true}}, {Requests: 2}},
			Quotas:     []gateway.Quota{{Requests: 1}, {Requests: 1, Per: time.Hour, Monthly: true}},
		}},
		{"Quotas[0].By.Header", gateway.Route{
			Auth:   &gateway.Auth{APIKeyHeader: "X-Key"},
			Quotas: []gateway.Quota{{Requests: 1, Monthly: true, By: gateway.RequestKey{Header: "x-key"}}},
		}},
		{"Aggregate.Parts[0].Timeout Aggregate.Parts[1].Key Aggregate.Parts[1].Backend", gateway.Route{
			Aggregate: &gateway.Aggregate{Parts: []gateway.Part{{Key: "a", Backend: web, Timeout: -1}, {Key: "a"}}},
		}},
		{"Timeouts.Idle MaxRequestBody Retry.Statuses[0] Sticky.Name Sticky.Persistent", gateway.Route{
			Timeouts: gateway.Timeouts{Idle: -1}, MaxRequestBody: -1, Retry: &gateway.Retry{Statuses: []int{200}},
			Sticky: &gateway.StickyCookie{Name: "a=b", Persistent: true},
		}},
		{"Timeouts.Request Backends[0].Service", gateway.Route{Timeouts: gateway.Timeouts{Request: 30}, Backends: []gateway.Backend{{Service: "a/b:80"}}}},
		{"", gateway.Route{Auth: &gateway.Auth{JWT: token}, Hosts: []string{"A.Test", "*.test", "::1"}, Rewrite: &gateway.Rewrite{Host: "[::1]"}}},
	} {
		c.route.Name = "bad"
		_, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{saying("good"), c.route}})
		expectFaults(t, err, "Routes[1].", c.paths)
	}
}

func TestNewRoutesChecksTheSpecAsAWhole(t *testing.T) {
	limit := func(n int64) []gateway.RateLimit { return []gateway.RateLimit{{Name: "shared", Requests: n}} }
	routes, err := gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{
			{Name: "http", Addr: ":80"},
			{Name: "http", Addr: "0.0.0.0:80"},
			{Name: "tcp", Addr: ":80", Protocol: gateway.TCP},
			{Name: "udp", Addr: ":80", Protocol: gateway.UDP, Host: "a.test", ProxyProtocol: true},
			{Addr: "localhost:81", Protocol: gateway.HTTPS},
			{Addr: ":82", Protocol: "QUIC"},
		},
		Routes: []gateway.Route{
			{Name: "a", RateLimits: limit(1)},
			{Name: "a", RateLimits: limit(2)},
			{Listeners: []string{"tcp"}},
		},
		Streams: []gateway.StreamRoute{
			{Name: "a", Listeners: []string{"tcp"}, Hosts: []string{"a.test"}, ProxyProtocol: 3},
			{Name: "b", Listeners: []string{"tcp", "udp"}, Backends: []gateway.Backend{{Service: "a/b", Rewrite: &gateway.Rewrite{}}}},
		},
		Consumers: []gateway.Consumer{
			{Name: "ann", APIKeys: []string{"k", "", "sha256:00", "key\n"}, CertificateNames: []string{"c"}},
			{Name: "ann", APIKeys: []string{"k"}, CertificateNames: []string{"c"}, PasswordHash: "plain"},
			{Name: " bob", RateLimits: []gateway.RateLimit{{Requests: 1, By: gateway.RequestKey{Address: true}}}},
		},
	})

	expect(t, "routes", routes, nil)
	expectFaults(t, err, "", `Listeners[1].Name Listeners[1].Addr Listeners[2].Protocol Listeners[3].Host Listeners[3].ProxyProtocol
		Listeners[4].TLS Listeners[4].Addr Listeners[5].Protocol Routes[1].Name Routes[1].RateLimits[0].Name Routes[2].Name Routes[2].Listeners[0]
		Streams[0].Name Streams[0].Hosts Streams[0].ProxyProtocol Streams[1].Listeners Streams[1].Backends[0]
		Consumers[0].APIKeys[1] Consumers[0].APIKeys[2] Consumers[0].APIKeys[3] Consumers[1].Name Consumers[1].APIKeys[0] Consumers[1].CertificateNames[0]
		Consumers[1].PasswordHash Consumers[2].Name Consumers[2].RateLimits[0].By`)
}

func TestOpenNamesEachBadField(t *testing.T) {
	_, err := gateway.Open(gateway.Config{TrustedProxies: []netip.Prefix{{}}, CookieKey: []byte("short")})
	expectFaults(t, err, "", "TrustedProxies[0] CookieKey")
	for _, field := range reflect.VisibleFields(reflect.TypeFor[gateway.Limits]()) {
		var cfg gateway.Config
		reflect.ValueOf(&cfg.Limits).Elem().FieldByIndex(field.Index).SetInt(-1)
		_, err := gateway.Open(cfg)
		expectFaults(t, err, "Limits.", field.Name)
	}
}

// fillAtRandom sets about that share of the fields, at any depth, to values that are often at some edge.
func fillAtRandom(r *rand.Rand, v reflect.Value, share float64) {
	texts := []string{
		"", "a", "/", "/a/", "%", "/%2", "*", "*.", "*.a", ".", "a/b", "a:1", ":0", "[", "[::1]:1", "(", "\x00", "\xff",
		"?", "http://a",
		"sha256:", "GET", "HTTP", "HTTPS", "TLS", "TCP", "UDP",
	}

	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Field(i).CanSet() && r.Float64() < share {
				fillAtRandom(r, v.Field(i), share)
			}
		}
	case reflect.Pointer:
		if v.Type().Elem().PkgPath() != "crypto/x509" {
			v.Set(reflect.New(v.Type().Elem()))
			fillAtRandom(r, v.Elem(), share)
		}
	case reflect.Slice:
		n := r.IntN(3)
		v.Set(reflect.MakeSlice(v.Type(), n, n))
		for i := range n {
			fillAtRandom(r, v.Index(i), share)
		}
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fillAtRandom(r, key, share)
		fillAtRandom(r, value, share)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.String:
		v.SetString(texts[r.IntN(len(texts))])
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int64:
		v.SetInt([]int64{math.MinInt64, -1, 1, 2, 404, 1e9, math.MaxInt64}[r.IntN(7)])
	case reflect.Uint8, reflect.Uint16:
		v.SetUint(r.Uint64())
	case reflect.Float64:
		v.SetFloat([]float64{math.NaN(), math.Inf(1), -1, 0.5, 1, 2}[r.IntN(6)])
	}
}

func TestNewRoutesNeverPanics(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(20_000, 3000)) {
		r := rand.New(rand.NewPCG(seed, 0))
		var spec gateway.Spec
		fillAtRandom(r, reflect.ValueOf(&spec).Elem(), 0.2+0.8*r.Float64())
		routes, err := gateway.NewRoutes(spec)
		if paths := faultyPaths(t, err); (routes == nil) != (len(paths) > 0) || slices.Contains(paths, "") {
			t.Fatalf("seed %d: routes %v, and error %v", seed, routes, err)
		}
	}
}

// Whatever NewRoutes accepts must be served without a panic, which the gateway would log.
func TestEachAcceptedRouteCanBeServed(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		l.open(gateway.Config{Logger: log.newLogger()}, gateway.Spec{})

		backends, served := to(l.startNamed("a", "b")...), 0
		for seed := range scale.Seeds(t, scale.ForRace(20_000, 3000)) {
			r, route := rand.New(rand.NewPCG(seed, 0)), gateway.Route{}
			fillAtRandom(r, reflect.ValueOf(&route).Elem(), 0.3)
			fillAtRandom(r, reflect.ValueOf(&backends[0].Balance).Elem(), 0.2)
			route.Name, route.Listeners, route.Hosts, route.Matches, route.Backends = "r", nil, nil, nil, backends
			route.Timeouts = gateway.Timeouts{}
			route.Retry = nil
			route.Mirrors = nil
			route.Redirect = nil
			route.Aggregate = nil

			routes, err := gateway.NewRoutes(gateway.Spec{
				Listeners: []gateway.Listener{{Addr: ":80"}},
				Routes:    []gateway.Route{route},
			})
			if err == nil {
				expect(l, "error", l.gateway.SetRoutes(routes), nil)
				if response, err := l.client.Get("http://shop.test/a"); err == nil { // MaxResponseBody may cut it off
					response.Body.Close()
					served++
				}
			}
		}

		if panics := log.recordsOf("panic in a request"); len(panics) > 0 || served == 0 {
			l.Errorf("%d served, and these panics: %v", served, panics)
		}
	})
}

// wipeValue overwrites all that v reaches, in place.
func wipeValue(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			wipeValue(v.Field(i))
		}
	case reflect.Pointer:
		if !v.IsNil() && v.CanSet() {
			wipeValue(v.Elem())
		}
	case reflect.Slice:
		for i := range v.Len() {
			wipeValue(v.Index(i))
		}
	case reflect.Map:
		for _, value := range v.Seq2() {
			wipeValue(value)
		}
		v.Clear()
	}

	if v.CanSet() {
		v.SetZero()
	}
}

func TestRoutesOutlastChangesOfTheirSpec(t *testing.T) {
	inLab(t, func(l *lab) {
		web, copies, key := l.startWitness("web"), l.startWitness("copies"), newTokenKey("k")
		changes := func(name string) *gateway.HeaderChanges {
			return &gateway.HeaderChanges{
				Set:    map[string]string{name: "1"},
				Add:    map[string]string{name: "2"},
				Remove: []string{"Gone"},
			}
		}

		tokens := key.staticJWT()
		tokens.ClaimHeaders = map[string]string{"role": "Role"}
		spec := gateway.Spec{
			Consumers: []gateway.Consumer{{Name: "ann", APIKeys: []string{"k"}, Scopes: []string{"read"}}},
			Routes: []gateway.Route{{
				Name:            "all",
				Listeners:       []string{"http"},
				Hosts:           []string{"shop.test"},
				Matches:         []gateway.Match{{Prefix: "/api", Query: []gateway.ValueMatch{{Name: "q"}}}},
				Backends:        []gateway.Backend{{Addrs: []string{web.addr}, RequestHeaders: changes("Backend")}},
				RequestHeaders:  changes("In"),
				ResponseHeaders: changes("Out"),
				Rewrite:         &gateway.Rewrite{Prefix: "/v2"},
				Mirrors:         []gateway.Mirror{{Backend: to(copies.addr)[0]}},
				Fault:           &gateway.Fault{Delay: time.Second},
				CORS:            &gateway.CORS{Origins: []string{"https://app.test"}, ExposeHeaders: []string{"Out"}},
				Compression:     &gateway.Compression{Types: []string{"text/plain"}},
				Deprecation:     &gateway.Deprecation{Since: time.Unix(7, 0)},
				Auth: &gateway.Auth{
					JWT:       tokens,
					Consumers: []string{"ann"},
					Scopes:    []string{"read"},
					Claims:    map[string][]string{"role": {"x"}},
				},
				RateLimits: []gateway.RateLimit{{Requests: 5}},
				Sticky:     &gateway.StickyCookie{Name: "s"},
			}, {
				Name:     "moved",
				Auth:     &gateway.Auth{APIKeyHeader: "Key", Scopes: []string{"read"}},
				Redirect: &gateway.Redirect{Host: "new.test"},
			}},
		}

		l.open(gateway.Config{}, spec)
		wipeValue(reflect.ValueOf(&spec).Elem())

		start := time.Now()
		got := l.get("/api/x?q", key.bearer(tokenClaims{"scope": "read", "role": "x"}), "Origin: https://app.test",
			"Gone: 1")
		expect(l, "answer", fmt.Sprint(got.verdict(), " after ", time.Since(start)), "web after 1s")
		expectHeaders(l, got.Header, "Out: 1|2", "Access-Control-Expose-Headers: Out", "Vary: Accept-Encoding|Origin",
			"Deprecation: @7", "Ratelimit-Limit: 5")
		expect(l, "cookie", strings.HasPrefix(sessionOf(l, got), "Cookie: s="), true)
		expectHeaders(l, web.last(l).Header, "In: 1|2", "Backend: 1|2", "Gone: ", "Role: x")
		expect(l, "target of the copy", copies.last(l).RequestURI, "/v2/x?q")
		expectHeaders(l, l.get("/api", "Key: k").Header, "Location: http://new.test/api")
	})
}
