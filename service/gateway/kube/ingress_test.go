package kube

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// The first five tests cover the cases of kubernetes-sigs/ingress-controller-conformance.

func newIngressTestbed(t *testing.T) *testbed {
	b := newTestbed(t, Options{
		IngressListeners: []gateway.Listener{{Addr: ":80"}, {Addr: ":443", Protocol: gateway.HTTPS}},
	})
	b.startServices("a", "b", "c")
	b.trustAuthority()
	return b
}

func serviceBackend(name string) string { return "{service: {name: " + name + ", port: {number: 80}}}" }

// hostRule takes paths as "Type /path service".
func hostRule(host string, paths ...string) string {
	for i, path := range paths {
		fields := strings.Fields(path)
		paths[i] = fmt.Sprintf("{pathType: %s, path: %s, backend: %s}", fields[0], fields[1], serviceBackend(fields[2]))
	}
	return fmt.Sprintf("{host: %q, http: {paths: [%s]}},", host, strings.Join(paths, ","))
}

func TestIngressDefaultBackend(t *testing.T) {
	b := newIngressTestbed(t)
	b.apply(document("Ingress i", "defaultBackend: "+serviceBackend("a")))
	for _, request := range []string{"GET one/", "GET one/below", "POST two/", "PUT 10.77.0.1/item", "DELETE two/item",
		"PATCH one/item"} {
		if answer, response := b.send(strings.Replace(request, " ", " http://", 1)); answer != "a" ||
			response.Header.Get("Request") != request {
			t.Errorf("%s: %s got %q", request, answer, response.Header.Get("Request"))
		}
	}

	status, _ := b.Status("Ingress/default/i")
	got := string(must(json.Marshal(status)))
	if got != `{"loadBalancer":{"ingress":[{"hostname":"gateway.example.com"}]}}` {
		t.Errorf("status %s", got)
	}
}

func TestIngressHosts(t *testing.T) {
	b := newIngressTestbed(t)
	b.apply(secretDocument("default", "first", "first.test") + secretDocument("default", "second", "shop.example.org") +
		document("Ingress i", "tls: [{secretName: first}, {hosts: [shop.example.org], secretName: second}], rules: ["+
			hostRule("*.example.com", "Prefix / a")+
			"{host: shop.example.org, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: b, port: {name: http}}}}]}}]"))
	b.expectAnswers("https://shop.example.org/ => b", "http://shop.example.org/ => b",
		"http://other.example.org/ => 404",
		"http://one.example.com/ => a", "http://two.one.example.com/ => 404", "http://example.com/ => 404",
		"https://shop.example.org/ Host:one.example.com => a")
	b.expectFacts("warning Ingress default/i spec.tls", "!warning Ingress default/i spec.tls[")
}

func TestIngressPaths(t *testing.T) {
	b := newIngressTestbed(t)
	b.apply(document("Ingress i",
		"rules: ["+hostRule("exact", "Exact /x a")+hostRule("prefix", "Prefix /x a", "Prefix /y c",
			"Prefix /y/z b")+
			hostRule("mixed", "Prefix /x a", "Exact /x b")+hostRule("slash", "Prefix /y/z/ a", "Exact /x/ b")+
			hostRule("both", "Prefix /x a", "Prefix /x/ b", "ImplementationSpecific /y c")+"]"))

	b.expectAnswers("http://exact/x => a", "http://exact/x/ => 404", "http://exact/X => 404", "http://exact/y => 404",
		"http://prefix/x => a", "http://prefix/x/ => a", "http://prefix/X => 404", "http://prefix/y/z => b",
		"http://prefix/y/z/w => b",
		"http://prefix/y/w => c", "http://prefix/yw => 404", "http://mixed/x => b", "http://mixed/x/ => a",
		"http://slash/y/z => a", "http://slash/y/z/ => a", "http://slash/x => 404", "http://both/x/1 => b",
		"http://both/y/1 => c")
}

func TestIngressSpreadsRequests(t *testing.T) {
	b := newIngressTestbed(t)
	b.startService("default/many", 10, nil)
	b.apply(document("Ingress i", "defaultBackend: "+serviceBackend("many")))

	endpoints := map[string]bool{}
	for i := 0; len(endpoints) < 10; i++ {
		answer, response := b.send("http://x/")
		endpoints[response.Header.Get("Endpoint")] = true
		if answer != "many" || i > 2000 {
			t.Fatalf("request %d got %s, and reached %v", i, answer, endpoints)
		}
	}
}

