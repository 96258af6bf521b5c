package kube

import (
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestDependenciesAreWhatTheRoutesNeed(t *testing.T) {
	ingress := func(name, class, annotations string) string {
		return `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: ` + name + `, annotations: {` +
			annotations + `}}, spec: {ingressClassName: ` + class + `, tls: [{hosts: [` + name +
			`.test], secretName: ` +
			name + `}], rules: [{host: ` + name + `.test, http: {paths: [{path: /, pathType: Prefix, ` +
			`backend: {service: {name: ` + name + `, port: {number: 80}}}}]}}]}}`
	}

	login := nginxPrefix + "auth-type: basic, " + nginxPrefix + "auth-secret: missing"
	documents := []string{
		ingress("shop", "ours", login),
		ingress("foreign", "theirs", ""),
		secretDocument("default", "shop", "shop.test"),
		secretDocument("default", "foreign", "foreign.test"),
		secretDocument("default", "database", "database.test"),
	}

	var snapshot Snapshot
	for _, text := range documents {
		snapshot.Objects = append(snapshot.Objects, decodeAll(strings.TrimPrefix(text, "---\n"))...)
	}
	snapshot.Services = []clusterparts.Service{newService("default/shop"), newService("default/foreign")}

	listeners := []gateway.Listener{{Addr: ":80"}, {Addr: ":443", Protocol: gateway.HTTPS}}
	got := must(Dependencies(snapshot, Options{ClassName: "ours", IngressListeners: listeners}))

	want := []string{"Secret/default/missing", "Secret/default/shop", "Service/default/shop"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q; want %q", got, want)
	}
}
