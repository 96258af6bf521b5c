package netpolicy

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// isolateBothWays isolates pods of app in both directions, except for ingress on port 80 from pods of from.
func isolateBothWays(t testing.TB, app, from string) NetworkPolicy {
	p := onlyFrom(t, app, from)
	p.Types = []Direction{Ingress, Egress}
	return p
}

// In-pod enforcement allows only pod-local traffic until the policies include the pod. Addresses that the pod does not
// own are always blocked.
func TestInsideFailsClosed(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	web, ok := sitePod(0, "web"), sitePod(1, "ok")
	inside := s.hosts[addrs4[16]]
	e := openEnforcer(t, Config{NetNS: inside.Path(), Pods: []string{web.Key()}, Node: "node1", OnClose: Remove})

	lo := []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback()}
	for _, a := range lo {
		s.hosts[a] = inside
		s.startServers(inside, a)
	}

	within := func(when string) {
		t.Helper()
		for _, f := range []Flow{
			tcpFlow(lo[0], lo[0], 80),
			tcpFlow(lo[1], lo[1], 80),
			tcpFlow(addrs4[16], addrs4[16], 80),
			tcpFlow(addrs6[16], addrs6[16], 80),
		} {
			if !s.canConnect(f, true) {
				t.Errorf("%s: %v does not pass", when, f)
			}
		}
	}

	policies := []NetworkPolicy{isolateBothWays(t, "web", "ok")}
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(ok), policies...)))
	s.expectConnect(false, 1, 0, 80)
	s.expectConnect(false, 0, 1, 80)
	within("before the pod is known")
	web.Node = ""
	s.must(e.Add(t.Context(), web))
	web.Node = "node1"
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 1, 0, 81)
	s.expectConnect(false, 2, 0, 80)
	s.expectConnect(false, 0, 1, 80)
	s.expectConnect(true, 1, 2, 80) // other pods are not filtered here
	within("isolated")
	before := e.Stats().Commits
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(web, ok, sitePod(2, "no"), sitePod(3, "no")), policies...)))
	if n := e.Stats().Commits - before; n != 0 {
		t.Errorf("%d transactions for pods that no policy there speaks of", n)
	}

	for _, a := range []netip.Addr{addrs4[1], addrs6[1]} {
		if !s.canConnect(tcpFlow(a, addrs4[16], 80), true) {
			t.Error("the node does not reach its pod")
		}
	}

	c, err := e.Counters(t.Context())
	s.must(err)
	if c.Unknown.Packets == 0 || c.Ingress.Denied.Packets == 0 || c.Ingress.Allowed.Packets == 0 ||
		c.Egress.Denied.Packets == 0 {
		t.Errorf("%+v", c)
	}

	// With an address of its own choice, and without any policy.
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(web, ok))))
	s.expectConnect(true, 0, 1, 80)
	inside.Addr("node1", "10.0.0.30/32")
	s.must(s.router.AddRouteDev(netip.PrefixFrom(addrs4[30], 32), "pod0"))
	s.hosts[addrs4[30]] = inside
	s.startServers(inside, addrs4[30])
	if s.canConnect(tcpFlow(addrs4[17], addrs4[30], 80), false) {
		t.Error("an address that is no pod's is reached")
	}

	unknown := c.Unknown.Packets
	u, err := inside.ListenPacket(t.Context(), "udp", "10.0.0.30:0")
	s.must(err)
	defer u.Close()

	to := netip.AddrPortFrom(addrs4[17], 53)
	if _, err := u.(interface {
		WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
	}).WriteToUDPAddrPort([]byte("x"), to); err == nil {
		t.Error("an address that is no pod's sends")
	}
	if c, err := e.Counters(t.Context()); err != nil || c.Unknown.Packets <= unknown {
		t.Errorf("%+v %v", c, err)
	}

	if ds, err := e.Verify(t.Context()); err != nil || len(ds) > 0 {
		t.Errorf("%v %v", ds, err)
	}
}

// Pods on one bridge bypass the node's rules, but are filtered inside. Neighbour discovery works, and link-local
// addresses are blocked.
func TestInsideOnBridge(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	n := nstest.NewWithNetfilter(t)

	bridge := n.Switch("br")
	s := &site{t: t, net: n, hosts: map[netip.Addr]*nstest.Host{}}
	for i := range 3 {
		h := n.Host(fmt.Sprint("pod", i))
		n.Link(bridge, h, "", addrs4[16+i].String()+"/24", "", addrs6[16+i].String()+"/64")
		s.hosts[addrs4[16+i]], s.hosts[addrs6[16+i]] = h, h
		s.startServers(h, netip.IPv6Unspecified())
	}

	var local netip.Addr
	s.must(s.hosts[addrs4[16]].Do(func() error {
		link, err := net.InterfaceByName("br")
		if err != nil {
			return err
		}

		all, err := link.Addrs()
		for _, a := range all {
			if p, _ := netip.ParsePrefix(a.String()); p.Addr().IsLinkLocalUnicast() {
				local = p.Addr().WithZone("br")
			}
		}

		return err
	}))

	around := tcpFlow(addrs6[17], local, 80)
	if !s.canConnect(around, true) {
		t.Fatalf("%v does not work without policies", local)
	}

	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
	s.must(s.openEnforcers(true, Config{OnClose: Remove}, w.Pods...).apply(t.Context(),
		mustNew(t, w, onlyFrom(t, "web", "ok"))))
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 1, 0, 81)
	s.expectConnect(false, 2, 0, 80)
	s.expectConnect(true, 2, 1, 81)
	if s.canConnect(around, false) {
		t.Errorf("%v leads around policies", local)
	}
}

