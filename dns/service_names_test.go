package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/dnstest"
	mdns "github.com/miekg/dns"
)

func TestSpecification(t *testing.T) {
	dnstest.CheckSpecification(t,
		func(t *testing.T, origin string, reverse []netip.Prefix, services []clusterparts.Service) string {
			z := newZone(t, ZoneConfig{Origin: origin, Reverse: reverse})
			if err := z.Apply(services); err != nil {
				t.Fatal(err)
			}
			return serveZones(t, z).Addr().String()
		})
}

func TestUnsyncedIsServfail(t *testing.T) {
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	srv := serveZones(t, z)
	if err := z.SetService(webService("10.0.0.1")); err != nil {
		t.Fatal(err)
	}
	if m := queryUDP(t, srv, "web.shop.svc.cluster.local.", "A"); m.Rcode != mdns.RcodeSuccess || len(m.Answer) != 1 {
		t.Errorf("known before Sync: %v", m)
	}

	for _, name := range []string{"other.shop.svc.cluster.local.", "2.0.0.10.in-addr.arpa."} {
		if m := queryUDP(t, srv, name, "A"); m.Rcode != mdns.RcodeServerFailure || len(m.Ns) != 0 {
			t.Errorf("unknown before Sync: %v", m)
		}
	}

	if err := z.Sync(7); err != nil {
		t.Fatal(err)
	}
	if m := queryUDP(t, srv, "other.shop.svc.cluster.local.", "A"); m.Rcode != mdns.RcodeNameError || len(m.Ns) != 1 {
		t.Errorf("unknown after Sync: %v", m)
	}
	if err := z.WaitRevision(t.Context(), 7); err != nil {
		t.Error(err)
	}
}

func TestEmptyNonTerminals(t *testing.T) {
	z := newZone(t, ZoneConfig{})
	srv := serveZones(t, z)

	err := errors.Join(z.Apply([]clusterparts.Service{webService("10.0.0.1")}),
		z.Set("a.b.c", Record{Type: "TXT", Data: "x"}))
	if err != nil {
		t.Fatal(err)
	}

	for name, rcode := range map[string]int{
		"cluster.local.":                   mdns.RcodeSuccess,
		"svc.cluster.local.":               mdns.RcodeSuccess,
		"shop.svc.cluster.local.":          mdns.RcodeSuccess,
		"_tcp.web.shop.svc.cluster.local.": mdns.RcodeSuccess,
		"c.cluster.local.":                 mdns.RcodeSuccess,
		"b.c.cluster.local.":               mdns.RcodeSuccess,
		"dns-version.cluster.local.":       mdns.RcodeSuccess,
		"empty.svc.cluster.local.":         mdns.RcodeNameError,
		"_udp.web.shop.svc.cluster.local.": mdns.RcodeNameError,
		"x.c.cluster.local.":               mdns.RcodeNameError,
		"10-0-0-1.shop.pod.cluster.local.": mdns.RcodeNameError,
		"elsewhere.test.":                  mdns.RcodeRefused,
	} {
		m := queryUDP(t, srv, name, "A")
		if m.Rcode != rcode || len(m.Answer) != 0 {
			t.Errorf("%s: %s", name, m)
		}
		if rcode != mdns.RcodeRefused && (len(m.Ns) != 1 || m.Ns[0].Header().Rrtype != mdns.TypeSOA) {
			t.Errorf("%s: no SOA: %s", name, m)
		}
	}
}

func TestServices(t *testing.T) {
	z := newZone(t, ZoneConfig{
		TTL:     30 * time.Second,
		Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")},
	})
	srv := serveZones(t, z)
	alias := clusterparts.Service{Namespace: "shop", Name: "alias", ExternalName: "Web.shop.svc.cluster.local"}
	away := clusterparts.Service{Namespace: "shop", Name: "away", ExternalName: "www.example.com."}

	loop := clusterparts.Service{Namespace: "shop", Name: "loop", ExternalName: "loop.shop.svc.cluster.local"}
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1", "fd00::1"), alias, away, loop}); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		name, qtype string
		want        []string
	}{
		{"web.shop.svc.cluster.local.", "A", []string{"10.0.0.1"}},
		{"WEB.Shop.svc.cluster.local.", "AAAA", []string{"fd00::1"}},
		{"web.shop.svc.cluster.local.", "TXT", nil},
		{"_http._tcp.web.shop.svc.cluster.local.", "SRV", []string{"0 100 80 web.shop.svc.cluster.local."}},
		{"_http._tcp.web.shop.svc.cluster.local.", "A", nil},
		{"1.0.0.10.in-addr.arpa.", "PTR", []string{"web.shop.svc.cluster.local."}},
		{"alias.shop.svc.cluster.local.", "A", []string{"10.0.0.1", "web.shop.svc.cluster.local."}},
		{"away.shop.svc.cluster.local.", "A", []string{"www.example.com."}},
		{"away.shop.svc.cluster.local.", "CNAME", []string{"www.example.com."}},
	} {
		m := queryUDP(t, srv, c.name, c.qtype)
		if got := answerData(m); m.Rcode != mdns.RcodeSuccess || !slices.Equal(got, c.want) {
			t.Errorf("%s %s: %s %v, want %v", c.name, c.qtype, mdns.RcodeToString[m.Rcode], got, c.want)
		}

		for _, rr := range m.Answer {
			if rr.Header().Ttl != 30 {
				t.Errorf("TTL of %v", rr)
			}
		}

		if !m.Authoritative || m.RecursionAvailable {
			t.Errorf("%s: AA %v, RA %v", c.name, m.Authoritative, m.RecursionAvailable)
		}
	}

	if m := queryUDP(t, srv, "_http._tcp.web.shop.svc.cluster.local.", "SRV"); len(m.Extra) != 2 {
		t.Errorf("SRV without both addresses: %v", m)
	}
	if m := queryUDP(t, srv, "loop.shop.svc.cluster.local.", "A"); m.Rcode != mdns.RcodeServerFailure {
		t.Errorf("alias of itself: %v", m)
	}
	if err := errors.Join(z.DeleteService("shop/web"), z.DeleteService("shop/web")); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"web.shop.svc.cluster.local.", "1.0.0.10.in-addr.arpa."} {
		if m := queryUDP(t, srv, name, "A"); m.Rcode != mdns.RcodeNameError {
			t.Errorf("%s after Delete: %v", name, m)
		}
	}
}

