package kube

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// withTeams has the services x/x and z/z besides those of the namespace default.
func withTeams(t *testing.T, name string, options Options, test func(*testbed)) {
	keyDocuments() // other tests need them valid by the real clock
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := newNginxTestbed(t, options)
			b.startService("x/x", 1, nil)
			b.startService("z/z", 1, nil)
			test(b)
		})
	})
}

func (b *testbed) expectWarning(object, words string) {
	b.t.Helper()
	if !slices.ContainsFunc(b.Warnings(), func(w clusterparts.FieldError) bool {
		return w.Object == object && strings.Contains(w.Reason, words)
	}) {
		b.t.Errorf("%s has no warning with %q among %v", object, words, b.Warnings())
	}
}

func defaultBackendOf(id, service, more string) string {
	return document("Ingress "+id, "defaultBackend: {service: {name: "+service+", port: {number: 80}}}"+more)
}

const (
	foreign   = "belongs to another namespace"
	challenge = "http://shop.test" + acmePath + "/token"
)

func TestAGuestsIngressDoesNotReachTheOwnersPaths(t *testing.T) {
	guest := func(rule string, annotations ...string) string { return ingressOf("x/g @2001", rule, annotations...) }
	for name, c := range map[string]struct{ manifests, warning, answer string }{
		"a path of its own":    {guest("shop.test Prefix /x x"), "", "/x => x"},
		"a longer path":        {guest("shop.test Prefix /api/x x"), "", "/api/x => x"},
		"the same path":        {guest("shop.test Prefix /api/ x"), "the path /api is taken", ""},
		"another spelling":     {guest("shop.test Exact /%61pi x"), "the path /api is taken", ""},
		"the exact root":       {guest("shop.test Exact / x"), "the path / is taken", ""},
		"a snippet":            {guest("shop.test Prefix /x x", "server-snippet=deny all;"), "never run", "/x => 500"},
		"a missing CA":         {guest("shop.test Prefix /x x", "auth-tls-secret=x/missing"), "does not exist", "/x => 500"},
		"a CA":                 {guest("shop.test Prefix /x x", "auth-tls-secret=ca") + strings.Replace(authorityDocument(), "name: ca", "name: ca, namespace: x", 1), foreign, "/x => 500"},
		"passthrough":          {guest("shop.test Prefix /x x", "ssl-passthrough=true"), foreign, "/x => 500"},
		"app-root":             {guest("shop.test Prefix /x x", "app-root=/x"), foreign, "/x => x"},
		"a canary":             {guest("shop.test Prefix / x", "canary=true", "canary-weight=100"), "in its own namespace", ""},
		"an expression":        {guest("shop.test ImplementationSpecific /x(/|$)(.*) x", "rewrite-target=/$2"), "", "/X/1 => x"},
		"any path":             {guest("shop.test ImplementationSpecific /(.*)(padding)? x", "use-regex=true"), "is taken", ""},
		"a hidden alternative": {guest(`shop.test ImplementationSpecific /x[[:alpha:](]|/ x`, "use-regex=true"), "is taken", ""},
		"a challenge":          {guest("shop.test Exact " + acmePath + "/token x"), "only an owner", ""},
		"above the challenges": {guest("shop.test Prefix /.well-known x"), "only an owner", ""},
		"an alias":             {guest("x.test Prefix / x", "server-alias=shop.test"), foreign, ""},
		"a wildcard":           {guest(`*.test Prefix / x`), "covers a host", ""},
		"a default backend":    {defaultBackendOf("x/g @2001", "x", ", rules: [{host: shop.test}]"), foreign, ""},
		"its own canary": {
			guest("shop.test Prefix /x none") + ingressOf("x/c", "shop.test Prefix /x x",
				"canary=true", "canary-weight=100"),
			"does not exist",
			"/x => x",
		},
	} {
		// The guest is older, as after an edit.
		boundary := &Boundary{Owners: map[string][]string{"shop.test": {"default"}}}
		withTeams(t, name, Options{Boundary: boundary}, func(b *testbed) {
			b.apply(ingressOf("shop @2020", "shop.test Prefix / a") + ingressOf("api @2020",
				"shop.test Prefix /api b") +
				c.manifests)
			b.expectAnswers("http://shop.test/ => a", "http://shop.test/pay => a", "http://shop.test/api => b",
				"http://shop.test/API => a", challenge+" => a")

			if c.answer != "" {
				b.expectAnswers("http://shop.test" + c.answer)
			}
			if c.warning != "" {
				b.expectWarning("Ingress x/g", c.warning)
			} else if len(b.Warnings()) > 0 {
				b.t.Error(b.Warnings())
			}
		})
	}
}

