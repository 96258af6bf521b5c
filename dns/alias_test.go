package dns

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

// mutateUnshared fails if part can reach memory of an argument, and then edits the arguments in place.
func mutateUnshared(t *testing.T, part any, arguments ...any) {
	t.Helper()
	synctest.Wait()
	for _, argument := range arguments {
		if paths := aliastest.Shared(part, argument); len(paths) > 0 {
			t.Errorf("%T keeps %v", part, paths)
		}
		aliastest.Mutate(argument)
	}
}

func TestZoneKeepsNoArgument(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		cfg := ZoneConfig{
			Reverse:    []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
			Namespaces: []string{"shop"},
			Pods:       PodsVerified,
		}
		z := newZone(t, cfg)
		serveInMemory(t, n, Config{Routes: map[string]Source{".": z}})
		mutateUnshared(t, z, cfg)

		all, web := []clusterparts.Service{headlessService(1)}, webService("10.0.0.1")
		namespace := clusterparts.Namespace{Name: "shop", Labels: clusterparts.Labels{"a": "b"}}
		pod := clusterparts.Pod{Namespace: "shop", Name: "p", Addrs: []netip.Addr{netip.MustParseAddr("10.2.0.1")}}
		records := []Record{{Type: "A", Data: "192.0.2.1"}}
		mustSucceed(t, errors.Join(
			z.Apply(all), z.SetService(web), z.SetNamespace(namespace), z.SetPod(pod), z.Set("www", records...),
		))

		mutateUnshared(t, z, all, web, namespace, pod, records, z.Origins())
		wantAnswer(t, n, "client", webName+" A", "NOERROR 10.0.0.1")
		wantAnswer(t, n, "client", "1.0.0.10.in-addr.arpa. PTR", "NOERROR "+webName)
		wantAnswer(t, n, "client", "db.shop.svc.cluster.local. A", "NOERROR 10.1.0.0")
		wantAnswer(t, n, "client", "10-2-0-1.shop.pod.cluster.local. A", "NOERROR 10.2.0.1")
		wantAnswer(t, n, "client", "www.cluster.local. A", "NOERROR 192.0.2.1")

		web.Ports = nil // the edit has made them invalid
		mustSucceed(t, errors.Join(z.SetService(web), z.SetPod(pod)))
		wantAnswer(t, n, "client", webName+" A", "NOERROR 10.0.0.2")
		wantAnswer(t, n, "client", "10-2-0-1.shop.pod.cluster.local. A", "NXDOMAIN")
		wantAnswer(t, n, "client", "10-2-0-2.shop.pod.cluster.local. A", "NOERROR 10.2.0.2")
	})
}

func TestServerKeepsNoArgument(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		_, up := startUpstream(t, n, "up", "test.", map[string]string{"*": "192.0.2.1"})
		upstreams := []netip.AddrPort{up}
		f := startForwarder(t, n, upstreams...)
		mutateUnshared(t, f, upstreams)

		cfg := Config{
			Routes:        map[string]Source{".": f},
			Hosts:         map[string][]Record{"git.test": {{Type: "A", Data: "10.0.0.7"}}},
			Clients:       hostPrefix(n.Host("client")),
			Recursion:     hostPrefix(n.Host("client")),
			AnsweredNames: []string{"test"},
		}
		srv := serveInMemory(t, n, cfg)

		for range 2 {
			routes, hosts := aliastest.Clone(cfg.Routes), aliastest.Clone(cfg.Hosts)
			mutateUnshared(t, srv, cfg, srv.Routes(), srv.Addrs())
			clear(cfg.Routes)
			wantAnswer(t, n, "client", "git.test. A", "NOERROR 10.0.0.7")
			wantAnswer(t, n, "client", "www.test. A", "NOERROR 192.0.2.1")

			cfg.Routes, cfg.Hosts = routes, hosts
			mustSucceed(t, errors.Join(srv.SetRoutes(routes), srv.SetHosts(hosts)))
		}

		cfg.Hosts["git.test"][0].Data = "10.0.0.8"
		mustSucceed(t, srv.SetHosts(cfg.Hosts))
		wantAnswer(t, n, "client", "git.test. A", "NOERROR 10.0.0.8")
	})
}