// Resolvers that walk a reverse name label by label (QNAME minimization) find exactly the existing addresses.
func TestReverseWalk(t *testing.T) {
	z := newZone(t, ZoneConfig{
		Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")},
	})
	srv := serveZones(t, z)
	if err := z.Apply([]clusterparts.Service{webService("10.1.2.3", "fd00::1"), headlessService(2)}); err != nil {
		t.Fatal(err)
	}

	check := func(want map[string]int) {
		t.Helper()
		for name, rcode := range want {
			if m := queryUDP(t, srv, name, "PTR"); m.Rcode != rcode {
				t.Errorf("%s: %s, want %s", name, mdns.RcodeToString[m.Rcode], mdns.RcodeToString[rcode])
			}
		}
	}

	check(map[string]int{
		"2.1.10.in-addr.arpa.": mdns.RcodeSuccess,
		"1.10.in-addr.arpa.":   mdns.RcodeSuccess,
		"10.in-addr.arpa.":     mdns.RcodeSuccess,
		"9.1.10.in-addr.arpa.": mdns.RcodeNameError,
		"2.10.in-addr.arpa.":   mdns.RcodeNameError,
		"0.0.d.f.ip6.arpa.":    mdns.RcodeSuccess,
		"1.0.d.f.ip6.arpa.":    mdns.RcodeNameError,
		"x.10.in-addr.arpa.":   mdns.RcodeNameError,
	})

	if err := errors.Join(z.DeleteService("shop/web"), z.DeleteService("shop/web")); err != nil {
		t.Fatal(err)
	}

	check(map[string]int{
		"2.1.10.in-addr.arpa.": mdns.RcodeNameError,
		"1.10.in-addr.arpa.":   mdns.RcodeSuccess,
		"0.0.d.f.ip6.arpa.":    mdns.RcodeNameError,
	})

	if err := z.Set("7.0.9.10.in-addr.arpa.", Record{Type: "PTR", Data: "host.corp.test."}); err != nil {
		t.Fatal(err)
	}

	got := answerData(queryUDP(t, srv, "7.0.9.10.in-addr.arpa.", "PTR"))
	if !slices.Equal(got, []string{"host.corp.test."}) {
		t.Errorf("a plain PTR: %v", got)
	}

	check(map[string]int{"0.9.10.in-addr.arpa.": mdns.RcodeSuccess, "8.0.9.10.in-addr.arpa.": mdns.RcodeNameError})
	if err := z.Delete("7.0.9.10.in-addr.arpa."); err != nil || staticOf(z).Len() != 0 {
		t.Errorf("left: %d %v", staticOf(z).Len(), err)
	}
	if err := z.DeleteService("shop/db"); err != nil || z.owners.Len() != 0 || z.namespaces.Len() != 0 {
		t.Errorf("left: %d %v", z.owners.Len(), err)
	}
}

func TestGoResolver(t *testing.T) {
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1"), headlessService(40)}); err != nil {
		t.Fatal(err)
	}

	srv := serveZones(t, z)
	r := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, srv.Addr().String())
	}}

	got, err := r.LookupHost(t.Context(), "web.shop.svc.cluster.local.")
	if err != nil || !slices.Equal(got, []string{"10.0.0.1"}) {
		t.Errorf("%v %v", got, err)
	}

	if got, err := r.LookupHost(t.Context(), "db.shop.svc.cluster.local."); err != nil || len(got) != 40 {
		t.Errorf("%d %v", len(got), err)
	}
	if _, got, err := r.LookupSRV(t.Context(), "peer", "tcp", "db.shop.svc.cluster.local."); err != nil ||
		len(got) != 40 || got[0].Port != 7000 {
		t.Errorf("%d %v", len(got), err)
	}

	if got, err := r.LookupAddr(t.Context(), "10.1.0.3"); err != nil ||
		!slices.Equal(got, []string{"db-3.db.shop.svc.cluster.local."}) {
		t.Errorf("%v %v", got, err)
	}

	var de *net.DNSError
	if _, err := r.LookupHost(t.Context(), "nothing.shop.svc.cluster.local."); !errors.As(err, &de) || !de.IsNotFound {
		t.Error(err)
	}
}
