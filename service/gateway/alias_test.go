package gateway_test

import (
	"crypto/tls"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

func expectNothingShared(t testing.TB, part, argument any) {
	t.Helper()
	for _, path := range aliastest.Shared(part, argument) {
		t.Error(path)
	}
}

// opaqueKey is a private key that aliastest takes for a handle.
type opaqueKey struct{ _ int }

func newAliasedTLS() *gateway.ServerTLS {
	authority := newTestAuthority("test")
	issue := func() []tls.Certificate {
		chain := authority.issueFor("shop.test").Certificate
		return []tls.Certificate{{Certificate: chain, PrivateKey: new(opaqueKey), OCSPStaple: []byte("staple")}}
	}

	return &gateway.ServerTLS{
		Certificates:     issue(),
		HostCertificates: map[string][]tls.Certificate{"a.test": issue()},
		ClientCAs:        authority.pem,
	}
}

func TestRoutesKeepNothingOfTheirSpec(t *testing.T) {
	validate := func(spec gateway.Spec) error {
		_, err := gateway.NewRoutes(spec)
		return err
	}

	for seed := range uint64(3) {
		spec := aliastest.Fill(gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":80"}, {Addr: ":81", Protocol: gateway.TCP}},
			Routes:    []gateway.Route{{Name: "web", Backends: to("10.0.0.1:80")}},
			Streams:   []gateway.StreamRoute{{Name: "db", Backends: to("10.0.0.1:81")}},
		}, seed, validate)
		for i := range spec.Listeners {
			spec.Listeners[i].TLS = nil // a generated certificate has a Leaf, which is shared as in crypto/tls
		}
		spec.Listeners = append(spec.Listeners, gateway.Listener{Name: "https", Addr: ":443", TLS: newAliasedTLS()})

		routes := must(gateway.NewRoutes(spec))
		expectNothingShared(t, routes, spec)

		added := aliastest.Clone(spec.Routes[:1])
		expectNothingShared(t, must(routes.Replace([]string{"web"}, added)), added)
	}
}

func TestGatewayKeepsNothingOfItsConfigAndServices(t *testing.T) {
	inLab(t, func(l *lab) {
		cfg := gateway.Config{
			TrustedProxies:  []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
			CookieKey:       []byte("sixteen bytes or more"),
			HeaderSpellings: []string{"ETag"},
		}

		l.startNamed("a", "b")
		l.open(cfg, gateway.Spec{Routes: []gateway.Route{{Name: "all", Backends: toWebService}}})
		s := aliastest.Fill(l.webService("a"), 1, clusterparts.Service.Validate)
		expect(l, "error", l.gateway.SetService(s), nil)
		synctest.Wait()
		expectNothingShared(l, l.gateway, []any{cfg, s})

		s = l.webService("a")
		expect(l, "error", l.gateway.SetService(s), nil)
		s.Slices[0].Endpoints[0].Addr = l.net.Host("b").Addr()
		l.setSpec(gateway.Spec{Routes: []gateway.Route{
			{Name: "all", Backends: []gateway.Backend{{Service: "shop/web", Protocol: gateway.HTTP2}}},
		}})
		expect(l, "after the edit", l.get("/").text, "a")

		expect(l, "error", l.gateway.SetService(s), nil)
		expect(l, "after setting it again", l.get("/").text, "b")
	})
}

func TestControllerKeepsNothingOfItsOptions(t *testing.T) {
	g := must(gateway.Open(gateway.Config{}))
	defer g.Close()

	boundary := aliastest.Fill(kube.Boundary{
		Owners:         map[string][]string{"shop.test": {"shop"}},
		SharedServices: []string{"shop/auth"},
	}, 1, func(b kube.Boundary) error { return b.Validate() })
	options := kube.Options{
		Advertise:          []string{"10.0.0.1"},
		IngressListeners:   []gateway.Listener{{Addr: ":443", TLS: newAliasedTLS()}},
		Waive:              []string{"a.test/b"},
		DefaultAnnotations: map[string]string{"ssl-redirect": "false"},
		ExternalHosts:      []string{"a.test"},
		Boundary:           &boundary,
	}

	controller := must(kube.NewController(kube.Config{Gateway: g, Options: options}))
	defer controller.Close()
	expectNothingShared(t, controller, options)

	manifest := []byte(`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "a", "labels": {"b": "c"}}}`)
	expect(t, "error", controller.SetObject(must(kube.Decode(manifest))), nil)
	expect(t, "error", controller.SetBoundary(&boundary), nil)
	expectNothingShared(t, controller, []any{&boundary, manifest})
}
