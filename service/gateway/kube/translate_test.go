package kube

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

type translationCase struct {
	name, manifests string
	options         Options
	listenErrors    map[string]error
	facts           []string
}

func runCases(t *testing.T, cases []translationCase) {
	keys := decodeAll(keyDocuments())
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.options.ClassName = "ours"
			snapshot := Snapshot{
				Objects:      append(decodeAll(c.manifests), keys...),
				Services:     testServices,
				ListenErrors: c.listenErrors,
			}
			expectFacts(t, translateChecked(t, snapshot, c.options), c.facts...)
		})
	}
}

const (
	httpListener  = "{name: http, port: 80, protocol: HTTP}"
	httpsListener = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls, namespace: default}]}}"
	caRefs        = `caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]`
)

func grantDocument(namespace, fromKind, fromNamespace, to string) string {
	return document("ReferenceGrant "+namespace+"/grant",
		fmt.Sprintf(`from: [{group: %s, kind: %s, namespace: %s}], to: [{group: "", %s}]`,
			gatewayGroup, fromKind, fromNamespace, to))
}

func TestGatewayStatus(t *testing.T) {
	listeners := func(id string, list ...string) string {
		return gatewayDocument(id, "listeners: ["+strings.Join(list, ",")+"]")
	}

	twoAddresses := gatewayDocument("gw",
		"addresses: [{value: 127.0.0.1}, {value: 127.0.0.2}], listeners: ["+httpListener+"]")
	runCases(t, []translationCase{
		{
			name: "other controller",
			manifests: document("GatewayClass ours", "controllerName: example.com/other") + plainGateway +
				routeDocument("HTTPRoute r", ""),
			facts: []string{"!gw", "!ours", "!r>", "!listener", "!warning"},
		},
		{name: "unknown class", manifests: strings.Replace(plainGateway, "ours", "typo", 1),
			facts: []string{"!gw", "warning Gateway default/gw spec.gatewayClassName"}},
		{name: "class with parameters", manifests: plainGateway +
			document("GatewayClass ours",
				"controllerName: "+DefaultControllerName+", parametersRef: {group: a, kind: B, name: c}"),
			facts: []string{
				"ours Accepted=False InvalidParameters", "gw Accepted=False InvalidParameters", "!listener",
			}},
		{name: "invalid", manifests: listeners("gw", "{name: a}") + routeDocument("HTTPRoute r", ""),
			facts: []string{"gw Accepted=False Invalid", "r>gw Accepted=False NoMatchingParent",
				"warning Gateway default/gw spec.listeners[0].port"}},
		{
			name:      "one listener is enough",
			manifests: listeners("gw", httpListener, "{name: x, port: 80, protocol: example.com/x}"),
			facts: []string{"gw Accepted=True ListenersNotValid", "gw Programmed=True Programmed",
				"gw.x Accepted=False UnsupportedProtocol", "gw.x kinds=0"},
		},
		{
			name: "no winner within a Gateway",
			manifests: listeners("gw", httpListener, "{name: tcp, port: 80, protocol: TCP}",
				"{name: udp, port: 80, protocol: UDP}"),
			facts: []string{"gw.http Conflicted=True ProtocolConflict", "gw.tcp Programmed=False ProtocolConflict",
				"gw.udp Programmed=True Programmed"},
		},
		{name: "HTTPS and TLS for one host", manifests: listeners("gw", httpsListener,
			"{name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}}"),
			facts: []string{
				"gw.https Accepted=False HostnameConflict", "gw Accepted=False ListenersNotValid", "!listener",
			}},
		{name: "the older Gateway keeps a shared port",
			manifests: listeners("b @2020", httpListener) + listeners("a @2021", httpListener,
				"{name: own, port: 80, protocol: HTTP, hostname: a}"),
			facts: []string{"b.http Accepted=True Accepted", "a.http Accepted=False HostnameConflict",
				"listener Gateway/default/a/own :80"}},
		{name: "all addresses against one", manifests: listeners("old @2020", httpListener) + twoAddresses,
			facts: []string{"gw.http Accepted=False PortUnavailable", "old.http Programmed=True Programmed"}},
		{name: "listeners for Ingresses win", manifests: plainGateway,
			options: Options{IngressListeners: []gateway.Listener{{Addr: "0.0.0.0:80"}}},
			facts:   []string{"gw.http Accepted=False HostnameConflict"}},
		{name: "ports mapped onto each other", manifests: listeners("gw", httpListener, httpsListener),
			options: Options{ListenPort: func(uint16) uint16 { return 1 }},
			facts:   []string{"listener Gateway/default/gw/http :1", "gw.https Accepted=False ProtocolConflict"}},
		{name: "addresses by function", manifests: listeners("a", httpListener) + listeners("b", httpListener) +
			listeners("c", httpListener),
			options: Options{Addresses: func(_, name string) ([]netip.Addr, error) {
				address, err := netip.ParseAddr(map[string]string{"a": "127.0.0.1", "b": "::1"}[name])
				return []netip.Addr{address}, err
			}},
			facts: []string{"listener Gateway/default/a/http 127.0.0.1:80", "b addresses=[{IPAddress ::1}]",
				"c Programmed=False AddressNotAssigned"}},
		{name: "address of another type", manifests: gatewayDocument("gw",
			"addresses: [{type: Hostname, value: a}], listeners: ["+httpListener+"]"),
			facts: []string{"gw Accepted=False UnsupportedAddress", "gw.http Programmed=False Pending", "!listener"}},
		{name: "address not usable", manifests: twoAddresses,
			listenErrors: map[string]error{"Gateway/default/gw/http@127.0.0.1": syscall.EADDRNOTAVAIL},
			facts: []string{
				"gw Accepted=True Accepted", "gw Programmed=False AddressNotUsable",
				"gw addresses=[{IPAddress 127.0.0.2}]",
			}},
		{name: "routes attach without a certificate",
			manifests: listeners("gw", strings.Replace(httpsListener, "name: tls", "name: gone", 1)) +
				routeDocument("HTTPRoute r", ""),
			facts: []string{"gw.https ResolvedRefs=False InvalidCertificateRef", "gw.https Programmed=False Invalid",
				"gw.https routes=1", "!route", "!listener"}},
		{name: "certificates on demand", manifests: listeners("gw", "{name: https, port: 443, protocol: HTTPS}"),
			options: Options{CertificatesOnDemand: true},
			facts:   []string{"gw.https Programmed=True Programmed"}},
		{name: "valid kinds stay", manifests: listeners("gw",
			"{name: http, port: 80, protocol: HTTP, allowedRoutes: {kinds: [{kind: TCPRoute}, {kind: HTTPRoute}]}}"),
			facts: []string{
				"gw.http ResolvedRefs=False InvalidRouteKinds", "gw.http kinds=1", "gw.http Programmed=True Programmed",
			}},
		{name: "a bad authority breaks its port alone", manifests: gatewayDocument("gw",
			`tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: gone}]}},
			 perPort: [{port: 8443, tls: {validation: {mode: AllowInsecureFallback, `+caRefs+`}}}]}},
			 listeners: [`+httpListener+","+httpsListener+", {name: lax, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}]"),
			facts: []string{
				"gw.https Accepted=False NoValidCACertificate", "gw.https ResolvedRefs=False InvalidCACertificateRef",
				"!listener Gateway/default/gw/https",
				"gw.lax Programmed=True Programmed", "gw.http Programmed=True Programmed",
				"gw InsecureFrontendValidationMode=True ConfigurationChanged",
			}},
	})
}

