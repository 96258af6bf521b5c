package state_test

import (
	"fmt"
	"slices"
	"testing"
)

func (l *lab) expectSlices(when string, want ...string) {
	l.Helper()
	var got []string
	for row, err := range l.Slices.All(l.ctx) {
		l.check(nil, err)
		text := row.Value.Service
		for _, p := range row.Value.Ports {
			text += fmt.Sprintf(" %s:%d/%s", p.Name, p.Port, p.Protocol)
		}
		for _, e := range row.Value.Endpoints {
			text += fmt.Sprintf(" %v=%v", e.Addr, e.Ready)
		}
		got = append(got, text)
	}

	if !slices.Equal(got, want) {
		l.Errorf("%s, the slices are %q, want %q", when, got, want)
	}
}

func TestEndpointsBecomeSlices(t *testing.T) {
	const (
		head    = "{apiVersion: v1, kind: Endpoints, metadata: {name: db}, subsets: "
		one     = head + "[{addresses: [{ip: 10.0.0.1}]}]}"
		service = "\n---\n{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {ports: [{port: 80}], selector: {%s}}}"
		own     = "db 10.0.0.9=true"
	)

	onStoreAndClient(t, func(l *lab) {
		l.apply(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: db, labels: {kubernetes.io/service-name: db}},
  addressType: IPv4, endpoints: [{addresses: [10.0.0.9]}]}`)
		unread := l.apply(head + `[
  {addresses: [{ip: 10.0.0.1, targetRef: {kind: Pod}}, {ip: "fd00::1"}], notReadyAddresses: [{ip: 10.0.0.2}], ports: [{name: a, port: 1}]},
  {addresses: [{ip: 10.0.0.3}], ports: [{name: b, port: 2, protocol: UDP}]}]}` + fmt.Sprintf(service, "")).Unread
		l.expectSlices("as applied", own, "db a:1/TCP 10.0.0.1=true 10.0.0.2=false", "db a:1/TCP fd00::1=true",
			"db b:2/UDP 10.0.0.3=true")
		if len(unread) > 0 {
			l.Errorf("unread: %q", unread)
		}

		l.apply(one)
		l.expectSlices("with fewer", own, "db 10.0.0.1=true")
		_, _, err := l.Delete(l.ctx, []byte(one))
		l.check(nil, err)
		l.expectSlices("after Delete", own)

		l.apply(`{apiVersion: v1, kind: Endpoints, metadata: {name: db, labels: {endpointslice.kubernetes.io/skip-mirror: "true"}},
  subsets: [{addresses: [{ip: 10.0.0.1}]}]}`)
		l.expectSlices("with skip-mirror", own)
		if unread := l.apply(one + fmt.Sprintf(service, "app: db")).Unread; !slices.Equal(unread, []string{"subsets"}) {
			l.Errorf("unread with a selector: %q", unread)
		}
		l.expectSlices("with a selector", own)

		for path, subset := range map[string]string{
			"subsets[0].addresses[0].ip": "addresses: [{ip: db.example}]",
			"subsets[0].ports[0].port":   "ports: [{port: 65616}]",
			"subsets[0]":                 "addresses: [{ip: 10.0.0.1, hostname: A_}]",
		} {
			_, _, err := l.Apply(l.ctx, []byte(head+"[{"+subset+"}]}"))
			l.expectRefused(err, path)
		}
	})
}
