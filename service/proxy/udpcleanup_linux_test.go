package proxy

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// A UDP client that reuses its source port moves to a live endpoint with its next packet.
func TestKernelUDP(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 2)
	p := l.open(Config{})
	for f, es := range [][]clusterparts.Endpoint{l.endpoints, l.endpoints6} {
		addr := []string{"10.96.0.1:53", "[fd96::1]:53"}[f]
		c := dialUDP(t, l.client, addr)
		expect := func(want clusterparts.Endpoint) {
			t.Helper()
			if got, err := askUDP(t, c); got != want.Addr.String() || err != nil {
				t.Fatalf("%s: %q answered, want %s: %v", addr, got, want.Addr, err)
			}
		}

		c.Write([]byte("before the rules: this makes an entry that is not translated"))
		l.set(p, web(es[0]))
		expect(es[0])
		l.set(p, web(es...))

		for range 20 {
			expect(es[0]) // a flow keeps its endpoint while that is serving
		}

		terminating := es[0]
		terminating.Ready, terminating.Terminating = false, true
		third := es[1] // a dummy: removing it triggers a cleanup, which must spare flows to serving endpoints
		third.Addr = third.Addr.Next()
		l.set(p, web(terminating, es[1], third))
		expect(es[0])
		l.set(p, web(terminating, es[1]))
		expect(es[0])
		l.set(p, web(es[1]))
		expect(es[1])
		l.set(p, web())
		if _, err := askUDP(t, c); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: without endpoints: %v, want refused", addr, err)
		}

		l.set(p, web(es[0]))
		expect(es[0])
		if err := p.Delete(t.Context(), "default/web"); err != nil {
			t.Fatal(err)
		}
	}

	if n := p.Stats().FlowsDeleted; n < 4 {
		t.Errorf("%d flows ended", n)
	}
}

// A failed cleanup of UDP flows is retried with the next change of any service, and spares endpoints that were added in
// the meantime.
func TestKernelUDPCleanupRetried(t *testing.T) {
	l := newLab(t, 3)
	p := l.open(Config{})
	k := p.plane.(*nftablesPlane)
	l.set(p, web(l.endpoints[0]))

	gone := dialUDP(t, l.client, "10.96.0.1:53")
	if got, err := askUDP(t, gone); got != "10.10.0.2" {
		t.Fatalf("%q answers, %v", got, err)
	}

	k.owner.Conntrack.Close()
	l.set(p, web(l.endpoints[1])) // flows cannot be listed now
	l.set(p, web(l.endpoints[1], l.endpoints[2]))
	var err error

	k.owner.Conntrack, err = conntrack.Open(conntrack.Config{NetNS: l.node.Path()})
	if err != nil {
		t.Fatal(err)
	}

	k.owner.AddCloser(k.owner.Conntrack)
	flows := map[string]net.Conn{} // by endpoint
	for range 100 {
		c := dialUDP(t, l.client, "10.96.0.1:53")
		if server, err := askUDP(t, c); err != nil {
			t.Fatal(err)
		} else {
			flows[server] = c
			if len(flows) == 2 {
				break
			}
		}
	}

	other := web(l.endpoints[0])
	other.Name, other.VIPs = "other", []netip.Addr{netip.MustParseAddr("10.96.0.9")}
	l.set(p, other)
	if n := p.Stats().FlowsDeleted; n != 1 {
		t.Errorf("%d flows ended, want only the one to the endpoint that is gone", n)
	}
	if got, err := askUDP(t, gone); got == "10.10.0.2" || err != nil {
		t.Errorf("the flow still leads to %q, %v", got, err)
	}
}

// One conntrack dump per family must cover all possibly stale flows, with the narrowest filter.
func TestConntrackFilters(t *testing.T) {
	at := netip.MustParseAddrPort
	port := func(n uint16) netip.AddrPort { return netip.AddrPortFrom(netip.Addr{}, n) }
	for _, c := range []struct {
		suspects []string
		want     []conntrack.Filter
	}{
		{nil, nil},
		{[]string{"10.96.0.1:53"}, []conntrack.Filter{{Dst: at("10.96.0.1:53")}}},
		{[]string{"[fd96::1]:53"}, []conntrack.Filter{{IPv6: true, Dst: at("[fd96::1]:53")}}},
		{[]string{"10.96.0.1:53", "10.96.0.1:54"}, []conntrack.Filter{{Dst: at("10.96.0.1:0")}}},
		{[]string{"10.96.0.1:53", "10.96.0.2:53", "[fd96::1]:53"}, []conntrack.Filter{{Dst: port(53)}, {IPv6: true, Dst: at("[fd96::1]:53")}}},
		{[]string{"10.96.0.1:53", "10.96.0.2:54", "10.96.0.3:53"}, []conntrack.Filter{{Dst: port(0)}}},
	} {
		s := udpCleanup{}
		for _, a := range c.suspects {
			s.scheduleAddr(at(a))
		}

		for i := range c.want {
			c.want[i].Proto = conntrack.UDP
		}

		if got := s.conntrackFilters(); !slices.Equal(got, c.want) {
			t.Errorf("%v: %+v, want %+v", c.suspects, got, c.want)
		}
	}
}