func TestListenerSets(t *testing.T) {
	open := gatewayDocument("gw @2030", "allowedListeners: {namespaces: {from: All}}, listeners: ["+httpListener+"]")
	set := func(id, listener string) string {
		return document("ListenerSet "+id, "parentRef: {name: gw, namespace: default}, listeners: ["+listener+"]")
	}

	const hostListener = "{name: http, port: 80, protocol: HTTP, hostname: a}"
	runCases(t, []translationCase{
		{name: "not allowed by default", manifests: plainGateway + set("set", hostListener),
			facts: []string{
				"set Accepted=False NotAllowed", "set Programmed=False NotAllowed", "gw sets=0",
				"!listener ListenerSet",
			}},
		{
			name: "the Gateway, then age, then name",
			manifests: open + set("ancient @2000", httpListener) + set("a", hostListener) +
				set("b @2021", hostListener) + set("c @2020", hostListener) + set("d @2020", hostListener),
			facts: []string{"ancient.http Conflicted=True HostnameConflict", "a Accepted=False ListenersNotValid",
				"b Accepted=False ListenersNotValid",
				"c Accepted=True Accepted", "d Programmed=False ListenersNotValid", "gw sets=1",
				"gw Accepted=True Accepted"},
		},
		{name: "a listener that loses its port spoils no other of its set",
			manifests: open + set("set", "{name: tcp, port: 80, protocol: TCP}, "+hostListener),
			facts: []string{
				"set.tcp Conflicted=True ProtocolConflict", "set.http Programmed=True Programmed", "gw sets=1",
			}},
		{name: "a Gateway's grant is not the set's",
			manifests: open + set("other/set", httpsListener) +
				grantDocument("default", "Gateway", "other", "kind: Secret"),
			facts: []string{"set.https ResolvedRefs=False RefNotPermitted", "!listener ListenerSet"}},
		{name: "the set's own grant", manifests: open + set("other/set", httpsListener) +
			grantDocument("default", "ListenerSet", "other", "kind: Secret"),
			facts: []string{"set.https ResolvedRefs=True ResolvedRefs", "listener ListenerSet/other/set/https :443"}},
		{name: "a missing certificate does not free the host",
			manifests: open + set("other/old @2020", httpsListener) + set("young @2021", httpsListener),
			facts:     []string{"young.https Accepted=False HostnameConflict", "!listener ListenerSet"}},
		{name: "Same is the set's namespace, and the Gateway's routes stay out",
			manifests: open + set("other/set", hostListener) + routeDocument("HTTPRoute r", "") +
				document("HTTPRoute other/in", "parentRefs: [{kind: ListenerSet, name: set}]") +
				document("HTTPRoute out", "parentRefs: [{kind: ListenerSet, name: set, namespace: other}]"),
			facts: []string{
				"in>set Accepted=True Accepted", "out>set Accepted=False NotAllowedByListeners", "set.http routes=1",
				"gw.http routes=1",
			}},
	})
}

