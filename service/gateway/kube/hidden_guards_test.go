package kube

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func adminRoute(id, filters, service string) string {
	return routeDocument("HTTPRoute "+id,
		"rules: [{matches: [{path: {value: /admin}}], "+filters+"backendRefs: [{name: "+service+", port: 80}]}]")
}

func TestHiddenGuardShowsInTheStatus(t *testing.T) {
	const foreign = "filters: [{type: ExtensionRef, extensionRef: {group: a, kind: B, name: c}}], "
	const hidden = "young>gw PartiallyInvalid=True GuardHidden"
	guard := func(route *gateway.Route) {
		if strings.Contains(route.Name, "/young/") {
			route.Auth = &gateway.Auth{Basic: true}
		}
	}

	for name, c := range map[string]struct {
		options               Options
		filters, fact, answer string
	}{
		"ExtendRoute": {Options{ExtendRoute: func(_ Object, _ string, route *gateway.Route) error {
			guard(route)
			return nil
		}}, "", hidden, "401"},
		"ExtendSpec": {Options{ExtendSpec: func(spec *gateway.Spec) error {
			for i := range spec.Routes {
				guard(&spec.Routes[i])
			}
			return nil
		}}, "", hidden, "401"},
		"incremental": {Options{}, foreign, "warning HTTPRoute default/young ", "500"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestbed(t, c.options)
				b.startServices("a", "b")
				b.apply(plainGateway + routeDocument("HTTPRoute site", backendRules("a")) +
					adminRoute("young @2021", c.filters, "b"))
				b.expectAnswers("http://x/admin => "+c.answer, "http://x/ADMIN => 400", "http://x/OTHER => a")

				b.apply(adminRoute("old @2020", "", "a"))
				b.expectAnswers("http://x/admin => a")
				b.expectFacts(c.fact, "!old>gw PartiallyInvalid")

				b.DeleteObject("HTTPRoute/default/old")
				b.apply("")
				b.expectAnswers("http://x/admin => " + c.answer)
				b.expectFacts("!" + c.fact)
			})
		})
	}
}

func TestIngressThatAHookGuardsIsNotHiddenSilently(t *testing.T) {
	const fallback = "defaultBackend: {service: {name: a, port: {number: 80}}}, rules: [{host: w}]"
	objects := decodeAll(ingressOf("old @2020", "x Prefix /admin a") + ingressOf("young @2021", "x Prefix /admin b") +
		ingressOf("slash @2020", "z Prefix /admin/ a") + ingressOf("young-bare @2021", "z Prefix /admin b") +
		document("Ingress old-default @2020", fallback) + document("Ingress young-default @2021", fallback))
	options := Options{ClassName: "ours", IngressListeners: ingressListeners[:1]}
	options.ExtendRoute = func(source Object, _ string, route *gateway.Route) error {
		if strings.HasPrefix(source.Name(), "young") {
			route.Auth = &gateway.Auth{Basic: true}
		}
		return nil
	}

	expectFacts(t, translateChecked(t, Snapshot{Objects: objects, Services: testServices}, options),
		"warning Ingress default/young spec.rules[0].http.paths[0].path", "warning Ingress default/young-bare ",
		"warning Ingress default/young-default spec.defaultBackend", "!warning Ingress default/old")
}

func TestExpressionsOfAnObjectAreBoundedTogether(t *testing.T) {
	large := func(i int) string { return fmt.Sprintf("/a%d/%s", i, strings.Repeat("[a-z]{1,1000}", 4)) }
	var matches, paths []string
	for i := range 60 {
		matches = append(matches, fmt.Sprintf("{path: {type: RegularExpression, value: %q}}", large(i)))
		paths = append(paths, fmt.Sprintf(
			"{path: %q, pathType: ImplementationSpecific, backend: {service: {name: a, port: {number: 80}}}}", large(i)))
	}

	objects := decodeAll(plainGateway + routeDocument("HTTPRoute r", "rules: [{matches: ["+strings.Join(matches, ",")+
		"], filters: [{type: ExtensionRef, extensionRef: {group: a, kind: B, name: c}}]}]") +
		annotated(document("Ingress i", "rules: [{host: x, http: {paths: ["+strings.Join(paths, ",")+"]}}]"),
			"use-regex=true"))
	translation := translateChecked(t, Snapshot{Objects: objects, Services: testServices},
		Options{ClassName: "ours", IngressListeners: ingressListeners})

	counts := map[string]int{}
	for _, route := range translation.Spec.Routes {
		for _, m := range route.Matches {
			if strings.Contains(m.Regexp+m.Pattern, "{1,1000}") {
				counts[route.Name[:strings.IndexByte(route.Name, '/')]]++
			}
		}
	}

	// Each has a little more than 8,000 instructions.
	if counts[kindHTTPRoute] != 24 || counts[kindIngress] != 24 || objects[1].Err() == nil {
		t.Errorf("%v expressions are compiled, and the route's error is %v", counts, objects[1].Err())
	}
}
