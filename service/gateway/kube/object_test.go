package kube

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func faultPaths(err error) (paths []string) {
	for _, fault := range appendFieldErrors(nil, "", err) {
		paths = append(paths, fault.Path)
	}
	return paths
}

func TestDecodeNamesEachFault(t *testing.T) {
	rule := func(rule string) string { return document("HTTPRoute r", "rules: [{"+rule+"}]") }
	filter := func(filter string) string { return rule("filters: [{" + filter + "}]") }
	listener := func(l string) string { return gatewayDocument("gw", "listeners: [{name: l, port: 80, "+l+"}]") }
	ingress := func(path string) string { return document("Ingress i", "rules: [{http: {paths: [{"+path+"}]}}]") }

	const r, f, l, p = "spec.rules[0].", "spec.rules[0].filters[0].", "spec.listeners[0].",
		"spec.rules[0].http.paths[0]."
	const backend, ca = "backend: {service: {name: a, port: {number: 80}}}",
		`caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]`
	for _, c := range []struct{ manifest, paths string }{
		{"{apiVersion: v1, kind: Pod}", "kind"},
		{"{apiVersion: gateway.networking.k8s.io/v1alpha2, kind: HTTPRoute, metadata: {name: r}, spec: {}}", "apiVersion"},
		{"{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: A, namespace: a.b}}",
			"spec metadata.name metadata.namespace"},
		{"{apiVersion: v1, kind: Secret, metadata: {name: s}, type: kubernetes.io/tls, data: {tls.crt: '*'}}",
			"data.tls.crt data.tls.key"},
		{"{apiVersion: v1, kind: Namespace, metadata: {name: a.b, labels: {a: '*'}}}", "metadata.name metadata.labels.a"},
		{document("GatewayClass c", "controllerName: nodomain"), "spec.controllerName"},
		{document("HTTPRoute r", "hostname: [a], Rules: []"), "spec.Rules spec.hostname"},
		{document("HTTPRoute r", "hostnames: ['*', A, null], rules: []"),
			"spec.hostnames[0] spec.hostnames[1] spec.hostnames[2] spec.rules"},
		{
			document("HTTPRoute r",
				"parentRefs: [{name: a}, {name: a, sectionName: s}, {name: b, port: 1}, {name: b, port: 1}]"),
			"spec.parentRefs[1] spec.parentRefs[3]",
		},
		{document("HTTPRoute r", "parentRefs: [{name: a, sectionName: '', port: 0}]"),
			"spec.parentRefs[0].port spec.parentRefs[0].sectionName"},
		{document("HTTPRoute r", "rules: [{name: a}, {name: a}]"), "spec.rules[1]"},
		{document("HTTPRoute r", "rules: ["+strings.Repeat("{matches: ["+strings.Repeat("{},", 43)+"]},", 3)+"]"), "spec.rules"},
		{
			rule("matches: [{path: {value: a}}, {path: {value: /a//b}}, {path: {value: /a/%2e%2e/b}}, {path: {value: '/a b'}}]"),
			r + "matches[0].path.value " + r + "matches[1].path.value " + r + "matches[2].path.value " + r +
				"matches[3].path.value",
		},
		{
			rule("matches: [{path: {type: RegularExpression, value: '('}, method: get}]"),
			r + "matches[0].path.value " + r +
				"matches[0].method",
		},
		{rule("matches: [{headers: [{name: a, value: b}, {name: a, value: c}]}]"), r + "matches[0].headers[1]"},
		{rule("backendRefs: [{name: a}, {name: a, port: 65536}, {name: a, port: 1, weight: -1}]"),
			r + "backendRefs[1].port " + r + "backendRefs[0].port " + r + "backendRefs[2].weight"},
		{rule("timeouts: {request: 1s, backendRequest: 2s}"), r + "timeouts.backendRequest"},
		{rule("timeouts: {request: 0s, backendRequest: 2s}"), ""},
		{
			rule("matches: [{headers: [{name: Upgrade, value: a}, {name: te, value: a}], queryParams: [{name: te, value: a}]}]"),
			r + "matches[0].headers[1].name",
		},
		{document("GRPCRoute r", "rules: [{matches: [{headers: [{name: Connection, value: a}]}]}]"), r + "matches[0].headers[0].name"},
		{rule("retry: {backoff: 1.5s, codes: [200], attempts: -1}"), r + "retry.backoff " + r + "retry.codes[0] " + r + "retry.attempts"},
		{rule("sessionPersistence: {sessionName: 'a b', cookieConfig: {lifetimeType: Permanent}}"),
			r + "sessionPersistence.sessionName " + r + "sessionPersistence.absoluteTimeout"},
		{rule("sessionPersistence: {cookie: {name: 'a b', path: 'a;b'}}"),
			r + "sessionPersistence.cookie.name " + r + "sessionPersistence.cookie.path"},
		{rule("sessionPersistence: {cookie: {lifetimeType: Permanent}}"), r + "sessionPersistence.absoluteTimeout"},
		{rule("sessionPersistence: {sessionName: a, cookie: {name: b}}"), r + "sessionPersistence.cookie"},
		{rule("sessionPersistence: {header: {name: a}}"), r + "sessionPersistence.header"},
		{rule("sessionPersistence: {type: Header, header: {name: a}}"), ""},
		{rule("filters: [{type: RequestRedirect, requestRedirect: {}}], backendRefs: [{name: a, port: 1}]"), r + "backendRefs"},
		{rule("filters: [{type: RequestRedirect, requestRedirect: {}}, {type: URLRewrite, urlRewrite: {}}]"), r + "filters"},
		{rule("filters: [{type: CORS, cors: {}}, {type: CORS, cors: {}}]"), r + "filters[1]"},
		{
			rule("matches: [{path: {type: Exact}}], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]"),
			r + "filters[0]",
		},
		{filter("type: CORS, urlRewrite: {}"), f + "urlRewrite " + f + "cors"},
		{filter("type: CORS, cors: {allowOrigins: ['*', example.com]}"), f + "cors.allowOrigins " + f + "cors.allowOrigins[1]"},
		{
			filter("type: RequestRedirect, requestRedirect: {statusCode: 200, scheme: ftp}"),
			f + "requestRedirect.scheme " + f +
				"requestRedirect.statusCode",
		},
		{filter("type: RequestMirror, requestMirror: {backendRef: {name: a, port: 1}, fraction: {numerator: 101}}"), f +
			"requestMirror.fraction.numerator"},
		{
			filter(`type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: "b\r\nc: d"}], remove: [Content-Length]}`),
			f + "requestHeaderModifier.set[0].value " + f + "requestHeaderModifier.remove[0]",
		},
		{
			document("GRPCRoute r",
				"rules: [{matches: [{method: {}}, {method: {service: a/b}}], filters: [{type: CORS, cors: {}}]}]"),
			r + "matches[0].method " + r + "matches[1].method.service " + f + "type",
		},
		{document("TLSRoute r", backendRules("a")), "spec.hostnames"},
		{strings.Replace(document("TLSRoute r", backendRules("a")), "/v1", "/v1alpha2", 1), ""},
		{document("TLSRoute r", "hostnames: [10.0.0.1], rules: [{}]"), r + "backendRefs spec.hostnames[0]"},
		{listener("protocol: HTTP, tls: {certificateRefs: [{name: a}]}"), l + "tls"},
		{listener("protocol: HTTPS, tls: {mode: Passthrough}"), l + "tls.mode"},
		{listener("protocol: HTTPS, tls: {}"), l + "tls.certificateRefs"},
		{listener("protocol: TLS"), l + "tls"},
		{listener("protocol: TCP, hostname: a"), l + "hostname"},
		{listener("protocol: HTTP}, {name: m, port: 80, protocol: HTTP"), "spec.listeners[1]"},
		{gatewayDocument("gw", "addresses: [{value: a}], tls: {frontend: {}}"),
			"spec.listeners spec.addresses[0].value spec.tls.frontend.default"},
		{document("ReferenceGrant g", "from: [{kind: A, namespace: a}]"), "spec.from[0].group spec.to"},
		{
			document("BackendTLSPolicy p",
				"targetRefs: [{group: '', kind: Service, name: a}], validation: {wellKnownCACertificates: System, "+
					ca+"}"),
			"spec.validation.hostname spec.validation",
		},
		{document("Ingress i", ""), "spec"},
		{document("Ingress i", "rules: [{host: '*'}, {host: 10.0.0.1}]"), "spec.rules[0].host spec.rules[1].host"},
		{ingress("path: /a, " + backend), p + "pathType"},
		{ingress("path: '/a?b', pathType: Exact, " + backend), p + "path"},
		{ingress("pathType: ImplementationSpecific, backend: {service: {name: a}}"), p + "backend.service.port"},
	} {
		_, err := Decode(splitDocuments(c.manifest)[0])
		if got := faultPaths(err); !slices.Equal(got, strings.Fields(c.paths)) {
			t.Errorf("%s\ngot %v\nwant faults at %s", c.manifest, err, c.paths)
		}
		if _, ok := errors.AsType[*clusterparts.FieldError](err); err != nil && !ok {
			t.Errorf("%v is no FieldError", err)
		}
	}
}