func TestRouteStatus(t *testing.T) {
	backend := func(ref string) string {
		return plainGateway + routeDocument("HTTPRoute r", "rules: [{backendRefs: [{"+ref+"}]}]")
	}

	const foreign, extension = "name: a, namespace: other, port: 80",
		"filters: [{type: ExtensionRef, extensionRef: {group: a, kind: B, name: c}}]"
	const invalid = "route HTTPRoute/default/r/[0] invalid"
	narrow := gatewayDocument("gw", `listeners: [{name: http, port: 80, protocol: HTTP, hostname: "*.example.com",
		allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: default}}}}}]`)
	runCases(t, []translationCase{
		{name: "attachment", manifests: narrow + routeDocument("HTTPRoute deep", "hostnames: [a.b.example.com]") +
			routeDocument("HTTPRoute wide", "hostnames: ['*.com']") + routeDocument("HTTPRoute apex",
			"hostnames: [example.com], "+backendRules("gone")) +
			routeDocument("HTTPRoute other/foreign", "") + routeDocument("TCPRoute tcp", backendRules("a")) +
			document("HTTPRoute port", "parentRefs: [{name: gw, sectionName: http, port: 81}]") +
			document("HTTPRoute lost", "parentRefs: [{name: typo}]"),
			facts: []string{"gw.http routes=2", "deep>gw Accepted=True Accepted", "wide>gw Accepted=True Accepted",
				"apex>gw Accepted=False NoMatchingListenerHostname",
				"apex>gw ResolvedRefs=False BackendNotFound", "foreign>gw Accepted=False NotAllowedByListeners",
				"tcp>gw Accepted=False NotAllowedByListeners",
				"port>gw Accepted=False NoMatchingParent", "warning HTTPRoute default/lost spec.parentRefs[0]",
				"!lost>",
				"!route HTTPRoute/default/apex"}},
		{
			name:      "rule without an answer",
			manifests: plainGateway + routeDocument("HTTPRoute r", "rules: [{matches: [{path: {value: /a}}]}]"),
			facts:     []string{"r>gw Accepted=True Accepted", "warning HTTPRoute default/r spec.rules[0]"},
		},
		{name: "counted once", manifests: plainGateway + document("HTTPRoute r",
			"parentRefs: [{name: gw}, {name: gw, namespace: default}]"),
			facts: []string{"gw.http routes=1"}},
		{name: "no grant", manifests: backend(foreign),
			facts: []string{"r>gw ResolvedRefs=False RefNotPermitted", "r>gw Accepted=True Accepted", invalid}},
		{name: "no grant hides what exists", manifests: backend("name: gone, namespace: other, port: 80"),
			facts: []string{"r>gw ResolvedRefs=False RefNotPermitted"}},
		{
			name:      "grant",
			manifests: backend(foreign) + grantDocument("other", "HTTPRoute", "default", "kind: Service, name: a"),
			facts:     []string{"route HTTPRoute/default/r/[0] plain other/a"},
		},
		{name: "grant for another name", manifests: backend(foreign) + grantDocument("other", "HTTPRoute", "default",
			"kind: Service, name: b"), facts: []string{invalid}},
		{name: "grant for another kind", manifests: backend(foreign) + grantDocument("other", "GRPCRoute", "default",
			"kind: Service"), facts: []string{invalid}},
		{name: "grant in the wrong namespace", manifests: backend(foreign) +
			grantDocument("default", "HTTPRoute", "default", "kind: Service"), facts: []string{invalid}},
		{name: "invalid grant", manifests: backend(foreign) + grantDocument("other", "HTTPRoute", "default",
			"kind: Service, Name: b"), facts: []string{invalid}},
		{name: "other kind", manifests: backend("kind: Bucket, name: a"),
			facts: []string{"r>gw ResolvedRefs=False InvalidKind", invalid}},
		{name: "no such port", manifests: backend("name: a, port: 81"),
			facts: []string{"r>gw ResolvedRefs=False BackendNotFound", invalid}},
		{name: "UDP port", manifests: backend("name: a, port: 53"),
			facts: []string{"r>gw ResolvedRefs=False UnsupportedProtocol", invalid}},
		{name: "TLS port without a policy", manifests: backend("name: a, port: 443"),
			facts: []string{"r>gw ResolvedRefs=False UnsupportedProtocol", invalid}},
		{name: "external name", manifests: backend("name: alias, port: 80"),
			facts: []string{"r>gw ResolvedRefs=False BackendNotFound", invalid}},
		{name: "filter of a backend", manifests: backend("name: a, port: 80, filters: [{type: CORS, cors: {}}]"),
			facts: []string{"r>gw PartiallyInvalid=True UnsupportedValue", invalid}},
		{
			name:      "all rules unsupported",
			manifests: plainGateway + routeDocument("HTTPRoute r", "rules: [{"+extension+"}]"),
			facts: []string{
				"r>gw Accepted=False UnsupportedValue", "r>gw ResolvedRefs=False InvalidKind", "gw.http routes=0",
				invalid,
			},
		},
		{
			name:      "invalid from the start",
			manifests: backend("name: a") + routeDocument("HTTPRoute good", backendRules("a")),
			facts: []string{
				"r>gw Accepted=False UnsupportedValue", "!route HTTPRoute/default/r", "gw.http routes=1",
			},
		},
		{
			name: "HTTP and gRPC on one host",
			manifests: plainGateway + routeDocument("GRPCRoute old @2020", "hostnames: ['*.a.com']") +
				routeDocument("HTTPRoute clash @2021", "hostnames: [x.a.com]") +
				routeDocument("HTTPRoute any @2021", "") +
				routeDocument("HTTPRoute apart @2021", "hostnames: [a.com]"),
			facts: []string{"old>gw Accepted=True Accepted", "clash>gw Accepted=False HostnameConflict",
				"any>gw Accepted=False HostnameConflict", "apart>gw Accepted=True Accepted"},
		},
	})
}

