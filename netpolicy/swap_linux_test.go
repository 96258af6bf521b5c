package netpolicy

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// New flows arrive continuously while policy sets are swapped that reach the same verdicts by different rules. The
// first packet of an allowed flow always passes, and that of a denied flow never does.
func TestSwapUnderFlood(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), KeepEstablished: true, OnClose: Remove})
	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))

	udp := func(lo, hi uint16) Port { return Port{Protocol: clusterparts.UDP, Port: lo, EndPort: hi} }
	var ps []*Policies
	for _, rule := range []Rule{
		{Peers: []Peer{{Pods: mustSelector(t, "app=ok")}}, Ports: []Port{udp(80, 0), udp(1000, 0)}},
		{Peers: []Peer{{Pods: mustSelector(t, "app=ok")}}, Ports: []Port{udp(80, 0), udp(2000, 0)}},
		{Peers: []Peer{{Pods: mustSelector(t, "app notin (no,web)")}}, Ports: []Port{udp(70, 80), udp(3000, 0)}},
		{Peers: []Peer{{Block: &Block{CIDR: netip.PrefixFrom(addrs4[17], 32)}}, {Block: &Block{CIDR: netip.PrefixFrom(addrs6[17], 128)}}}, Ports: []Port{udp(75, 80)}},
	} {
		p := onlyFrom(t, "web", "ok")
		p.Ingress = []Rule{rule}
		all := []NetworkPolicy{p}
		if len(ps)%2 == 1 {
			all = append(all, onlyFrom(t, "web", "other"))
		}
		ps = append(ps, mustNew(t, w, all...))
	}

	s.must(e.Apply(t.Context(), ps[0]))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var wg sync.WaitGroup
	var tried, passed [2]atomic.Int64
	for i, should := range []bool{true, false} {
		for _, addrs := range [][]netip.Addr{addrs4, addrs6} {
			to := netip.AddrPortFrom(addrs[16], 80).String()
			from := s.hosts[addrs[17+i]]

			timeout := 50 * time.Millisecond
			if should {
				timeout = patience
			}

			for range 4 {
				wg.Go(func() {
					for ctx.Err() == nil {
						c, err := from.DialContext(context.Background(), "udp", to)
						if err != nil {
							t.Error(err)
							return
						}

						tried[i].Add(1)
						_, _ = c.Write([]byte("x"))
						_ = c.SetReadDeadline(time.Now().Add(timeout))
						if _, err := c.Read(make([]byte, 9)); err == nil {
							passed[i].Add(1)
						}

						c.Close()
					}
				})
			}
		}
	}

	for i := 0; !t.Failed() && (i < scale.N(1000) || tried[0].Load() == 0 || tried[1].Load() == 0); i++ {
		s.must(e.Apply(t.Context(), ps[(i+1)%len(ps)]))
	}

	cancel()
	wg.Wait()
	t.Logf("%d of %d passed, %d of %d denied", passed[0].Load(), tried[0].Load(), passed[1].Load(), tried[1].Load())
	if lost := tried[0].Load() - passed[0].Load(); lost != 0 || passed[0].Load() == 0 || passed[1].Load() != 0 {
		t.Errorf("%d of %d lost that all policies allow, %d of %d passed that all deny",
			lost, tried[0].Load(), passed[1].Load(), tried[1].Load())
	}
}

// The kernel changes interval sets a moment before or after the other sets of a transaction. Hitting that moment takes
// more packets than TestSwapUnderFlood sends, so these get no answer: their flow stays new, and each of them is
// evaluated.
func TestSwapOfIntervalsUnderFlood(t *testing.T) {
	scale.Gate(t)

	pods := []Peer{{Pods: mustSelector(t, "app=ok")}}
	blocks := func(v4, v6 string) []Peer {
		return []Peer{
			{Block: &Block{CIDR: netip.MustParsePrefix(v4)}},
			{Block: &Block{CIDR: netip.MustParsePrefix(v6)}},
		}
	}

	port := []Port{{Protocol: clusterparts.UDP, Port: 90}}
	ports := []Port{{Protocol: clusterparts.UDP, Port: 85, EndPort: 95}}
	t.Run("ports", func(t *testing.T) {
		s := newSite(t)
		s.expectNoDenialInSwaps(s.hosts[addrs4[17]], Rule{Peers: pods, Ports: port}, Rule{Peers: pods, Ports: ports})
	})

	t.Run("blocks", func(t *testing.T) {
		s := newSite(t)
		s.expectNoDenialInSwaps(s.addOutside(), Rule{Ports: port},
			Rule{Peers: blocks("11.0.0.0/8", "fe00::/16"), Ports: port}, Rule{
				Peers: blocks("11.0.0.0/24", "fe00::/64"),
				Ports: ports,
			})
	})
}

// expectNoDenialInSwaps floods UDP port 90 of pod 0, while the rules take turns at allowing that.
func (s *site) expectNoDenialInSwaps(from *nstest.Host, rules ...Rule) {
	t, ctx := s.t, s.t.Context()
	var ps []*Policies
	for _, rule := range rules {
		p := onlyFrom(t, "web", "ok")
		p.Ingress = []Rule{rule}
		ps = append(ps, mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), p))
	}

	e := openEnforcer(t, Config{NetNS: s.router.Path(), KeepEstablished: true, OnClose: Remove})
	s.must(e.Apply(ctx, ps[0]))

	var conns []net.Conn
	for _, a := range []netip.Addr{addrs4[16], addrs6[16]} {
		to := netip.AddrPortFrom(a, 90).String()
		sink, err := s.hosts[a].ListenPacket(ctx, "udp", to)
		s.must(err)
		defer sink.Close()

		c, err := from.DialContext(ctx, "udp", to)
		s.must(err)
		defer c.Close()

		if !deliversByte(c, sink.(net.Conn), true) {
			t.Fatalf("nothing reaches %s", to)
		}

		conns = append(conns, c)
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			_, _ = conns[i%len(conns)].Write([]byte("x"))
		}
	})

	for i := range scale.N(10_000) {
		s.must(e.Apply(ctx, ps[(i+1)%len(ps)]))
	}

	counters, err := e.Counters(ctx)
	s.must(err)
	t.Logf("%d allowed", counters.Ingress.Allowed.Packets)
	if n := e.Stats().Repairs; n != 0 {
		t.Errorf("the kernel rejected %d changes", n)
	}
	if n := counters.Ingress.Denied.Packets; n != 0 {
		t.Errorf("%d denied that all policies allow", n)
	}
}