func TestHostsAreSharedAsTheBoundarySays(t *testing.T) {
	api := ingressOf("api @2001", "shop.test Prefix /api a")
	front := ingressOf("x/front @2002", "shop.test Prefix / x")

	canary := ingressOf("x/canary @2002", "shop.test Prefix /api x", "canary=true", "canary-weight=100")
	wildcard := ingressOf("wild @2001", `*.test Prefix / a`)
	for name, c := range map[string]struct {
		boundary  Boundary
		manifests string
		answers   []string
	}{
		"a free root":           {Boundary{}, api + front, []string{"/api => a", "/ => x", acmePath + "/t => 404"}},
		"a free root by regexp": {Boundary{}, api + ingressOf("x/front @2002", "shop.test ImplementationSpecific /(.*) x", "use-regex=true"), []string{"/api => a", "/ => x", acmePath + "/t => 404"}},
		"exclusive":             {Boundary{Hosts: ExclusiveHosts}, api + front + defaultBackendOf("z/all", "z", ""), []string{"/api => a", "/ => 404"}},
		"a catch-all":           {Boundary{}, api + defaultBackendOf("z/all", "z", ""), []string{"/api => a", "/ => z", acmePath + "/t => 404"}},
		"open":                  {Boundary{Hosts: OpenHosts}, api + canary, []string{"/api => x"}},
		"trusted":               {Boundary{TrustedNamespaces: []string{"x"}}, api + canary, []string{"/api => x"}},
		"consent":               {Boundary{Hosts: ExclusiveHosts}, ingressOf("api @2001", "shop.test Prefix /api a", AnnotationShareHosts+"=z, x") + canary, []string{"/api => x"}},
		"a guest's own consent": {Boundary{}, api + canary + ingressOf("x/more @2002", "shop.test Prefix /x x", AnnotationShareHosts+"=*"), []string{"/api => a"}},
		"an owner that is away": {Boundary{Owners: map[string][]string{"shop.test": {"z"}}}, api + front, []string{"/api => a", "/ => 404"}},
		"below a wildcard":      {Boundary{}, wildcard + front, []string{"/ => a"}},
		"a trusted wildcard":    {Boundary{TrustedNamespaces: []string{"default"}}, wildcard + front, []string{"/ => x"}},
		"a trusted name":        {Boundary{TrustedNamespaces: []string{"default"}}, api + canary, []string{"/api => a"}},
		"an owner's alias":      {Boundary{}, ingressOf("main @2001", "main.test Prefix / a", "server-alias=shop.test") + ingressOf("x/g @2002", "shop.test Prefix /x x"), []string{"/ => a", "/x => a"}},
		"an owner's redirect":   {Boundary{}, ingressOf("main @2001", "www.shop.test Prefix / a", "from-to-www-redirect=true") + front, []string{"/ => 308"}},
		"two guests":            {Boundary{}, api + front + ingressOf("z/g @2003", "shop.test Exact / z", "server-snippet=x"), []string{"/ => x"}},
		"an owner's expressions": {
			Boundary{},
			ingressOf("all @2001", "shop.test ImplementationSpecific /(.*) a", "use-regex=true") +
				ingressOf("api @2001", "shop.test Prefix /api/v1 b") + ingressOf("x/g @2002",
				"shop.test Prefix /api x") +
				ingressOf("z/g @2002", "shop.test ImplementationSpecific /z(.*) z", "use-regex=true"),
			[]string{"/ => a", "/api/v1 => b", "/z => z"},
		},
	} {
		withTeams(t, name, Options{Boundary: &c.boundary}, func(b *testbed) {
			b.apply(c.manifests)
			for _, answer := range c.answers {
				b.expectAnswers("http://shop.test" + answer)
			}
		})
	}
}