func policyDocument(id, target, validation string) string {
	return document("BackendTLSPolicy "+id,
		`targetRefs: [{group: "", kind: Service, name: secure, `+target+`}], validation: {`+validation+"}")
}

func TestBackendTLSPolicies(t *testing.T) {
	route := routeDocument("HTTPRoute r", backendRules("secure"))
	const name = "route HTTPRoute/default/r/[0]"
	runCases(t, []translationCase{
		{name: "the oldest", manifests: plainGateway + route + policyDocument("a @2021", "", "hostname: a, "+caRefs) +
			policyDocument("b @2020", "", "hostname: b, "+caRefs),
			facts: []string{
				name + " tls b client=false", "a>gw Accepted=False Conflicted", "b>gw Accepted=True Accepted",
			}},
		{
			name: "a port beats the service",
			manifests: plainGateway + route + policyDocument("a @2020", "", "hostname: a, "+caRefs) +
				policyDocument("b @2021", "sectionName: http", "hostname: b, wellKnownCACertificates: System") +
				policyDocument("c", "sectionName: typo", "hostname: c, "+caRefs),
			facts: []string{
				name + " tls b client=false", "a>gw Accepted=True Accepted", "c>gw Accepted=False TargetNotFound",
			},
		},
		{name: "no authority", manifests: plainGateway + route + policyDocument("p", "",
			`hostname: a, caCertificateRefs: [{group: "", kind: Secret, name: tls}]`),
			facts: []string{name + " invalid", "p>gw Accepted=False NoValidCACertificate",
				"p>gw ResolvedRefs=False InvalidCACertificateRef"}},
		{name: "an invalid manifest does not mean plain text",
			manifests: plainGateway + route + policyDocument("p", "", "hostName: a, "+caRefs),
			facts:     []string{name + " invalid", "p>gw Accepted=False Invalid"}},
		{name: "no client certificate", manifests: route + policyDocument("p", "", "hostname: a, "+caRefs) +
			gatewayDocument("gw", "tls: {backend: {clientCertificateRef: {name: gone}}}, listeners: ["+
				httpListener+"]"),
			facts: []string{
				name + " invalid", "gw ResolvedRefs=False InvalidClientCertificateRef", "gw Accepted=True Accepted",
			}},
	})
}

