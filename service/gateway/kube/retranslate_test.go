package kube

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// editor makes random edits that meet each other often.
type editor struct{ *rand.Rand }

func (e editor) pick(all ...string) string { return all[e.IntN(len(all))] }

// rarely returns one of all in one case of n.
func (e editor) rarely(n int, all ...string) string {
	if e.IntN(n) > 0 {
		return ""
	}
	return e.pick(all...)
}

var editedHosts = []string{"a.x", "www.a.x", "b.x", "c.b.x", "d.y", "e.y", "f.z", "g.z"}

func (e editor) host() string {
	if wildcard := e.rarely(8, `"*.x"`, `"*.b.x"`); wildcard != "" {
		return wildcard
	}
	return e.pick(editedHosts...)
}

func (e editor) id(kind string) string {
	return fmt.Sprint(kind, " ", e.pick("default", "default", "other"), "/o", e.IntN(4), e.pick("", " @2020", " @2021"))
}

func (e editor) route() string {
	kind, hosts, match := e.pick(kindHTTPRoute, kindHTTPRoute, kindGRPCRoute), e.host()+e.rarely(4, ", "+e.host()), ""
	if e.IntN(12) == 0 {
		hosts = ""
	}
	if kind == kindHTTPRoute {
		match = "matches: [{path: {value: " + e.pick("/", "/p", "/p") + e.rarely(12, ", type: Odd") + "}}], "
	}

	return document(e.id(kind),
		fmt.Sprintf("parentRefs: [{name: gw, namespace: default%s}%s], hostnames: [%s], rules: [{%s%sbackendRefs: [{name: %s, port: 80}]}]%s",
			e.rarely(4, ", sectionName: http", ", sectionName: wild"), e.rarely(10, ", {name: o1, kind: HTTPRoute}"),
			hosts, match,
			e.rarely(5, "filters: [{type: ExtensionRef, extensionRef: {group: a, kind: B, name: c}}], "),
			e.pick("a", "b", "secure", "a, namespace: other"), e.rarely(8, ", unknown: 1", ", hostname: g.z")))
}

func (e editor) ingress() string {
	backend := "{service: {name: " + e.pick("a", "b", "secure") + ", port: {number: 80}}}"
	rule := func() string {
		return "{host: " + e.host() + ", http: {paths: [{path: " + e.pick("/", "/p") + ", pathType: Prefix, backend: " +
			backend + "}]}}"
	}

	text := document(e.id(kindIngress),
		"rules: ["+rule()+e.rarely(4, ", "+rule())+"]"+e.rarely(5, ", defaultBackend: "+backend)+
			e.rarely(10, ", tls: [{secretName: tls}]")+e.rarely(8, ", unknown: 1", ", ingressClassName: theirs"))
	annotation := e.rarely(2, "server-alias: "+e.host(), `from-to-www-redirect: "true"`, `canary: "true"`,
		`use-regex: "true"`,
		"server-snippet: x", "whitelist-source-range: 10.0.0.0/8",
		`limit-rps: "`+e.pick("1", "2")+`"`, "default-backend: b",
		`auth-url: "http://a.default.svc"`, "auth-type: basic, "+nginxPrefix+"auth-secret: users",
		e.pick(`ssl-passthrough: "true"`, "auth-tls-secret: default/tls"))

	annotation = cmp.Or(e.rarely(6, "server-alias: "+e.host()), annotation)
	if annotation == "" {
		return text
	}

	return strings.Replace(text, "metadata: {", "metadata: {annotations: {"+nginxPrefix+annotation+"}, ", 1)
}

func (e editor) rareObject() string {
	return e.pick(grantDocument("other", "HTTPRoute", "default", "kind: Service"), keyDocuments(),
		"{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {"+e.pick("auth: 'u:{PLAIN}p'",
			"auth: odd", "other: x")+"}}",
		"{apiVersion: v1, kind: Namespace, metadata: {name: other, labels: {in: "+e.pick("a", "b")+"}}}",
		"{apiVersion: v1, kind: ConfigMap, metadata: {name: "+e.pick("idle", "ingress-nginx-controller")+
			"}, data: {plugins: x}}",
		"{apiVersion: x.io/v1, kind: Guard, metadata: {name: g}, spec: {targetRef: {kind: "+
			e.pick("Service", "HTTPRoute")+", name: "+e.pick("b", "o1")+"}}}",
		"{apiVersion: kuadrant.io/v1, kind: DNSPolicy, metadata: {name: g}, spec: {targetRef: {kind: HTTPRoute, name: o2}}}")
}

