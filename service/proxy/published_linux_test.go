package proxy

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// answers connects many times and returns the source address that each endpoint saw.
func (l *lab) answers(from *nstest.Host, addr string) map[string]string {
	l.t.Helper()
	got := map[string]string{}
	l.askRepeatedly(from, addr, 40, func(server, saw string) { got[server] = saw })
	return got
}

// TestUserspacePublished is TestKernelPublished in Userspace mode: the node owns the addresses and listens on them.
func TestUserspacePublished(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	for i := range l.endpoints {
		l.endpoints[i].Node = "there"
	}

	l.endpoints[0].Node = "here"
	for _, a := range []string{"10.96.0.1/32", "198.51.100.7/32", "198.51.100.8/32", "203.0.113.7/32"} {
		l.node.Addr("lo", a)
	}

	p, err := Open(Config{
		Mode:      Userspace,
		Network:   l.node,
		Node:      "here",
		Inside:    []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")},
		External:  []netip.Prefix{netip.MustParsePrefix("198.51.100.7/32")},
		NodeAddrs: []netip.Addr{netip.MustParseAddr("10.9.0.1"), netip.MustParseAddr("127.0.0.1")},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	s := web(l.endpoints...)
	s.Ports[0].NodePort = 30080

	// The second is not allowed.
	s.ExternalIPs = []netip.Addr{netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("198.51.100.8")}
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("203.0.113.8")}
	l.set(p, s)

	check := func(from *nstest.Host, addr string, want int) {
		t.Helper()
		if got := l.answers(from, addr); len(got) != want || got["10.10.0.2"] == "" {
			t.Errorf("%s to %s: %v, want %d", from.Name, addr, got, want)
		}
	}

	published := []string{"198.51.100.7:80", "203.0.113.7:80", "10.9.0.1:30080"}
	for _, a := range append(published, vip4) {
		for _, from := range []*nstest.Host{l.client, l.pods[0], l.node} {
			check(from, a, 3)
		}
	}

	check(l.node, "127.0.0.1:30080", 3)
	if _, _, err := askTCP(l.client, "198.51.100.8:80"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("an external address that is not allowed: %v", err)
	}

	// fd96::1 and 203.0.113.8, with two ports each, are not the node's.
	d, err := p.Verify(t.Context())
	if err != nil || len(d) != 4 || d[1].What != "+ listen TCP 203.0.113.8:80: this machine does not have the address" {
		t.Errorf("drift %v, %v", d, err)
	}

	if st := p.Stats(); st.Missing != 4 || st.Unserved != 1 {
		t.Errorf("%+v", st)
	}

	s.ExternalPolicy, s.HealthCheckNodePort = clusterparts.PolicyLocal, 30081
	l.set(p, s)
	l.wantHealth(
		`200 OK {"localEndpoints":1,"service":{"name":"web","namespace":"default"},"serviceProxyHealthy":true}`,
	)

	for _, a := range published {
		check(l.client, a, 1)
		check(l.pods[0], a, 3)
		check(l.node, a, 3)
	}

	check(l.client, vip4, 3)
	udp := func(from *nstest.Host) map[string]bool {
		t.Helper()
		got := map[string]bool{}
		for range 40 {
			c, err := from.DialContext(t.Context(), "udp", "203.0.113.7:53")
			if err != nil {
				t.Fatal(err)
			}
			if server, err := askUDP(t, c); err == nil {
				got[server] = true
			}
			c.Close()
		}

		return got
	}

	if out, in := udp(l.client), udp(l.pods[0]); len(out) != 1 || !out["10.10.0.2"] || len(in) != 3 {
		t.Errorf("UDP from outside: %v, from a pod: %v", out, in)
	}

	s.SourceRanges, s.Affinity = []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")}, time.Hour
	l.set(p, s)

	denied, dropped := p.Stats().Denied, p.Stats().Dropped
	if _, _, err := askTCP(l.client, "203.0.113.7:80"); !errors.Is(err, syscall.ECONNRESET) ||
		p.Stats().Denied != denied+1 {
		t.Errorf("from where nobody may come: %v, %+v", err, p.Stats())
	}

	c, err := l.client.DialContext(t.Context(), "udp", "203.0.113.7:53")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.Write([]byte("x"))
	for end := time.Now().Add(labTimeout); p.Stats().Dropped == dropped; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("a packet from where nobody may come is not dropped")
		}
	}

	if got := l.answers(l.pods[1], "203.0.113.7:80"); len(got) != 1 {
		t.Errorf("with affinity %v answered", got)
	}

	check(l.client, "198.51.100.7:80", 1)

	s.ExternalPolicy, s.HealthCheckNodePort, s.SourceRanges, s.Affinity = clusterparts.PolicyCluster, 0, nil, 0
	l.set(p, s)
	for _, a := range published {
		check(l.client, a, 3)
	}

	if err := p.Delete(t.Context(), s.Key()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := askTCP(l.client, published[1]); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("after Delete: %v", err)
	}
}