func translateEverything(t testing.TB, objects []Object) *Translation {
	return translateChecked(t, Snapshot{Objects: objects, Services: testServices, Time: time.Unix(1e9, 5)},
		Options{IngressListeners: ingressListeners})
}

func TestEveryFieldIsHonouredOrNamed(t *testing.T) {
	translation := translateEverything(t, decodeAll(everything()))
	expectFacts(t, translation, "gw Accepted=True Accepted", "gw sets=1", "rpc>gw Accepted=True Accepted",
		"!rpc>second",
		"web>gw PartiallyInvalid=True UnsupportedValue", "policy>gw Accepted=True Accepted",
		"policy>second Accepted=True Accepted",
		"gw.https OverlappingTLSConfig=True OverlappingHostnames",
		"set.https OverlappingTLSConfig=True OverlappingHostnames",
		"!gw.lax Overlapping",
		"route HTTPRoute/default/web/[2] tls secure.example.com client=true",
		"route HTTPRoute/default/web/[2]@Gateway/default/second/http tls secure.example.com client=false",
		"route TLSRoute/default/db/only plain default/secure",
		"route TLSRoute/default/db/only@Gateway/default/gw/terminate@127.0.0.1 tls secure.example.com client=true",
		"route UDPRoute/default/dns/[0] plain default/a", "route HTTPRoute/default/web/[3] invalid")

	var warned []string
	for _, w := range translation.Warnings {
		warned = append(warned, w.Path)
	}

	slices.Sort(warned)
	if want := strings.Fields(`metadata.annotations.nginx.ingress.kubernetes.io/auth-type spec.defaultBackend
		spec.infrastructure.annotations.example.com/a spec.infrastructure.labels.a spec.listeners[1].tls.options.a spec.listeners[4] spec.options.a
		spec.parameters spec.rules[0].http.paths[1].path spec.rules[0].sessionPersistence spec.rules[1]`); !slices.Equal(warned, want) {
		t.Errorf("warnings at\n%v, want\n%v", warned, want)
	}

	listeners, hosts := []string{"Gateway/default/gw/http@127.0.0.1", "Gateway/default/gw/http@::1"},
		[]string{"www.example.com", "*.shop.example.com"}
	mirror := gateway.Backend{Service: "default/b", Port: 80}
	for _, want := range []gateway.Route{{
		Name: "HTTPRoute/default/web/all", Listeners: listeners, Hosts: hosts,
		Matches: []gateway.Match{{
			Prefix:  "/a",
			Method:  "GET",
			Headers: []gateway.ValueMatch{{Name: "version", Value: "2"}, {Name: "agent", Regexp: "a.*"}},
			Query:   []gateway.ValueMatch{{Name: "q", Value: "x"}, {Name: "r", Regexp: "y+"}},
		}},
		RequestHeaders: &gateway.HeaderChanges{Set: map[string]string{"A": "b"}, Add: map[string]string{"C": "d"},
			Remove: []string{"e"}},
		ResponseHeaders: &gateway.HeaderChanges{Set: map[string]string{"F": "g"}},
		Rewrite:         &gateway.Rewrite{Host: "inner.example.com", Prefix: "/"},
		Mirrors:         []gateway.Mirror{{Backend: mirror, Share: 0.25}, {Backend: mirror, Share: 0.125}},
		CORS: &gateway.CORS{
			Origins:       []string{"https://*.example.com"},
			Methods:       []string{"PUT"},
			Headers:       []string{"h"},
			ExposeHeaders: []string{"i"},
			Credentials:   true,
			MaxAge:        time.Minute,
		},
		Timeouts: gateway.Timeouts{Request: 5 * time.Minute, Backend: 90 * time.Second, Idle: 90 * time.Second},
		Retry:    &gateway.Retry{Attempts: 3, Statuses: []int{503}, Backoff: 100 * time.Millisecond},
		Sticky:   &gateway.StickyCookie{Name: "cart", Lifetime: time.Hour, Persistent: true},
		Backends: []gateway.Backend{{
			Service:         "default/a",
			Port:            80,
			Weight:          3,
			Rewrite:         &gateway.Rewrite{Path: "/full"},
			RequestHeaders:  &gateway.HeaderChanges{Remove: []string{"j"}},
			ResponseHeaders: &gateway.HeaderChanges{Remove: []string{"k"}},
		}},
	}, {
		Name: "HTTPRoute/default/web/[1]", Listeners: listeners, Hosts: hosts,
		Matches:  []gateway.Match{{Path: "/old"}, {Regexp: "/older/.*"}},
		Redirect: &gateway.Redirect{Status: 308, Scheme: "https", Host: "new.example.com", Port: 8443, Path: "/new"},
	}} {
		routes := translation.Spec.Routes
		got := routes[slices.IndexFunc(routes, func(r gateway.Route) bool { return r.Name == want.Name })]
		if !reflect.DeepEqual(got,
			want) {
			t.Errorf("got  %+v\nwant %+v", got, want)
		}
	}
}