// edit returns what it does to a controller.
func (e editor) edit() func(*Controller) {
	service := newService(e.pick("default/a", "default/b", "default/secure", "other/a"))
	switch e.IntN(6) {
	case 0:
		service.Ports[0].Port = 81
	case 1:
		service.Ports, service.ExternalName = nil, "example.com"
	}

	text := e.pick(e.route(), e.ingress())
	if e.IntN(12) == 0 {
		text = e.rareObject()
	}

	o := decodeAll(text)[0]
	switch e.IntN(10) {
	case 0:
		return func(c *Controller) { c.SetService(service) }
	case 1:
		return func(c *Controller) { c.DeleteService(service.Key()) }
	case 2, 3, 4:
		return func(c *Controller) { c.DeleteObject(o.Key()) }
	}

	return func(c *Controller) { c.SetObject(o) }
}

// describeServed returns the statuses, the warnings, and what becomes of requests.
func (b *testbed) describeServed() (lines []string) {
	for _, key := range slices.Sorted(maps.Keys(b.published)) {
		status, _ := b.Status(key)
		lines = append(lines, key+string(must(json.Marshal(status))))
	}

	for _, w := range b.Warnings() {
		lines = append(lines, w.Error())
	}

	stats := b.gateway.Stats()
	lines = append(lines, fmt.Sprint(stats.Listeners, stats.ConfiguredRoutes, stats.Backends,
		b.gateway.Routes().Warnings()))
	for _, host := range append([]string{"h.b.x", "h.x", "h", "www.b.x"}, editedHosts...) {
		for _, url := range []string{
			"http://%s/", "http://%s/p", "http://%s:81/p", "http://%s:8000/", "http://%s:8000/p", "https://%s:8001/p",
			"http://%s" + acmePath + "/token",
		} {
			e := b.gateway.Explain(httptest.NewRequest("GET", fmt.Sprintf(url, host), nil))
			lines = append(lines, fmt.Sprint(url, host, e.Listener, e.Route, e.Backends, e.Checks))
		}
	}

	return lines
}

// editWithin is edit for a Controller with a Boundary.
func (e editor) editWithin(boundary *Boundary) func(*Controller) {
	switch e.IntN(10) {
	case 0:
		host := strings.Trim(e.host(), `"`)
		boundary.Owners = maps.Clone(boundary.Owners)
		boundary.Owners[host] = []string{e.pick("default", "other", "away")}
		if e.IntN(3) == 0 {
			delete(boundary.Owners, host)
		}

		next := new(*boundary)
		return func(c *Controller) { c.SetBoundary(next) }
	case 1:
		o := decodeAll(annotated(e.route(), AnnotationShareHosts+"=*"))[0]
		return func(c *Controller) { c.SetObject(o) }
	}

	return e.edit()
}

func TestChangesAreServedAsByAWholeTranslation(t *testing.T) {
	scale.Gate(t)

	if share := compareWithWholeTranslations(t, "", nil); share < 0.5 {
		t.Errorf("only %.2f of the changes needed no whole translation", share)
	}
}

func TestChangesWithinABoundaryAreServedAsByAWholeTranslation(t *testing.T) {
	scale.Gate(t)

	more := gatewayDocument("gw", `listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}},
		{name: name, port: 80, protocol: HTTP, hostname: d.y, allowedRoutes: {namespaces: {from: All}}},
		{name: wild, port: 80, protocol: HTTP, hostname: "*.x", allowedRoutes: {namespaces: {from: All}}}]`) +
		secretDocument("other", "tls", "e.y", "*.z")

	share := compareWithWholeTranslations(t, more, func(e editor) *Boundary {
		return &Boundary{
			Hosts:             HostSharing(e.rarely(3, "exclusive", "exclusive", "open")),
			Owners:            map[string][]string{e.pick("*.x", "*.x", "a.x"): {"default"}},
			TrustedNamespaces: splitList(e.rarely(3, "default")),
		}
	})

	if share == 0 {
		t.Error("each change needed a whole translation")
	}
}

