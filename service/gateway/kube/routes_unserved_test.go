package kube

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const loginFilter = "filters: [{type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: login}}]"

func (b *testbed) applyInvalid(text string) {
	b.t.Helper()
	if b.SetObject(decodeAll(text)[0]) == nil || b.Sync(0) != nil {
		b.t.Fatalf("want an invalid object and valid routes: %s", text)
	}
}

func securityPolicy(kind, name string) string {
	return fmt.Sprintf("\n---\n{apiVersion: gateway.envoyproxy.io/v1, kind: SecurityPolicy, metadata: {name: %s}, "+
		"spec: {targetRef: {kind: %s, name: %[1]s}}}", name, kind)
}

func TestInvalidRouteKeepsTheRequestsThatItMayGuard(t *testing.T) {
	const admin, noPort = "matches: [{path: {value: /admin}}], ", "backendRefs: [{name: b}]"
	b := newTestbed(t, Options{})
	b.startServices("a", "b")
	b.apply(plainGateway + securityPolicy(kindHTTPRoute, "policy"))

	for host, c := range map[string]struct{ rule, annotation, admin, shop string }{
		"open":       {admin + noPort, "", "a", "a"},
		"extension":  {admin + loginFilter + ", " + noPort, "", "500", "a"},
		"backend":    {admin + "backendRefs: [{name: b, " + loginFilter + "}]", "", "500", "a"},
		"redirect":   {admin + "filters: [{type: RequestRedirect, requestRedirect: {statusCode: 200}}]", "", "500", "a"},
		"misspelled": {admin + "filter: []", "", "500", "a"},
		"no-list":    {admin + "filters: {type: ExtensionRef}", "", "500", "a"},
		"future":     {admin + "authorization: {}", "", "500", "a"},
		"annotation": {admin + noPort, "konghq.com/plugins=acl", "500", "a"},
		"policy":     {admin + noPort, "", "500", "a"},
		"lookahead":  {"matches: [{path: {type: RegularExpression, value: '^/admin/(?!public).*'}}], " + loginFilter, "", "500", "a"},
		"anywhere":   {"matches: [{path: {type: RegularExpression, value: '(?!/shop).*'}}], " + loginFilter, "", "500", "500"},
		"no-slash":   {"matches: [{path: {value: admin}, method: get}], " + loginFilter, "", "500", "a"},
		"header":     {"matches: [{headers: [{name: Connection, value: x}]}], " + loginFilter, "", "500", "500"},
	} {
		b.apply(routeDocument("HTTPRoute a-"+host, "hostnames: ["+host+"], "+backendRules("a")))
		route := routeDocument("HTTPRoute "+host,
			"hostnames: ["+host+"], rules: [{"+c.rule+"}, {matches: [{path: {value: /shop}}]}]")
		if c.annotation != "" || host == "policy" {
			route = strings.Replace(route, ", {matches: [{path: {value: /shop}}]}", "", 1)
		}
		if c.annotation != "" {
			route = annotated(route, c.annotation)
		}

		b.applyInvalid(route)
		b.expectAnswers("http://"+host+"/admin/users => "+c.admin, "http://"+host+"/shop => "+c.shop)
		b.expectFacts(host + ">gw Accepted=False UnsupportedValue")
	}

	b.applyInvalid(routeDocument("HTTPRoute capitals", "hostnames: ['Open:80'], rules: [{"+admin+loginFilter+"}]"))
	b.applyInvalid(routeDocument("GRPCRoute grpc",
		"hostnames: [open], rules: [{matches: [{method: {service: a.Admin, method: '-'}}], "+loginFilter+"}]"))
	b.expectAnswers("http://open/admin => 500", "http://open/a.Admin/Drop => 500", "http://open/shop => a")
	b.expectFacts("warning HTTPRoute default/capitals spec.rules[0]")
}

func TestInvalidRouteClosesOnlyWhatItCouldServe(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a")
	b.apply(gatewayDocument("gw", "listeners: [{name: http, port: 80, protocol: HTTP}]") +
		routeDocument("HTTPRoute old @2020", backendRules("a")))
	b.applyInvalid(routeDocument("HTTPRoute stranger/r", "hostnames: [X], rules: [{"+loginFilter+"}]"))
	b.applyInvalid(routeDocument("HTTPRoute a-young @2021", "rules: [{"+loginFilter+", backendRefs: [{name: a}]}]"))
	b.expectAnswers("http://x/ => a")
}

