package dns

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

func TestNameServerHasAddresses(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		z, self := webZone(t), n.Host("server").Addr().String()
		serveInMemory(t, n, Config{Routes: map[string]Source{
			"cluster.local":   z,
			"10.in-addr.arpa": z,
			"corp.test":       loadedZone(t, "@ NS a\n@ NS b.example.\na A 192.0.2.53\n"),
		}})

		wantNS := func(origin, names, glue string) {
			t.Helper()
			m := wantAnswer(t, n, "client", origin+" NS", "NOERROR "+names)
			if len(m.Extra) != 1 || !strings.HasSuffix(m.Extra[0].String(), "\t"+glue) {
				t.Errorf("%s: glue %v, want %s", origin, m.Extra, glue)
			}
		}

		wantNS("cluster.local.", "ns.dns.cluster.local.", self)
		wantNS("10.in-addr.arpa.", "ns.dns.cluster.local.", self)
		wantNS("corp.test.", "a.corp.test. b.example.", "192.0.2.53")
		wantAnswer(t, n, "client", "NS.dns.cluster.local. A", "NOERROR "+self)
		wantAnswer(t, n, "client", "ns.dns.cluster.local. AAAA", "NOERROR")
		wantAnswer(t, n, "client", "dns.cluster.local. A", "NOERROR")
		wantAnswer(t, n, "client", "x.dns.cluster.local. A", "NXDOMAIN")
		if err := z.Set("ns.dns", Record{Type: "A", Data: "10.96.0.10"}); err != nil {
			t.Fatal(err)
		}

		wantNS("cluster.local.", "ns.dns.cluster.local.", "10.96.0.10")
	})
}

// On a wildcard, a client gets the address that leads to it, in its family, and not the loopback address.
func TestNameServerOnWildcard(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		host, client := n.Host("server"), n.Host("client")
		s := &Server{
			network: host,
			ctx:     t.Context(),
			addrs:   []netip.AddrPort{netip.MustParseAddrPort("[::]:53"), netip.MustParseAddrPort("127.0.0.1:54")},
		}
		for from, want := range map[netip.Addr]netip.Addr{client.Addr(): host.Addr(), client.Addr6(): host.Addr6()} {
			if got := (nameServer{s, from}).reachableAddrs(); len(got) != 1 || got[0] != want {
				t.Errorf("for %v: %v, want %v", from, got, want)
			}
		}
	})
}