// compareWithWholeTranslations returns the share of the random changes that needed none. newBoundary may be nil.
func compareWithWholeTranslations(t *testing.T, more string, newBoundary func(editor) *Boundary) float64 {
	start := gatewayDocument("gw", `listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}},
		{name: wild, port: 81, protocol: HTTP, hostname: "*.x", allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {in: a}}}}}]`) +
		document("BackendTLSPolicy p",
			`targetRefs: [{group: "", kind: Service, name: secure}], validation: {hostname: s, wellKnownCACertificates: System}`) +
		keyDocuments() + more

	patched, all := 0, 0
	for seed := range scale.Seeds(t, 60) {
		synctest.Test(t, func(t *testing.T) {
			e, options := editor{rand.New(rand.NewPCG(seed, 0))}, Options{IngressListeners: ingressListeners}
			nextEdit := e.edit
			if newBoundary != nil {
				boundary := newBoundary(e)
				options.Boundary = new(*boundary)
				nextEdit = func() func(*Controller) { return e.editWithin(boundary) }
			}

			got, want := newTestbed(t, options), newTestbed(t, options)
			for _, b := range []*testbed{got, want} {
				b.apply(start)
				b.SetService(newService("default/a"))
				b.SetService(newService("default/secure"))
			}

			for step := range 30 {
				for range 1 + e.IntN(3) {
					edit := nextEdit()
					edit(got.Controller)
					edit(want.Controller)
				}

				kept := got.translator
				want.SetExtendSpec(nil)
				got.apply("")
				want.apply("")
				all++
				if kept != nil && got.translator == kept {
					patched++
				}

				if got, want := got.describeServed(), want.describeServed(); !slices.Equal(got, want) {
					without := func(a, b []string) string {
						return strings.Join(slices.DeleteFunc(slices.Clone(a), func(s string) bool {
							return slices.Contains(b, s)
						}), "\n")
					}
					t.Fatalf("seed %d, step %d: got\n%s\nwant\n%s", seed, step, without(got, want), without(want, got))
				}
			}
		})
	}

	t.Logf("%d of %d changes needed no whole translation", patched, all)
	return float64(patched) / float64(all)
}

func TestLaterIngressTakesItsHostFromAnAliasThatEndsInANoBreakSpace(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("open", "shop Prefix / a", "server-alias=admin\u00a0"))
	b.expectAnswers("http://admin/ => a")
	b.apply(ingressOf("private", "admin Prefix / b", loginURL))
	b.expectAnswers("http://admin/ => 401")
}

func TestOneChangeCostsTheSameAmongManyRoutes(t *testing.T) {
	for _, numbered := range []func(int) []byte{numberedRoute, numberedIngress} {
		b := newTestbed(t, Options{IngressListeners: []gateway.Listener{{Addr: ":8000"}}})
		b.apply(plainGateway)
		for i := range 2000 {
			b.SetObject(must(Decode(numbered(i))))
		}

		b.apply("")
		o, service := must(Decode(numbered(7))), newService("team8/web")
		if n := testing.AllocsPerRun(2, func() {
			b.DeleteObject(o.Key())
			b.SetService(service)
			b.Sync(0)
			b.SetObject(o)
			b.DeleteService(service.Key())
			b.Sync(0)
		}); n > 2000 {
			t.Errorf("two changes among 2,000 of %s allocate %v times", o.Kind(), n)
		}
	}
}

func TestOneChangeWithinABoundaryCostsTheSameAmongManyRoutes(t *testing.T) {
	for _, numbered := range []func(int) []byte{numberedRoute, numberedIngress} {
		free, held := &Boundary{}, &Boundary{Owners: map[string][]string{"team7.example.com": {"team7"}}}
		b := newTestbed(t, Options{IngressListeners: []gateway.Listener{{Addr: ":8000"}}, Boundary: free})
		b.apply(plainGateway + routeDocument("HTTPRoute platform/any", backendRules("page")))
		for i := range 1000 {
			b.SetObject(must(Decode(numbered(i))))
		}

		// A host's life in a cluster, which records its owners.
		b.apply("")
		o := must(Decode(numbered(7)))
		if n := testing.AllocsPerRun(2, func() {
			b.DeleteObject(o.Key())
			b.Sync(0)
			b.SetBoundary(free)
			b.Sync(0)
			b.SetObject(o)
			b.Sync(0)
			b.SetBoundary(held)
			b.Sync(0)
		}); n > 4000 {
			t.Errorf("four changes among 1,000 of %s allocate %v times", o.Kind(), n)
		}
	}
}