func TestAHostGetsOnlyTheCertificatesOfItsOwners(t *testing.T) {
	shop := ingressOf("shop @2001", "shop.test Prefix / a")
	other := withTLS(ingressOf("x/own @2002", "x.test Prefix / x"), "tls") + secretDocument("x", "tls", "*.test")
	for name, c := range map[string]struct {
		boundary  Boundary
		manifests string
		want      bool // shop.test gets x's certificate
	}{
		"a wildcard":    {Boundary{}, other, false},
		"a guest's":     {Boundary{}, withTLS(ingressOf("x/g @2002", "shop.test Prefix /x x"), "tls") + secretDocument("x", "tls", "shop.test"), false},
		"another owner": {Boundary{Owners: map[string][]string{"shop.test": {"default", "x"}}}, other, true},
		"trusted":       {Boundary{TrustedNamespaces: []string{"x"}}, other, true},
		"open":          {Boundary{Hosts: OpenHosts}, other, true},
	} {
		withTeams(t, name, Options{Boundary: &c.boundary}, func(b *testbed) {
			b.apply(shop + c.manifests)
			b.client.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}

			_, response := b.send("https://shop.test/")
			got := response.TLS != nil && response.TLS.PeerCertificates[0].VerifyHostname("shop.test") == nil
			if got != c.want {
				b.t.Errorf("shop.test has the certificate: %t", got)
			}
		})
	}

	open := Options{ClassName: "ours", IngressListeners: ingressListeners, Boundary: &Boundary{Hosts: OpenHosts}}
	hosts := translateChecked(t, Snapshot{Objects: decodeAll(shop + other)}, open).Hosts
	want := map[string]HostUse{
		"shop.test": {Owners: []string{"default", "x"}, Users: []string{"default", "x"}},
		"x.test":    {Owners: []string{"x"}, Users: []string{"x"}},
	}
	if !reflect.DeepEqual(hosts, want) {
		t.Errorf("the hosts are %v", hosts)
	}
}

