package kube

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"
)

func TestPrecedenceOfRoutes(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a", "b", "c")
	rule := func(match, service string) string {
		return "{matches: [{" + match + "}], backendRefs: [{name: " + service + ", port: 80}]}"
	}

	b.apply(plainGateway +
		routeDocument("HTTPRoute age-1 @2021", "hostnames: [age], "+backendRules("a")) +
		routeDocument("HTTPRoute age-2 @2020", "hostnames: [age], "+backendRules("b")) +
		routeDocument("HTTPRoute age-0", "hostnames: [age], "+backendRules("c")) +
		routeDocument("HTTPRoute name-2 @2020", "hostnames: [name], "+backendRules("a")) +
		routeDocument("HTTPRoute name-1 @2020", "hostnames: [name], "+backendRules("b")) +
		routeDocument("HTTPRoute wild @2000", "hostnames: ['*.com'], "+backendRules("a")) +
		routeDocument("HTTPRoute wilder", "hostnames: ['*.example.com'], "+backendRules("b")) +
		routeDocument("HTTPRoute rules", "hostnames: [rules], rules: ["+strings.Join([]string{
			rule("", "a"), rule("", "b"), rule("path: {value: /v2}", "b"),
			rule("headers: [{name: v, value: one}, {name: V, value: two}]", "b"),
			rule("headers: [{name: v, value: one}, {name: w, value: one}]", "c"),
			"{matches: [{path: {value: /none}}], backendRefs: [{name: a, port: 80, weight: 0}]}",
			"{matches: [{path: {value: /private}}], backendRefs: [{name: a, port: 80}], " +
				"filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: a, port: 80}}}]}",
		}, ",")+"]") +
		routeDocument("GRPCRoute rpc", "hostnames: [rpc], rules: ["+strings.Join([]string{
			rule("method: {method: Get}", "a"), rule("method: {service: .shop.Cart}", "b"),
			rule("method: {service: shop.Cart, method: Get}", "c"),
			rule("method: {type: RegularExpression, service: '^x|y$', method: '^Put.*'}", "c"),
		}, ",")+"]"))

	b.expectAnswers("http://age/ => b", "http://name/ => b", "http://x.y.example.com/ => b", "http://example.com/ => a",
		"http://com/ => 404",
		"http://rules/ => a", "http://rules/v2/x => b", "http://rules/v2x => a", "http://rules/ V:one => b",
		"http://rules/ V:one W:one => c",
		"http://rules/none => 500", "http://rules/private => 500",
		"http://rpc/other.Service/Get => a", "http://rpc/shop.Cart/Add => b", "http://rpc/shop.Cart/Get => c",
		"http://rpc/shop.Carts/Add => 404",
		"http://rpc/y/PutAll => c", "http://rpc/xy/Put => 404")
}

func TestOldestTCPRouteTakesAll(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a", "b")
	b.apply(gatewayDocument("gw", "listeners: [{name: tcp, port: 80, protocol: TCP}]") +
		routeDocument("TCPRoute a @2021", backendRules("a")) + routeDocument("TCPRoute b @2020", backendRules("b")))
	b.expectAnswers("http://x/ => b", "http://x/ => b", "http://x/ => b")
	b.expectFacts("gw.tcp routes=2", "a>gw Accepted=True Accepted")
}

func TestMisdirectedRequests(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a")
	b.trustAuthority()

	listener := func(name string) string {
		return "{name: " + name + ", hostname: " + name +
			".example.com, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}"
	}

	b.apply(keyDocuments() + gatewayDocument("gw", "listeners: ["+listener("www")+","+listener("secure")+"]") +
		routeDocument("HTTPRoute r", backendRules("a")))
	b.expectAnswers("https://www.example.com/ => a", "https://www.example.com/ Host:secure.example.com => 421",
		"https://www.example.com/ Host:unknown.example.com => 404")
}

func TestRedirectsUseThePortOfTheManifest(t *testing.T) {
	b := newTestbed(t, Options{ListenPort: func(port uint16) uint16 { return port + 8000 }})
	b.apply(plainGateway + routeDocument("HTTPRoute r", `rules: [{matches: [{path: {value: /foo}}],
		filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplacePrefixMatch, replacePrefixMatch: ""}}}]}]`))
	answer, response := b.send("http://x:8080/foo/")
	if answer != "302" || response.Header.Get("Location") != "http://x/" {
		t.Errorf("got %s to %q", answer, response.Header.Get("Location"))
	}
}

func TestSessionsStayWithTheirEndpoint(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startService("default/a", 5, nil)
	b.apply(plainGateway + routeDocument("HTTPRoute r",
		"rules: [{sessionPersistence: {}, backendRefs: [{name: a, port: 80}]}]"))
	_, first := b.send("http://x/")
	cookie, _, _ := strings.Cut(first.Header.Get("Set-Cookie"), ";")
	b.apply(routeDocument("HTTPRoute unrelated", "hostnames: [z]"))

	for range 10 {
		if answer, next := b.send("http://x/ Cookie:" + cookie); answer != "a" ||
			next.Header.Get("Endpoint") != first.Header.Get("Endpoint") {
			t.Fatalf("the session %q moved: %s %v", cookie, answer, next.Header)
		}
	}
}

func issueKeyPair(hosts ...string) tls.Certificate {
	certificate, key, err := authority().Issue("peer", time.Hour, hosts...)
	return must(tls.X509KeyPair(must(certificate, err), key))
}

func TestMutualTLSOnBothSides(t *testing.T) {
	b := newTestbed(t, Options{})
	b.trustAuthority()
	b.startService("default/secure", 1, &tls.Config{
		Certificates: []tls.Certificate{issueKeyPair("secure.example.com")}, ClientCAs: authority().Pool(),
		ClientAuth: tls.RequireAndVerifyClientCert,
	})
	b.apply(keyDocuments() + routeDocument("HTTPRoute r", backendRules("secure")) +
		policyDocument("p", "", "hostname: secure.example.com, "+caRefs) +
		gatewayDocument("gw", "tls: {backend: {clientCertificateRef: {name: tls}}, frontend: {default: {validation: {"+
			caRefs+"}}}}, listeners: ["+httpsListener+"]"))
	b.expectAnswers("https://www.example.com/ => error")
	b.client.TLSClientConfig.Certificates = []tls.Certificate{issueKeyPair()}
	b.expectAnswers("https://www.example.com/ => secure")
	b.apply(policyDocument("p", "", "hostname: wrong.example.com, "+caRefs))
	if answer, _ := b.send("https://www.example.com/"); answer[0] != '5' {
		t.Errorf("a backend with another name answered: %s", answer)
	}
}
