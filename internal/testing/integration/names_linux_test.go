package integration

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// lookups is how many names are asked for, each with an address of its own.
var lookups = min(scale.N(1000), 10000)

func address(i int) netip.Addr { return netip.AddrFrom4([4]byte{8, 0, byte(i >> 8), byte(i)}) }

// startResolvers starts an upstream server, and a forwarder on the node that reports its answers to the enforcer.
func (s *testNode) startResolvers(e *netpolicy.Enforcer) {
	s.Helper()
	world, node := s.hosts["world"], s.hosts["node"]
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "example."})
	s.must(err)

	for i := range lookups {
		s.must(zone.Set(fmt.Sprintf("x%d.names", i), dns.Record{
			Type: "A",
			Data: address(i).String(),
			TTL:  time.Minute,
		}))
	}

	s.must(zone.Sync(0))
	far, err := dns.Open(dns.Config{
		Listen:  []string{addrs["world"][0].String() + ":53"},
		Routes:  map[string]dns.Source{"example.": zone},
		Network: world,
	})

	s.must(err)
	s.Cleanup(func() { far.Close() })

	forwarder, err := dns.NewForwarder(dns.ForwardConfig{Upstreams: far.Addrs(), Network: node})
	s.must(err)
	s.Cleanup(func() { forwarder.Close() })

	near, err := dns.Open(dns.Config{
		Listen: []string{gateway(addrs["client"][0]).String() + ":53"}, Network: node,
		Routes: map[string]dns.Source{".": forwarder}, Recursion: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
		Answered: func(ctx context.Context, _ netip.Addr, name string, addrs []netip.Addr, ttl time.Duration) error {
			return e.Resolved(ctx, name, addrs, ttl)
		},
	})

	s.must(err)
	s.Cleanup(func() { near.Close() })
}

// A pod that may only connect to a domain name resolves it and connects immediately. None of its packets may be
// rejected.
func TestNamesOpenBeforeTheAnswer(t *testing.T) {
	leak.Check(t)
	s := newTestNode(t)
	world, client := s.hosts["world"], s.hosts["client"]
	world.Addr("lo", "8.0.0.1/16")
	l, err := world.Listen(t.Context(), "tcp4", ":443")
	s.must(err)
	var wg sync.WaitGroup
	t.Cleanup(func() { l.Close(); wg.Wait() })

	wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	})

	e, err := netpolicy.Open(netpolicy.Config{
		NetNS: s.hosts["node"].Path(), Node: "node", PodLinks: podLinks, OnClose: netpolicy.Remove,
	})
	s.must(err)
	t.Cleanup(func() { e.Close() })

	all := new(clusterparts.Selector)
	policies, err := netpolicy.New(netpolicy.World{
		Namespaces: []clusterparts.Namespace{{Name: "n"}},
		Nodes:      []clusterparts.Node{{Name: "node", Addrs: []netip.Addr{gateway(addrs["client"][0])}}},
		Pods: []clusterparts.Pod{
			{Namespace: "n", Name: "client", Node: "node", Addrs: []netip.Addr{addrs["client"][0]}},
		},
	}, netpolicy.Objects{
		ClusterPolicies: []netpolicy.ClusterPolicy{
			{Name: "names", Tier: netpolicy.Admin, Subject: netpolicy.ClusterPeer{Namespaces: all},
				Egress: []netpolicy.ClusterRule{
					{Action: netpolicy.Accept, Peers: []netpolicy.ClusterPeer{{Nodes: all}}, Ports: []netpolicy.Port{{Protocol: clusterparts.UDP, Port: 53}}},
					{Action: netpolicy.Accept, Peers: []netpolicy.ClusterPeer{{DomainNames: []string{"*.names.example"}}}},
					{Action: netpolicy.Deny, Peers: []netpolicy.ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}}},
				}},
		},
	})

	s.must(err)
	s.must(e.Apply(t.Context(), policies))
	s.startResolvers(e)

	connect := func(ctx context.Context, a netip.Addr) error {
		c, err := client.DialContext(ctx, "tcp4", netip.AddrPortFrom(a, 443).String())
		if err == nil {
			c.Close()
		}
		return err
	}

	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()

	if connect(short, address(0)) == nil {
		t.Error("an address is open whose name nobody has asked for")
	}

	denied := func() uint64 {
		c, err := e.Counters(t.Context())
		s.must(err)
		return c.Egress.Denied.Packets
	}

	before := denied()
	ask := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return client.DialContext(ctx, network, gateway(addrs["client"][0]).String()+":53")
	}}

	var clients sync.WaitGroup
	const each = 8
	for first := range each {
		clients.Go(func() {
			for i := first; i < lookups; i += each {
				found, err := ask.LookupNetIP(t.Context(), "ip4", fmt.Sprintf("x%d.names.example.", i))
				if err != nil || len(found) != 1 || found[0] != address(i) {
					t.Errorf("x%d.names.example. has %v, %v", i, found, err)
					return
				}
				if err := connect(t.Context(), found[0]); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}

	clients.Wait()
	if n := denied() - before; n != 0 { // a client sends again what was dropped, and only takes longer
		t.Errorf("%d packets were refused", n)
	}
}