func TestTheGatewayAPIKeepsToTheOwnersOfHosts(t *testing.T) {
	listener := func(id, host string) string {
		return gatewayDocument(id, fmt.Sprintf(
			"listeners: [{name: l, port: 80, protocol: HTTP, hostname: %q, allowedRoutes: {namespaces: {from: All}}}]",
			host))
	}

	route := func(id, parent, hosts, match, service string) string {
		return document("HTTPRoute "+id, fmt.Sprintf(
			"parentRefs: [{name: gw, namespace: %s}], hostnames: [%s], rules: [{matches: [{%s}], backendRefs: [{name: %s, port: 80}]}]",
			parent, hosts, match, service))
	}

	const root, byMethod, refused = "path: {value: /}", "method: GET", "r>gw Accepted=False HostnameConflict"
	shop := ingressOf("shop @2001", "shop.test Prefix / a")

	shared := listener("gw @2000", "*.test")
	first := shared + route("x/first @2001", "default", "shop.test", root, "x")
	firstPath := shared + route("x/first @2001", "default", "shop.test", "path: {value: /x}", "x")

	const token = acmePath + "/token"
	for name, c := range map[string]struct {
		manifests, fact string
		answers         []string
	}{
		"a listener against an Ingress": {shop + listener("z/gw @2002", "shop.test") + route("z/r @2002", "z", "", root, "z"), "gw.l Conflicted=True HostnameConflict", []string{"shop.test/ => a"}},
		"a wildcard against an Ingress": {shop + listener("z/gw @2002", "*.test") + route("z/r @2002", "z", "", root, "z"), "gw.l Conflicted=True HostnameConflict", []string{"shop.test/ => a", "z.test/ => 404"}},
		"a listener against a route":    {first + listener("z/late @2002", "shop.test"), "late.l Conflicted=True HostnameConflict", []string{"shop.test/ => x"}},
		"a narrower match":              {first + route("z/r @2002", "default", "shop.test", byMethod, "z"), refused, []string{"shop.test/ => x"}},
		"an expression":                 {first + route("z/r @2002", "default", "shop.test", "path: {type: RegularExpression, value: .*}", "z"), refused, []string{"shop.test/ => x"}},
		"a path of its own":             {first + route("z/r @2002", "default", "shop.test", "path: {value: /z}", "z"), "r>gw Accepted=True Accepted", []string{"shop.test/ => x", "shop.test/z => z"}},
		"another hostname":              {first + route("z/r @2002", "default", "shop.test, z.test", byMethod, "z"), "warning HTTPRoute z/r spec.hostnames", []string{"shop.test/ => x", "z.test/ => z"}},
		"no hostname":                   {first + route("z/r @2002", "default", "", root, "z"), "r>gw Accepted=True Accepted", []string{"shop.test/ => x", "any.test/ => z"}},
		"an older GRPCRoute":            {first + document("GRPCRoute z/r @2000", "parentRefs: [{name: gw, namespace: default}]"), "first>gw Accepted=True Accepted", []string{"shop.test/ => x"}},
		"no hostname beside a path": {
			firstPath + route("z/r @2002", "default", "", root, "z"),
			"r>gw Accepted=True Accepted",
			[]string{"shop.test/ => z", "shop.test" + token + " => 404", "any.test" + token + " => z"},
		},
		"no hostname beside a root": {
			first + route("z/r @2002", "default", "", byMethod, "z"),
			"r>gw Accepted=True Accepted",
			[]string{"shop.test" + token + " => x"},
		},
		"an owner's route without hostnames": {
			firstPath + route("x/r @2002", "default", "", root, "x"),
			"r>gw Accepted=True Accepted",
			[]string{"shop.test" + token + " => x"},
		},
		"a name beside its wildcard": {
			first + strings.Replace(
				route("z/r @2002", "default", `"*.test", shop.test`, byMethod, "z"), "}], hostnames",
				"}, {name: exact, namespace: default}], hostnames", 1) +
				listener("exact @2000", "pay.test") +
				strings.Replace(route("x/pay @2001", "default", "", root, "x"), "name: gw", "name: exact", 1),
			refused,
			[]string{"shop.test/ => x", "pay.test/ => x"},
		},
		"an Ingress of the listener's namespace": {
			shared + ingressOf("shop @2001", "shop.test Prefix / a") + route("z/r @2002",
				"default", "shop.test", root, "z"),
			refused,
			nil,
		},
		"a free root": {
			shared + route("x/first @2001", "default", "shop.test", "path: {value: /x}", "x") + route("z/r @2002",
				"default", "shop.test", root, "z"),
			"r>gw Accepted=True Accepted",
			[]string{"shop.test/x => x", "shop.test/ => z", "shop.test" + acmePath + "/t => 404"},
		},
		"the listener's first route": {
			listener("gw @2005", "shop.test") + route("x/first @2001", "default", "", "path: {value: /api/admin}",
				"x") + route("z/r @2006", "default", "shop.test", "path: {value: /api}", "z"),
			refused,
			[]string{"shop.test/api/admin => x"},
		},
		"the listener's own route": {
			listener("gw @2000", "shop.test") + route("own @2001", "default", "", root, "a") + route("z/r @2002",
				"default", "", byMethod, "z"),
			refused,
			[]string{"shop.test/ => a"},
		},
	} {
		withTeams(t, name, Options{Boundary: &Boundary{}}, func(b *testbed) {
			b.apply(c.manifests)
			b.expectFacts(c.fact)
			for _, answer := range c.answers {
				b.expectAnswers("http://" + answer)
			}
		})
	}

	withTeams(t, "an invalid route", Options{Boundary: &Boundary{}}, func(b *testbed) {
		b.apply(first)
		invalid := strings.Replace(route("z/r @2002", "default", "shop.test", byMethod, "z"), "backendRefs",
			"filters: [{type: Odd}], backendRefs", 1)
		if b.SetObject(decodeAll(invalid)[0]) == nil {
			b.t.Fatal("the route is valid")
		}

		b.apply("")
		b.expectAnswers("http://shop.test/ => x")
	})

	withTeams(t, "an invalid route on the owner's Gateway", Options{Boundary: &Boundary{}}, func(b *testbed) {
		b.apply(shared + route("own @2001", "default", "shop.test", "path: {value: /api}", "a"))
		invalid := strings.Replace(route("z/r @2002", "default", "shop.test", "path: {value: /api}, "+byMethod, "z"),
			"backendRefs", "filters: [{type: Odd}], backendRefs", 1)
		if b.SetObject(decodeAll(invalid)[0]) == nil {
			b.t.Fatal("the route is valid")
		}

		b.apply("")
		b.expectAnswers("http://shop.test/api => a")
	})

	reserved := &Boundary{Owners: map[string][]string{"*.x.test": {"x"}}, TrustedNamespaces: []string{"default"}}
	for name, hosts := range map[string]string{"no hostname": "", "its wildcard": `"*.x.test"`} {
		withTeams(t, "a reserved domain and "+name, Options{Boundary: reserved}, func(b *testbed) {
			b.apply(shared + route("z/r @2002", "default", hosts, root, "z"))
			b.expectAnswers("http://new.x.test" + token + " => 404")
		})
	}
}