// TestKernelPublished sends real packets to external and load-balancer addresses and to node ports: from outside, from
// pods and from the node itself.
func TestKernelPublished(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	cfg := Config{
		Node: "here", Inside: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16"), netip.MustParsePrefix("fd10::/16")},
		External: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
		NodeAddrs: []netip.Addr{
			netip.MustParseAddr("10.9.0.1"),
			netip.MustParseAddr("fd09::1"),
			netip.MustParseAddr("127.0.0.1"),
			netip.IPv6Loopback(),
		},
	}

	cfg.Network = l.node
	p := l.open(cfg)
	for i := range l.endpoints {
		l.endpoints[i].Node, l.endpoints6[i].Node = "there", "there"
	}

	l.endpoints[0].Node, l.endpoints6[0].Node = "here", "here"
	s := web(slices.Concat(l.endpoints, l.endpoints6)...)
	s.Ports[0].NodePort = 30080

	// The second is the client's.
	s.ExternalIPs = []netip.Addr{netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("10.9.0.2")}
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("2001:db8::7")}
	l.set(p, s)

	ask := l.answers
	check := func(from *nstest.Host, addr string, want map[string]string) {
		t.Helper()
		if got := ask(from, addr); !maps.Equal(got, want) {
			t.Errorf("%s to %s: %v, want %v", from.Name, addr, got, want)
		}
	}

	v4 := []string{"198.51.100.7:80", "203.0.113.7:80", "10.9.0.1:30080"}
	v6 := []string{"[2001:db8::7]:80", "[fd09::1]:30080"}
	for _, a := range v4 { // masqueraded if the endpoint is on another node
		check(l.client, a, map[string]string{
			"10.10.0.2": "10.9.0.2",
			"10.10.1.2": "10.10.1.1",
			"10.10.2.2": "10.10.2.1",
		})

		check(l.pods[0], a, map[string]string{
			"10.10.0.2": "10.10.0.1",
			"10.10.1.2": "10.10.1.1",
			"10.10.2.2": "10.10.2.1",
		})

		check(l.node, a, map[string]string{
			"10.10.0.2": "10.10.0.1",
			"10.10.1.2": "10.10.1.1",
			"10.10.2.2": "10.10.2.1",
		})
	}

	for _, a := range v6 {
		check(l.client, a, map[string]string{"fd10::2": "fd09::2", "fd10:1::2": "fd10:1::1", "fd10:2::2": "fd10:2::1"})
	}

	check(l.client, vip4, map[string]string{
		"10.10.0.2": "10.9.0.2",
		"10.10.1.2": "10.10.1.1",
		"10.10.2.2": "10.10.2.1",
	})

	check(l.pods[0], vip4, map[string]string{
		"10.10.0.2": "10.10.0.1",
		"10.10.1.2": "10.10.0.2",
		"10.10.2.2": "10.10.0.2",
	})

	for _, a := range []string{"127.0.0.1:30080", "[::1]:30080"} { // in userspace
		if got := ask(l.node, a); len(got) != 3 {
			t.Errorf("%s: %v answered", a, got)
		}
	}

	if b, err := os.ReadFile("/proc/sys/net/ipv4/conf/all/route_localnet"); err != nil || string(b) != "0\n" {
		t.Errorf("route_localnet is %q, %v", b, err)
	}
	if parts := unservedFields(&s, &p.cfg); !slices.Equal(parts, []string{"spec.externalIPs"}) {
		t.Errorf("unserved %v", parts)
	}

	s.ExternalPolicy, s.HealthCheckNodePort = clusterparts.PolicyLocal, 30081
	l.set(p, s)
	l.wantHealth(
		`200 OK {"localEndpoints":1,"service":{"name":"web","namespace":"default"},"serviceProxyHealthy":true}`,
	)

	for _, a := range v4 {
		check(l.client, a, map[string]string{"10.10.0.2": "10.9.0.2"})
		check(l.pods[0], a, map[string]string{
			"10.10.0.2": "10.10.0.1",
			"10.10.1.2": "10.10.1.1",
			"10.10.2.2": "10.10.2.1",
		})
	}

	for _, a := range v6 {
		check(l.client, a, map[string]string{"fd10::2": "fd09::2"})
	}

	none := s
	none.Slices = nil
	l.set(p, none)
	l.wantHealth(`503 Service Unavailable {"localEndpoints":0,"service":{"name":"web","namespace":"default"},"serviceProxyHealthy":true}`)

	s.SourceRanges = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("10.10.0.0/16")}
	l.set(p, s)
	silent := func(from *nstest.Host, addr string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		var timeout net.Error
		if c, err := from.DialContext(ctx, "tcp", addr); !errors.As(err, &timeout) || !timeout.Timeout() {
			t.Errorf("%s: %v, %v, want silence", addr, c, err)
		}
	}

	silent(l.client, "203.0.113.7:80")
	silent(l.client, "[2001:db8::7]:80") // its family has no ranges
	silent(l.node, "203.0.113.7:80")     // its address is in no source range
	check(l.client, v4[0], map[string]string{"10.10.0.2": "10.9.0.2"})
	if got := ask(l.pods[0], "203.0.113.7:80"); len(got) != 3 {
		t.Errorf("from a range that may: %v", got)
	}

	s.SourceRanges = append(s.SourceRanges, netip.MustParsePrefix("10.9.0.2/32"), netip.MustParsePrefix("::/0"))
	l.set(p, s)
	check(l.client, "[2001:db8::7]:80", map[string]string{"fd10::2": "fd09::2"})
	check(l.client, "203.0.113.7:80", map[string]string{"10.10.0.2": "10.9.0.2"})

	if d, err := p.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("drift %v, %v", d, err)
	}

	cs, err := p.Counters(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	i := slices.IndexFunc(cs, func(c Counter) bool { return c.Addr.String() == "203.0.113.7:80" })
	if i < 0 || cs[i].Connections < 200 {
		t.Errorf("counters %+v", cs)
	}

	if err := p.Delete(t.Context(), s.Key()); err != nil {
		t.Fatal(err)
	}

	for _, set := range l.table(nft.ProxyTable).Sets {
		if len(set.Elements) > 0 && set.Name != "classes" && set.Name != "inside4" && set.Name != "inside6" {
			t.Errorf("left after Delete: %s: %v", set.Name, set.Elements)
		}
	}
}

// Clients of a family without pod networks are not taken for external ones.
func TestKernelInsideByFamily(t *testing.T) {
	l := newLab(t, 1)
	l.endpoints[0].Node, l.endpoints6[0].Node = "there", "there"
	l.set(l.open(Config{Node: "here", Inside: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")}}),
		web(l.endpoints[0], l.endpoints6[0]))
	for vip, want := range map[string]string{vip4: "10.10.0.1", vip6: "fd09::2"} {
		if _, saw, err := askTCP(l.client, vip); saw != want {
			t.Errorf("%s: the endpoint saw %s, want %s: %v", vip, saw, want, err)
		}
	}
}