func TestSessionCookieAndRetryWithoutAttempts(t *testing.T) {
	rules := "rules: [{backendRefs: [{name: a, port: 80}], retry: {attempts: 0}, " +
		"sessionPersistence: {absoluteTimeout: 1h, cookie: {name: cart, path: /shop, lifetimeType: Permanent}}}]"
	snapshot := Snapshot{Objects: decodeAll(plainGateway + routeDocument("HTTPRoute r", rules)), Services: testServices}
	route := translateChecked(t, snapshot, Options{ClassName: "ours"}).Spec.Routes[0]

	want := gateway.StickyCookie{Name: "cart", Path: "/shop", Lifetime: time.Hour, Persistent: true}
	if *route.Sticky != want || route.Retry.Attempts != -1 {
		t.Errorf("got %+v and %+v", route.Sticky, route.Retry)
	}
}

func TestStatusHasTheJSONOfKubernetes(t *testing.T) {
	statuses := translateEverything(t, decodeAll(everything()+document("HTTPRoute lost", ""))).Statuses
	const tail = `"message":"","lastTransitionTime":"2001-09-09T01:46:40Z"}`
	for key, want := range map[string]string{
		"GatewayClass/ours": `{"conditions":[{"type":"Accepted","status":"True","reason":"Accepted","message":"","observedGeneration":2,` +
			`"lastTransitionTime":"2001-09-09T01:46:40Z"}],"supportedFeatures":[{"name":"BackendTLSPolicy"},`,
		"UDPRoute/default/dns": `{"parents":[{"parentRef":{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"gw"},` +
			`"controllerName":"clusterparts.github.io/gateway","conditions":[{"type":"Accepted","status":"True","reason":"Accepted",` + tail,
		"HTTPRoute/default/lost": `{"parents":[]}`,
		"Ingress/default/legacy": `{"loadBalancer":{}}`,
	} {
		got := string(must(json.Marshal(statuses[key])))
		if !strings.HasPrefix(got, want) || statuses[key].Key() != key {
			t.Errorf("%s:\ngot  %s\nwant %s", key, got, want)
		}
	}

	if !slices.IsSorted(strings.Fields(supportedFeatures)) {
		t.Error("the features are not in order")
	}
}

func TestOrderOfObjectsDoesNotMatter(t *testing.T) {
	objects := decodeAll(everything())
	want := translateEverything(t, objects)
	for seed := range scale.Seeds(t, 100) {
		rand.New(rand.NewPCG(seed, 0)).Shuffle(len(objects), func(i, j int) {
			objects[i], objects[j] = objects[j], objects[i]
		})
		if got := translateEverything(t, objects); !reflect.DeepEqual(got, want) {
			t.Fatalf("got\n%v\nwant\n%v", describe(got), describe(want))
		}
	}
}

