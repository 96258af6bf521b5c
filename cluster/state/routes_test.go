package state_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	toService  = "rules: [{backendRefs: [{name: a, port: 80}]}]"
	onePort    = "listeners: [{name: http, port: 80, protocol: HTTP}]"
	oneBackend = "{service: {name: a, port: {number: 80}}}"
)

var routeSamples = kindSamples{
	"Ingress":          {"spec: {EXTRA defaultBackend: " + oneBackend + "}", "rule"},
	"IngressClass":     {"spec: {EXTRA controller: example.com/a}", "parameter"},
	"GatewayClass":     {"spec: {EXTRA controllerName: example.com/a}", "descriptions"},
	"Gateway":          {"spec: {EXTRA gatewayClassName: a, " + onePort + "}", "adresses"},
	"ListenerSet":      {"spec: {EXTRA " + onePort + "}", "parentRefs"},
	"HTTPRoute":        {"spec: {EXTRA " + toService + "}", "hostname"},
	"GRPCRoute":        {"spec: {EXTRA " + toService + "}", "hostNames"},
	"TLSRoute":         {"spec: {EXTRA hostnames: [a.test], " + toService + "}", "parentRef"},
	"TCPRoute":         {"spec: {EXTRA " + toService + "}", "parentRef"},
	"UDPRoute":         {"spec: {EXTRA " + toService + "}", "parentRef"},
	"ReferenceGrant":   {"spec: {EXTRA to: [{group: '', kind: Service}]}", "form"},
	"BackendTLSPolicy": {"spec: {EXTRA validation: {hostname: a.test}}", "targetRef"},
}

func TestRouteObjectsAreRefusedByField(t *testing.T) {
	const ingress, route = "apiVersion: networking.k8s.io/v1, kind: Ingress",
		"apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute"
	withPath := func(path string) string {
		return ingress + ", metadata: {name: a}, spec: {rules: [{http: {paths: [{" + path + "}]}}]}"
	}

	onStoreAndClient(t, func(l *lab) {
		for path, text := range map[string]string{
			"spec":                                    route + ", metadata: {name: a}",
			"apiVersion":                              "apiVersion: networking.k8s.io/v1beta1, kind: Ingress, metadata: {name: a}, spec: {}",
			"metadata.name":                           ingress + ", metadata: {name: a" + schema.RouteIngressSuffix + "}, spec: {}",
			"metadata.annotations.a/auth":             route + ", metadata: {name: a, annotations: {a/auth: true}}, spec: {}",
			"spec.annotations":                        route + ", metadata: {name: a}, spec: {annotations: {a/auth: b}}",
			"spec.rules[0].filters[0].jwt":            route + ", metadata: {name: a}, spec: {rules: [{filters: [{jwt: {}}]}]}",
			"spec.rules[0].matches[0].source":         route + ", metadata: {name: a}, spec: {rules: [{matches: [{source: a}]}]}",
			"spec.rules[0].backendRefs[0].port":       route + ", metadata: {name: a}, spec: {rules: [{backendRefs: [{port: http}]}]}",
			"spec.rules[0].host":                      ingress + ", metadata: {name: a}, spec: {rules: [{host: 10.0.0.1}]}",
			"spec.rules[0].http.paths[0].pathType":    withPath("path: /, backend: " + oneBackend),
			"spec.rules[0].http.paths[0].path":        withPath("path: a, pathType: Prefix, backend: " + oneBackend),
			"spec.rules[0].http.paths[0].backend":     withPath("path: /, pathType: Prefix, backend: {serviceName: a}"),
			"spec.defaultBackend.service.port.number": ingress + ", metadata: {name: a}, spec: {defaultBackend: {service: {port: {number: 70000}}}}",
		} {
			_, _, err := l.Apply(l.ctx, []byte("{"+text+"}"))
			l.expectRefused(err, path)
		}

		_, err := l.RouteObjects.Put(l.ctx, "Pod/default/a", state.RouteObject{})
		l.expectRefused(err, "key")
		_, err = l.RouteObjects.Put(l.ctx, "HTTPRoute/default/a", state.RouteObject{
			Spec: json.RawMessage(`{"later":1}`),
		})
		l.expectRefused(err, "spec.later")
		l.expectNoKeys("after refusals")
	})
}

func TestARouteObjectKeepsItsAgeAndStatus(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		const key = "HTTPRoute/default/a"
		text, _ := sampleOf(l.kind("HTTPRoute"), "laterField")
		l.apply(text)
		first, err := l.RouteObjects.Get(l.ctx, key)
		l.check(nil, err)
		served := first.Value
		served.Status = workload.RouteStatus{Generation: 1, Serving: true}
		data, _ := json.Marshal(served)
		l.check(l.store.Put(l.ctx, l.RouteObjects.Prefix()+key, data))
		l.expectWritten(l.kind("HTTPRoute"), "with a status", text)

		time.Sleep(time.Minute)
		for i, text := range []string{
			text,
			strings.Replace(text, "80", "81", 1),
			strings.Replace(text, "by: me", "by: you", 1),
		} {
			l.apply(text)
			row, err := l.RouteObjects.Get(l.ctx, key)
			o := row.Value
			if err != nil || o.Key() != key || !o.Status.Serving || !o.Created.Equal(served.Created) ||
				o.Generation != int64(i+1) {
				l.Errorf("after %s: %+v, %v", text, o, err)
			}
		}

		l.check(l.RouteObjects.Delete(l.ctx, key))
		l.expectNoKeys("after a deletion from Go")
	})
}

func TestRoutesAreCheckedAndCounted(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		for path, r := range map[string]workload.Route{
			"service":          {},
			"port":             {Service: "a", Port: "65536"},
			"hosts":            {Service: "a", ACME: true},
			"hosts[0]":         {Service: "a", ACME: true, Hosts: []string{"*.a.test"}},
			"hosts[1]":         {Service: "a", Hosts: []string{"a.test", "https://b.test"}},
			"secret":           {Service: "a", Secret: "other/a"},
			"paths[0].path":    {Paths: []workload.RoutePath{{Path: "api", Service: "a"}}},
			"paths[0].service": {Paths: []workload.RoutePath{{Path: "/api"}}},
		} {
			_, err := l.Routes.Put(l.ctx, "default/a", r)
			l.expectRefused(err, path)
		}

		var generations []int64
		for _, port := range []string{"", "", "http", "http", "80"} {
			l.check(l.Routes.Put(l.ctx, "default/a", workload.Route{
				Service: "a",
				Port:    port,
				Hosts:   []string{},
				Status:  workload.RouteStatus{Serving: true},
			}))

			row, err := l.Routes.Get(l.ctx, "default/a")
			generations = append(generations, row.Value.Generation)
			if err != nil || row.Value.Status.Serving {
				l.Errorf("%+v, %v", row.Value, err)
			}
		}

		if !slices.Equal(generations, []int64{1, 1, 2, 2, 3}) {
			l.Errorf("generations: %v", generations)
		}
	})
}