func TestLastValidRouteDoesNotHideANewGuard(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a")
	route := func(filters string) string {
		return routeDocument("HTTPRoute r",
			"rules: [{matches: [{path: {value: /admin}}], backendRefs: [{name: a, port: 80}], "+filters+
				"}, {backendRefs: [{name: a, port: 80}]}]")
	}

	b.apply(plainGateway + route("filters: []"))
	b.applyInvalid(route("filters: [{type: URLRewrite}]"))
	b.expectAnswers("http://x/admin => a")

	const removal = "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Role]}}]"
	for _, filters := range []string{
		loginFilter + ", timeouts: 1",
		removal + ", timeouts: 1",
		"filters: {type: ExtensionRef}",
		"filters: login",
		"filters: [login]",
		"filter: [{type: Login}]",
		strings.Replace(loginFilter, "filters", "flters", 1),
		"extensionRef: {name: login}",
		"filters: [{type: RequestRedirect, requestRedirect: {statusCode: 200}}]",
	} {
		b.applyInvalid(route(filters))
		b.expectAnswers("http://x/admin => 500", "http://x/ => a")
	}

	b.apply(route(removal))
	b.applyInvalid(route(removal + ", timeout: 1"))
	b.expectAnswers("http://x/admin => a")
}

func TestUnservedRoutesOfOtherKindsKeepWhatTheyGuard(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a")
	b.apply(gatewayDocument("gw",
		"listeners: [{name: http, port: 80, protocol: HTTP}, {name: tcp, port: 81, protocol: TCP}]") +
		routeDocument("HTTPRoute old @2020", backendRules("a")) + securityPolicy(kindTCPRoute, "first") +
		routeDocument("GRPCRoute young @2021", "rules: [{matches: [{method: {service: Admin}}], "+loginFilter+
			"}, {matches: [{method: {service: Shop}}]}]") +
		routeDocument("TCPRoute second", backendRules("a")))

	b.expectAnswers("http://x/Admin/Drop => 500", "http://x/Shop/List => a", "http://x:81/ => a")
	b.expectFacts("young>gw Accepted=False HostnameConflict")
	b.applyInvalid(routeDocument("TCPRoute first", "rules: [{backendRefs: [{name: a}]}]"))
	b.expectAnswers("http://x:81/ => error")
}

func TestInvalidObjectKeepsWhatAHookMayGuard(t *testing.T) {
	b := newNginxTestbed(t, Options{ExtendRoute: func(Object, string, *gateway.Route) error { return nil }})
	b.apply(gatewayDocument("gw", "listeners: [{name: http, port: 81, protocol: HTTP}]") +
		routeDocument("HTTPRoute open", backendRules("a")) +
		ingressOf("open", "x Prefix / a"))
	b.applyInvalid(routeDocument("HTTPRoute r",
		"rules: [{matches: [{path: {value: /admin}}], backendRefs: [{name: a}]}]"))
	b.applyInvalid(strings.Replace(ingressOf("i", "x Prefix /admin b"), "spec: {", "spec: {tsl: [], ", 1))
	b.expectAnswers("http://x:81/admin => 500", "http://x:81/ => a", "http://x/admin => 500", "http://x/ => a")
}

func TestGuardedRuleWhoseMatchesCannotBeRead(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a", "b")
	b.apply(plainGateway)

	for host, spec := range map[string]string{
		"no-list":  "hostnames: [no-list], rules: [{matches: {path: {value: /admin}}, ",
		"singular": "hostnames: [singular], rules: [{match: [{path: {value: /admin}}], ",
		"scalar":   "hostnames: [scalar], rules: [{matches: [{path: /admin}], ",
		"indented": "rules: [{hostnames: [indented], matches: [{path: {value: /admin}}], ",
		"url":      "hostnames: ['https://url'], rules: [{matches: [{path: {value: /admin}}], ",
	} {
		b.apply(routeDocument("HTTPRoute a-"+host, "hostnames: ["+host+"], "+backendRules("a")))
		b.applyInvalid(routeDocument("HTTPRoute "+host, spec+loginFilter+", backendRefs: [{name: a, port: 80}]}]"))
		b.expectAnswers("http://" + host + "/admin/users => 500")
	}
}