func TestAHostsRequestsReachNoWiderRouteOfAnotherNamespace(t *testing.T) {
	const token = acmePath + "/token"
	gateway := gatewayDocument("gw",
		"listeners: [{name: l, port: 81, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]")
	route := func(id, hosts, path, service string) string {
		return document("HTTPRoute "+id, fmt.Sprintf("parentRefs: [{name: gw, namespace: default}], hostnames: [%s], "+
			"rules: [{matches: [{path: {value: %s}}], backendRefs: [{name: %s, port: 80}]}]", hosts, path, service))
	}

	fallback, anyHost := defaultBackendOf("z/all", "z", ""), gateway+route("z/all", "", "/", "z")
	hostless := document("Ingress z/all",
		"rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: z, port: {number: 80}}}}]}}]")
	unused := []string{"new.x.test/ => 404", "a.b.x.test/ => 404", "x.test/ => 404", "free.test/ => z"}

	// The answers hold for shared and for exclusive hosts, unless they say otherwise.
	for name, c := range map[string]struct {
		manifests                  string
		answers, shared, exclusive []string
	}{
		"a default backend":     {manifests: fallback, answers: unused},
		"a rule without a host": {manifests: hostless, answers: unused},
		"a wider wildcard":      {manifests: ingressOf("z/all", "*.test Prefix / z"), answers: unused},
		"the owner's default backend": {
			manifests: defaultBackendOf("x/all", "x", ""),
			answers:   []string{"new.x.test/ => x", "free.test/ => x"},
		},
		"a trusted default backend": {manifests: defaultBackendOf("all", "a", ""), answers: []string{"new.x.test/ => a"}},
		"a name in use": {
			manifests: fallback + ingressOf("x/shop", "shop.x.test Prefix /api x"),
			answers:   []string{"shop.x.test/api => x", "shop.x.test/ => 404"},
		},
		"the owner's wildcard": {
			manifests: fallback + ingressOf("x/shop", "shop.x.test Prefix /api x") +
				ingressOf("x/wild", "*.x.test Prefix / x"),
			answers: []string{"shop.x.test/ => x", "new.x.test" + token + " => x", "a.b.x.test/ => 404"},
		},
		"a path of the owner's wildcard": {
			manifests: fallback + ingressOf("x/wild", "*.x.test Prefix /api x"),
			answers:   []string{"new.x.test/api => x", "a.b.x.test" + token + " => 404"},
			shared:    []string{"new.x.test/ => z"},
			exclusive: []string{"new.x.test/ => 404"},
		},
		"a route without hostnames": {
			manifests: anyHost,
			answers:   []string{"new.x.test:81/ => 404", "x.test:81/ => 404", "free.test:81/ => z"},
		},
		"a route for a wider wildcard": {
			manifests: gateway + route("z/all", `"*.test"`, "/", "z"),
			answers:   []string{"new.x.test:81/ => 404", "x.test:81/ => 404", "free.test:81/ => z"},
		},
		"the owner's routes": {
			manifests: anyHost + route("x/shop", "shop.x.test", "/shop", "x") +
				route("x/wild", `"*.x.test"`, "/api", "x"),
			answers:   []string{"shop.x.test:81/shop => x", "shop.x.test:81/api => x"},
			shared:    []string{"shop.x.test:81/ => z"},
			exclusive: []string{"shop.x.test:81/ => 404"},
		},
		"the same wildcard through a listener": {
			manifests: strings.Replace(gateway, "port: 81", `port: 81, hostname: "*.test"`, 1) +
				route("z/all", `"*.x.test"`, "/", "z"),
			answers: []string{"new.x.test:81/ => 404"},
		},
	} {
		for sharing, more := range map[HostSharing][]string{SharedHosts: c.shared, ExclusiveHosts: c.exclusive} {
			boundary := &Boundary{
				Hosts:             sharing,
				Owners:            map[string][]string{"*.x.test": {"x"}, "x.test": {"x"}},
				TrustedNamespaces: []string{"default"},
			}
			if strings.Contains(c.manifests, "*.test") {
				boundary.Owners["*.test"] = []string{"z"}
			}

			withTeams(t, name+", "+string(sharing), Options{Boundary: boundary}, func(b *testbed) {
				b.apply(c.manifests)
				for _, answer := range slices.Concat(c.answers, more) {
					b.expectAnswers("http://" + answer)
				}
			})
		}
	}
}