func TestInvalidOptions(t *testing.T) {
	_, err := NewController(Config{Options: Options{
		ControllerName: "x",
		ClassName:      "X",
		Advertise:      []string{"a b"},
		IngressListeners: []gateway.Listener{{Addr: ":1",
			Protocol: gateway.TCP}, {Addr: "x"}},
	}})

	want := strings.Fields(
		"ControllerName ClassName Advertise[0] IngressListeners[0].Protocol IngressListeners[1].Addr Gateway",
	)
	if _, ok := errors.AsType[*clusterparts.FieldError](err); !ok || !slices.Equal(faultPaths(err), want) {
		t.Errorf("got %v, want faults at %v", err, want)
	}
}

func manyRoutes(count int) Snapshot {
	snapshot := Snapshot{Objects: decodeAll(plainGateway + routeDocument("GRPCRoute rpc", "hostnames: [rpc]"))}
	for i := range count {
		snapshot.Objects = append(snapshot.Objects, must(Decode(numberedRoute(i))))
		snapshot.Services = append(snapshot.Services, newService(fmt.Sprintf("team%d/web", i)))
	}
	return snapshot
}

func numberedRoute(i int) []byte {
	return fmt.Appendf(nil, `{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "web", "namespace": "team%d"},
		"spec": {"parentRefs": [{"name": "gw", "namespace": "default"}], "hostnames": ["team%[1]d.example.com"],
		"rules": [{"matches": [{"path": {"value": "/api"}}], "backendRefs": [{"name": "web", "port": 80}]}]}}`, i)
}

func BenchmarkTranslate(b *testing.B) {
	for _, count := range []int{1_000, 10_000, 100_000} {
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			snapshot := manyRoutes(count)
			b.ReportAllocs()
			for b.Loop() {
				if got := len(must(Translate(snapshot, Options{ClassName: "ours"})).Spec.Routes); got != count {
					b.Fatalf("%d routes", got)
				}
			}
		})
	}
}

func BenchmarkDecode(b *testing.B) {
	data := numberedRoute(1)
	b.ReportAllocs()
	for b.Loop() {
		must(Decode(data))
	}
}

// BenchmarkSync changes one of 100,000 routes, each with its own object and service: translation, compilation, the
// switch and the statuses.
func BenchmarkSync(b *testing.B) {
	for _, name := range []string{kindHTTPRoute, kindIngress, kindHTTPRoute + "/Boundary", kindIngress + "/Boundary"} {
		b.Run(name, func(b *testing.B) {
			var boundary *Boundary
			kind, hasBoundary := strings.CutSuffix(name, "/Boundary")
			if hasBoundary {
				boundary = &Boundary{}
			}

			gw := must(gateway.Open(gateway.Config{}))
			defer gw.Close()

			c := must(NewController(Config{Gateway: gw, Options: Options{
				ClassName:        "ours",
				ListenPort:       func(uint16) uint16 { return 0 },
				IngressListeners: []gateway.Listener{{Name: "ingress"}},
				Boundary:         boundary,
				Addresses: func(_, _ string) ([]netip.Addr, error) {
					return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
				},
			}}))

			numbered := map[string]func(int) []byte{kindHTTPRoute: numberedRoute, kindIngress: numberedIngress}[kind]
			for _, o := range manyRoutes(0).Objects {
				c.SetObject(o)
			}

			for i := range 100_000 {
				c.SetObject(must(Decode(numbered(i))))
				c.SetService(newService(fmt.Sprintf("team%d/web", i)))
			}

			c.Sync(0)
			runtime.GC()
			b.ReportAllocs()

			for i := 0; b.Loop(); i++ {
				changed := must(Decode(bytes.Replace(numbered(7), []byte("/api"), fmt.Append(nil, "/v", i), 1)))
				if err := errors.Join(c.SetObject(changed), c.Sync(0)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func numberedIngress(i int) []byte {
	return fmt.Appendf(nil, `{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web", "namespace": "team%d"},
		"spec": {"rules": [{"host": "team%[1]d.example.com", "http": {"paths": [
		{"path": "/api", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}]}}]}}`, i)
}