// damageEach calls try after each slip in each part of a JSON value, and undoes it. isLossy: what the part said is
// gone.
func damageEach(path string, value any, try func(slip string, isLossy bool)) {
	replace := func(path string, old any, set func(any)) {
		slips := map[string]any{
			"in a list":    []any{old},
			"in an object": map[string]any{"x": old},
			"a number":     1.5,
			"null":         nil,
			"a text":       "?",
		}
		if list, is := old.([]any); is {
			slips["no list"] = list[0]
		}

		for name, damaged := range slips {
			set(damaged)
			try(path+" "+name, name == "a number" || name == "null" || name == "a text")
		}

		set(old)
		damageEach(path, old, try)
	}

	switch value := value.(type) {
	case []any:
		for i, old := range value {
			replace(indexPath(path, i), old, func(v any) { value[i] = v })
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			old := value[key]
			delete(value, key)
			try(path+"."+key+" missing", true)
			for _, typo := range []string{key[:len(key)-1], key[:1] + key[2:]} {
				value[typo] = old
				try(path+"."+key+" as "+typo, false)
				delete(value, typo)
			}
			replace(path+"."+key, old, func(v any) { value[key] = v })
		}
	}
}

func TestNoSlipOpensAGuardedRouteSilently(t *testing.T) {
	scale.Gate(t)

	const headers = "headers: [{type: RegularExpression, name: Role, value: 'a.*'}]"
	for _, c := range []struct{ kind, open, match, path string }{
		{kindHTTPRoute, "{path: {value: /api}}", "path: {type: PathPrefix, value: /api/admin}", "/api/admin/users"},
		{kindHTTPRoute, "{path: {value: /api}}", "path: {type: Exact, value: /api/admin}, method: GET, queryParams: [{name: q, value: v}]", "/api/admin?q=v"},
		{kindHTTPRoute, "{path: {value: /shop}}", "path: {type: RegularExpression, value: '/admin/.*'}, " + headers, "/admin/users"},
		{kindGRPCRoute, "{method: {service: a.Shop}}", "method: {type: Exact, service: a.Admin, method: Drop}, " + headers, "/a.Admin/Drop"},
	} {
		b := newTestbed(t, Options{})
		b.startServices("a")
		const backend = "backendRefs: [{name: a, port: 80}]"
		b.apply(plainGateway + routeDocument(c.kind+" open @2020",
			"hostnames: [x], rules: [{"+backend+"}, {matches: ["+c.open+"], "+backend+"}]"))
		var route map[string]any

		text := routeDocument(c.kind+" guarded",
			"hostnames: [x], rules: [{name: r, matches: [{"+c.match+"}], "+loginFilter+", "+backend+"}]")
		if err := json.Unmarshal(splitDocuments(text)[0], &route); err != nil {
			t.Fatal(err)
		}

		body := map[string]any{"spec": route["spec"]}
		delete(route, "spec")
		damageEach("", body, func(slip string, isLossy bool) {
			whole := maps.Clone(route)
			maps.Copy(whole, body)

			o, err := Decode(must(json.Marshal(whole)))
			if err == nil || slip == ".spec missing" || strings.HasPrefix(slip, ".spec ") && isLossy {
				return // it means something else now, or nothing
			}
			if b.SetObject(o) == nil || b.Sync(0) != nil {
				t.Fatalf("%s: want an invalid object and valid routes", slip)
			}

			isAdmitted := slices.ContainsFunc(b.Warnings(), func(w clusterparts.FieldError) bool {
				return strings.Contains(w.Reason, "other routes may take")
			})

			if got, _ := b.send("http://x" + c.path + " Role:admin"); got != "500" && (!isLossy || !isAdmitted) {
				t.Errorf("%s, %s: got %s with %v", c.match, slip, got, b.Warnings())
			}
		})
	}
}