func TestObjectsSurviveJSON(t *testing.T) {
	var kinds []string
	for _, o := range decodeAll(everything()) {
		var back Object
		if err := json.Unmarshal(must(json.Marshal(o)), &back); err != nil || back.Key() != o.Key() ||
			!back.decoded.hasContentOf(o.decoded) {
			t.Errorf("%s came back as %s: %v", o.Key(), back.Key(), err)
		}
		kinds = append(kinds, o.Kind())
	}

	slices.Sort(kinds)
	if !slices.Equal(slices.Compact(kinds), Kinds()) {
		t.Errorf("the test covers %v, not all of %v", kinds, Kinds())
	}

	invalid, _ := Decode([]byte(`{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "date": 1}`))
	for _, o := range []Object{{}, invalid} {
		if data, err := json.Marshal(o); err == nil {
			t.Errorf("an invalid object was encoded as %s", data)
		}
	}
}

func TestItemsOfTypedListsGetTheirKind(t *testing.T) {
	data := []byte(`{"metadata": {"name": "s"}, "stringData": {"tls.key": "private"}}`)
	o := must(DecodeAs("v1", "Secret", data))
	clear(data)
	if back := must(Decode(must(json.Marshal(o)))); back.Key() != "Secret/default/s" {
		t.Errorf("came back as %s", back.Key())
	}
	if printed := fmt.Sprintf("%v %+v %#v", o, o, o); strings.Contains(printed, "private") {
		t.Errorf("printing shows the secret: %s", printed)
	}
}