// What is denied inside a pod is logged there; a dry run lets it pass.
func TestInsideDenied(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	pods := []clusterparts.Pod{sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")}
	e := s.openEnforcers(true, Config{DryRun: true, LogDenied: true, OnClose: Remove}, pods[0])[0]
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(pods...), isolateBothWays(t, "web", "ok"))))
	ctx, cancel := context.WithCancel(t.Context())
	logged := make(chan Denial, 1000)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	wg.Go(func() {
		for d, err := range e.Denied(ctx) {
			if err == nil {
				logged <- d
			}
		}
	})

	for _, d := range []struct {
		direction Direction
		from, to  int
	}{{Ingress, 2, 0}, {Egress, 0, 2}} {
		for end := time.Now().Add(patience); ; {
			s.expectConnect(true, d.from, d.to, 80)
			if len(logged) > 0 {
				x := <-logged
				if x.Direction == d.direction && x.Src == pods[d.from].Key() && x.Dst == pods[d.to].Key() &&
					strings.Contains(x.String(), "isolated") {
					break
				}
			}

			if time.Now().After(end) {
				t.Fatalf("%s was not logged", d.direction)
			}
		}
	}

	if c, err := e.Counters(ctx); err != nil || c.Ingress.Denied.Packets == 0 || c.Egress.Denied.Packets == 0 {
		t.Errorf("%+v %v", c, err)
	}
}

// Where a service's address is translated inside the pod, policy sees the pod that was chosen, and the pod itself too.
func TestInsideThroughVIP(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	vips := map[netip.Addr]netip.Addr{
		netip.MustParseAddr("10.96.0.1"): addrs4[16],
		netip.MustParseAddr("10.96.0.2"): addrs4[17],
	}
	inside := s.hosts[addrs4[16]]
	proxy, err := nft.Open(nft.Config{NetNS: inside.Path(), Table: "vip"})
	s.must(err)
	defer proxy.Close()

	dnat := nft.Chain{Name: "dnat", Type: nft.Nat, Hook: nft.Output, Priority: nft.PriorityDNAT}
	for vip, to := range vips {
		dnat.Rules = append(dnat.Rules, nft.Rule{ID: vip.String(), Exprs: append(nft.IPv4.Match(),
			nft.IPv4.DstAddr(nft.R1), nft.Compare(nft.Eq, nft.R1, string(nft.Bytes(nil).Addr(vip))),
			nft.LoadData(nft.R2, string(nft.Bytes(nil).Addr(to))), nft.LoadData(nft.R3, nft.U16(80)),
			nft.IPv4.DNAT(nft.R2, nft.R3))})
	}

	_, err = proxy.Sync(t.Context(), &nft.Plan{Table: "vip", Chains: []nft.Chain{dnat}})
	s.must(err)
	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"))
	e := s.openEnforcers(true, Config{OnClose: Remove}, w.Pods[0])[0]
	out := NetworkPolicy{
		Namespace:   "n1",
		Name:        "out",
		PodSelector: mustSelector(t, "app=web"),
		Types:       []Direction{Ingress, Egress},
		Egress:      []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=ok")}}, Ports: []Port{{Port: 80}}}},
	}

	none := out
	none.Egress = nil
	deny := ClusterPolicy{Name: "no", Tier: Admin, Subject: ClusterPeer{Namespaces: mustSelector(t, "")},
		Ingress: []ClusterRule{{Action: Deny, Peers: []ClusterPeer{{Namespaces: mustSelector(t, "")}}}}}
	for _, c := range []struct {
		name          string
		o             Objects
		itself, other bool
	}{
		{"allowed", Objects{Policies: []NetworkPolicy{out}}, true, true},
		{"not allowed", Objects{Policies: []NetworkPolicy{none}}, true, false},
		{"denied to itself", Objects{Policies: []NetworkPolicy{out}, ClusterPolicies: []ClusterPolicy{deny}}, false, true},
	} {
		s.must(e.Apply(t.Context(), newPolicies(t, w, c.o)))
		for vip, to := range vips {
			want := c.other
			if to == addrs4[16] {
				want = c.itself
			}
			if got := s.canConnect(tcpFlow(addrs4[16], vip, 8000), want); got != want {
				t.Errorf("%s: through the VIP to %v: %v, want %v", c.name, to, got, want)
			}
		}
	}
}