func TestAnnotationsCallAnotherNamespaceOnlyWithConsent(t *testing.T) {
	const login = "http://login.default.svc/check"
	for name, c := range map[string]struct {
		options Options
		consent string
		want    string
	}{
		"nothing":           {Options{Boundary: &Boundary{}, ExternalHosts: []string{"*"}}, "", "500"},
		"another's consent": {Options{Boundary: &Boundary{}}, "z", "500"},
		"consent":           {Options{Boundary: &Boundary{}}, "z,x", "401"},
		"a shared service":  {Options{Boundary: &Boundary{SharedServices: []string{"default/login"}}}, "", "401"},
		"trust":             {Options{Boundary: &Boundary{TrustedNamespaces: []string{"x"}}}, "", "401"},
		"the default":       {Options{Boundary: &Boundary{}, DefaultAnnotations: map[string]string{"auth-url": login}}, "", "401"},
		"no boundary":       {Options{}, "", "401"},
	} {
		withTeams(t, name, c.options, func(b *testbed) {
			b.apply(ingressOf("x/i", "x.test Prefix / x", "auth-url="+login))

			service := b.startService("default/login", 0, nil)
			service.Annotations = map[string]string{AnnotationShareService: c.consent}

			service.Slices = []*clusterparts.EndpointSlice{{
				Namespace: "default", Name: "login", Service: "login",
				Ports:     []clusterparts.EndpointPort{{Name: "http", Port: 8080}},
				Endpoints: []clusterparts.Endpoint{{Addr: b.net.Host("login").Addr(), Ready: true, Serving: true}},
			}}
			if err := b.SetService(service); err != nil {
				b.t.Fatal(err)
			}

			b.apply("")
			b.expectAnswers("http://x.test/ => " + c.want)
		})
	}

	withTeams(t, "a mirror", Options{Boundary: &Boundary{}}, func(b *testbed) {
		b.startHandler("shadow", func(http.ResponseWriter, *http.Request) { b.t.Error("the copy has arrived") })
		b.apply(ingressOf("x/i", "x.test Prefix / x", "mirror-target=http://shadow.default.svc.cluster.local/"))
		b.expectAnswers("http://x.test/ => x")
		b.expectWarning("Ingress x/i", AnnotationShareService)
		synctest.Wait()
	})

	translator := translator{options: Options{Boundary: &Boundary{}, ExternalHosts: []string{"*"}}}
	for host, want := range map[string]bool{"example.com": true, "192.0.2.1": false, "a.b.svc.other.domain": false} {
		if translator.mayCall(host) != want {
			t.Errorf("%s may be called: %t", host, !want)
		}
	}
}

func TestAnInvalidBoundaryIsRefused(t *testing.T) {
	invalid := &Boundary{
		Hosts:             "mine",
		Owners:            map[string][]string{"a b": {"x"}, "c.test": nil},
		TrustedNamespaces: []string{"A"},
		SharedServices:    []string{"login"},
	}
	g := must(gateway.Open(gateway.Config{}))
	defer g.Close()

	err := must(NewController(Config{Gateway: g})).SetBoundary(invalid)
	for _, path := range []string{
		"Hosts", "Owners[a b]", "Owners[c.test]", "TrustedNamespaces[0]", "SharedServices[0]",
	} {
		if !strings.Contains(fmt.Sprint(err), path) {
			t.Errorf("%v does not name %s", err, path)
		}
	}
}

// Whatever is edited, the gateway takes the result, and no other namespace takes a request from the owner.
func TestRandomGuestsLeaveTheOwnersRequestsAlone(t *testing.T) {
	boundary := &Boundary{Owners: map[string][]string{"a.x": {"team"}}}
	keyDocuments() // other tests need them valid by the real clock
	for seed := range scale.Seeds(t, 60) {
		synctest.Test(t, func(t *testing.T) {
			e := editor{rand.New(rand.NewPCG(seed, 0))}
			b := newTestbed(t, Options{IngressListeners: ingressListeners, Boundary: boundary})
			b.startService("team/own", 1, nil)
			b.apply(plainGateway + ingressOf("team/i @2022", "a.x Prefix / own") +
				routeDocument("HTTPRoute team/r @2022", "hostnames: [a.x], "+backendRules("own")))

			for range 30 {
				e.edit()(b.Controller)
				b.apply("")
				b.expectAnswers("http://a.x/ => own", "http://a.x:8000/ => own")
			}
		})
	}
}