func TestIngressClasses(t *testing.T) {
	b := newIngressTestbed(t)
	ingress := func(name, class string) string {
		return document("Ingress "+name, class+"rules: ["+hostRule(name, "Prefix / a")+"]")
	}

	annotate := func(document, annotation string) string {
		return strings.Replace(document, "metadata: {", "metadata: {annotations: {"+annotation+"}, ", 1)
	}

	b.apply(document("IngressClass mine", "controller: "+DefaultControllerName) +
		ingress("mine", "ingressClassName: mine, ") +
		ingress("unknown", "ingressClassName: typo, ") + ingress("none", "") +
		annotate(ingress("annotated", ""), annotationClass+": mine") +
		annotate(ingress("foreign", ""), annotationClass+": theirs"))

	b.expectAnswers("http://mine/ => a", "http://unknown/ => 404", "http://none/ => a", "http://annotated/ => a",
		"http://foreign/ => 404")
	b.apply(annotate(document("IngressClass theirs", "controller: example.com/other"),
		annotationDefaultClass+": 'true'"))
	b.expectAnswers("http://none/ => 404")
	b.expectFacts("warning Ingress default/unknown spec.ingressClassName", "!warning Ingress default/annotated",
		"!warning Ingress default/foreign")

	for _, name := range []string{"unknown", "none", "foreign"} {
		if status, has := b.Status("Ingress/default/" + name); has {
			t.Errorf("%s has the status %v", name, status)
		}
	}
}

func TestIngressesMerge(t *testing.T) {
	b := newIngressTestbed(t)
	b.apply(document("Ingress a @2021", "rules: ["+hostRule("shop", "Prefix /x a", "Prefix /y a",
		"Prefix /gone gone")+hostRule("root", "Prefix / a")+"]") +
		document("Ingress b @2020",
			"defaultBackend: "+serviceBackend("c")+", rules: [{host: bare}, {host: root}, "+hostRule("shop",
				"Prefix /x b")+"]"))

	b.expectAnswers("http://shop/x => b", "http://shop/y => a", "http://shop/z => c", "http://shop/gone => 500",
		"http://root/ => a",
		"http://else/ => c")
	b.apply(document("Ingress c @2022", "defaultBackend: "+serviceBackend("a")) +
		document("Ingress d @2023", "defaultBackend: "+serviceBackend("b")))
	b.expectAnswers("http://bare/ => c", "http://else/ => a")
	b.expectFacts("warning Ingress default/a spec.rules[0].http.paths[2].backend",
		"warning Ingress default/d spec.defaultBackend")
}

func TestIngressThatAnotherControllerWouldGuardIsNotServed(t *testing.T) {
	b := newIngressTestbed(t)
	for host, annotation := range map[string]string{
		"open":   "proxy-body-size",
		"login":  "auth-url",
		"office": "whitelist-source-range",
	} {
		b.apply(fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s: x}}, spec: {rules: [%s]}}",
			host, "nginx.ingress.kubernetes.io/"+annotation, hostRule(host, "Prefix / a")))
	}

	b.expectAnswers("http://open/ => a", "http://login/ => 500", "http://office/ => 500")
}

func TestRuleThatADashHasCutInTwoIsNamed(t *testing.T) {
	b := newIngressTestbed(t)
	b.apply(document("Ingress i",
		"rules: [{host: one}, {http: {paths: [{pathType: Prefix, path: /, backend: "+serviceBackend("a")+"}]}}]"))
	if warnings := b.Warnings(); len(warnings) != 1 || warnings[0].Path != "spec.rules[0]" {
		t.Errorf("warnings: %v", warnings)
	}
}

func TestPathThatLooksLikeAPatternIsNamed(t *testing.T) {
	b := newIngressTestbed(t)
	b.apply(document("Ingress i", "rules: ["+hostRule("shop", "ImplementationSpecific /api/* a")+"]"))
	b.expectFacts("warning Ingress default/i spec.rules[0].http.paths[0].path")
}
