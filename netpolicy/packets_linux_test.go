package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Packets that spoof another pod's address reach neither pods nor the node, whether or not that pod has policies.
func TestSpoofedSources(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	t.Run("this kernel", func(t *testing.T) { testSpoofedSources(t, nft.RunningKernel()) })
	t.Run("rules for 5.10", func(t *testing.T) { testSpoofedSources(t, nft.KernelVersion{5, 10}) })
}

func testSpoofedSources(t *testing.T, kernel nft.KernelVersion) {
	s := newSite(t)
	var e *Enforcer
	s.must(s.router.Do(func() error {
		e = openEnforcer(t, Config{Node: "node1", LogDenied: true, OnClose: Remove})
		e.sourceCheck = rules.SourceCheckFor(kernel)
		return nil
	}))

	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")),
		NetworkPolicy{
			Namespace:   "n1",
			Name:        "web",
			PodSelector: mustSelector(t, "app=web"),
			Types:       []Direction{Ingress},
			Ingress:     []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=ok")}}}},
		})))

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	logged := make(chan Denial, 100)
	wg.Go(func() {
		for d, err := range e.Denied(ctx) {
			if err == nil && d.Spoofed {
				logged <- d
			}
		}
	})

	forger := s.hosts[addrs4[18]]
	for _, addrs := range [][]netip.Addr{addrs4, addrs6} {
		forger.Addr("node1", netip.PrefixFrom(addrs[17], addrs[17].BitLen()).String())
		in, err := s.hosts[addrs[16]].ListenPacket(ctx, "udp", netip.AddrPortFrom(addrs[16], 7000).String())
		s.must(err)
		defer in.Close()

		send := func(from netip.Addr, to netip.AddrPort, text string) {
			t.Helper()
			c, err := s.hosts[from].ListenPacket(ctx, "udp", netip.AddrPortFrom(addrs[17], 0).String())
			s.must(err)
			defer c.Close()
			_, err = c.WriteTo([]byte(text), net.UDPAddrFromAddrPort(to))
			s.must(err)
		}

		before, err := e.Counters(ctx)
		s.must(err)
		for range 5 {
			send(addrs[18], netip.AddrPortFrom(addrs[16], 7000), "forged")
			send(addrs[18], netip.AddrPortFrom(addrs[1], 53), "forged")
		}

		send(addrs[17], netip.AddrPortFrom(addrs[16], 7000), "true")
		b := make([]byte, 8)
		_ = in.SetReadDeadline(time.Now().Add(patience))
		if n, _, err := in.ReadFrom(b); err != nil || string(b[:n]) != "true" {
			t.Errorf("received %q, %v", b[:n], err)
		}
		if c, err := e.Counters(ctx); err != nil || c.Spoofed.Packets-before.Spoofed.Packets != 10 {
			t.Errorf("%+v, before %+v; %v", c, before, err)
		}
	}

	for end := time.After(patience); ; { // the log may have been opened late
		c, err := forger.ListenPacket(ctx, "udp", "10.0.0.17:0")
		s.must(err)
		_, _ = c.WriteTo([]byte("x"), net.UDPAddrFromAddrPort(netip.AddrPortFrom(addrs4[16], 7000)))
		c.Close()

		select {
		case d := <-logged:
			if d.Direction != "" || d.Src != "n1/p1" || !strings.HasSuffix(d.String(), ": the source is forged") {
				t.Errorf("%+v: %v", d, d)
			}
			return
		case <-end:
			t.Fatal("nothing was logged")
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// IPv6 neighbour discovery works even for fully isolated pods.
func TestNeighbourDiscovery(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t) // the neighbour caches are empty
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	closed := NetworkPolicy{
		Namespace:   "n1",
		Name:        "closed",
		PodSelector: mustSelector(t, ""),
		Types:       []Direction{Ingress, Egress},
	}

	p := mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), closed)
	s.must(e.Apply(t.Context(), p))
	for _, f := range []Flow{tcpFlow(addrs4[1], addrs4[16], 80), tcpFlow(addrs6[1], addrs6[16], 80)} {
		if !s.canConnect(f, true) {
			t.Errorf("the node does not reach its pod: %v", f)
		}
	}

	s.expectConnect(false, 0, 1, 80)

	// The plan allows no other ICMPv6 type.
	kernel := newSim(&p.Compile(Target{}).table)
	for kind := range 256 {
		kernel.packet(addrs6[16], addrs6[17], 58, 0)
		kernel.th[0] = byte(kind)
		for _, hook := range []string{rules.ChainForward, rules.ChainInput} {
			if pass, by := kernel.hook(hook); pass != (kind >= 133 && kind <= 137) {
				t.Errorf("%s: type %d: %v by %s", hook, kind, pass, by)
			}
		}

		kernel.net[7]-- // the node has routed it
		if pass, by := kernel.hook(rules.ChainForward); pass {
			t.Errorf("type %d passes the node by %s", kind, by)
		}
	}
}

// ICMP errors for an allowed flow reach a pod that denies all ingress.
func TestErrorsOfAllowedFlows(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addOutside()
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")),
		NetworkPolicy{
			Namespace:   "n1",
			Name:        "closed",
			PodSelector: mustSelector(t, "app=web"),
			Types:       []Direction{Ingress},
		})))

	for _, to := range []netip.Addr{
		addrs4[17],
		addrs6[17],
		netip.MustParseAddr("11.0.0.0"),
		netip.MustParseAddr("fe00::"),
	} {
		// Where nobody listens.
		c, err := s.hosts[addrs4[16]].DialContext(t.Context(), "udp", netip.AddrPortFrom(to, 9).String())
		s.must(err)
		defer c.Close()
		_, err = c.Write([]byte("x"))
		s.must(err)
		_ = c.SetReadDeadline(time.Now().Add(patience))
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%v: %v, want refused", to, err)
		}
	}
}

// A dry run blocks and cuts nothing, but counts and logs what it would deny.
func TestDryRun(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	s.addPod(3)

	var e *Enforcer
	s.must(s.router.Do(func() error {
		e = openEnforcer(t, Config{
			Node:        "node1",
			DryRun:      true,
			LogDenied:   true,
			OnClose:     Remove,
			PodPrefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.16/28")},
		})
		return nil
	}))

	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
	s.must(e.Apply(t.Context(), newPolicies(t, w, Objects{})))
	l, err := s.hosts[addrs4[16]].Listen(t.Context(), "tcp", "10.0.0.16:7000")
	s.must(err)
	defer l.Close()

	near, err := s.hosts[addrs4[18]].DialContext(t.Context(), "tcp", "10.0.0.16:7000")
	s.must(err)
	defer near.Close()

	far, err := l.Accept()
	s.must(err)
	defer far.Close()

	deny := ClusterPolicy{
		Name:    "no",
		Tier:    Admin,
		Subject: ClusterPeer{Namespaces: mustSelector(t, ""), Pods: mustSelector(t, "app=no")},
		Egress:  []ClusterRule{{Action: Deny, Peers: []ClusterPeer{{Namespaces: mustSelector(t, "")}}}},
	}

	s.must(e.Apply(t.Context(), newPolicies(t, w, Objects{
		Policies:        []NetworkPolicy{onlyFrom(t, "web", "ok")},
		ClusterPolicies: []ClusterPolicy{deny},
	})))
	if !deliversByte(near, far, true) || !deliversByte(far, near, true) {
		t.Error("an open connection was cut")
	}

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	logged := make(chan Denial, 1000)
	wg.Go(func() {
		for d, err := range e.Denied(ctx) {
			if err == nil {
				logged <- d
			}
		}
	})

	for len(logged) == 0 {
		s.expectConnect(true, 2, 0, 80) // denied at both ends
	}

	s.expectConnect(true, 3, 0, 80) // from an unassigned address in PodPrefixes
	c, err := e.Counters(ctx)
	s.must(err)

	n := c.Egress.Denied.Packets
	if n < 2 || c.Ingress.Denied.Packets < n || c.Unknown.Packets == 0 || c.Cut.Packets != 0 || e.Stats().Cut != 1 {
		t.Errorf("%+v, %+v", c, e.Stats())
	}

	want := "[Admin ClusterNetworkPolicy no] [NetworkPolicy n1/web-from-ok]"
	var got []string
	for _, by := range c.ByPolicies {
		got = append(got, fmt.Sprint(by.Policies))
		if by.Denied.Packets < n {
			t.Errorf("%+v", by)
		}
	}

	if strings.Join(got, " ") != want {
		t.Errorf("%v, want %s", got, want)
	}

	if d := <-logged; d.Decision.Allow || d.Flow.Proto != clusterparts.TCP {
		t.Errorf("%+v", d)
	}
}

// Random policies are checked with real packets: every flow between five pods, two nodes and an external address, over
// TCP and UDP, IPv4 and IPv6. They are enforced on the node, where each world replaces the previous one, and inside
// each pod. An iteration takes three seconds.
func TestKernelAgainstEvaluator(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, inside := range []bool{false, true} {
		t.Run(fmt.Sprint("inside=", inside), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			for i := 3; i < sitePods; i++ {
				s.addPod(i)
			}

			s.addHost("node2", addrs4[2], addrs6[2])
			s.addOutside()

			denied, all := 0, 0
			var e enforcerGroup
			for seed := range scale.Seeds(t, 2) {
				g := newGenerator(seed)
				flows := s.allFlows()
				var w World
				var o Objects

				var p *Policies
				isDenied := func(f Flow) bool { return s.hosts[f.Src.Addr()] != s.router && !p.Allowed(f).Allow }
				for p == nil || !slices.ContainsFunc(flows, isDenied) { // skip worlds that allow everything
					w, o = g.kernelWorld(), g.objects()
					p = policiesWithNames(t, w, o, g.resolved())
				}

				if e == nil {
					e = s.openEnforcers(inside, Config{OnClose: Remove}, w.Pods...)
				}

				s.must(e.apply(t.Context(), p))
				for _, h := range s.hosts {
					s.flushConntrack(h)
				}

				denied += s.compareWithEvaluator(p, flows, fmt.Sprintf("seed %d", seed))
				all += len(flows)
				if t.Failed() {
					t.Fatalf("%s\n%s", describeInput(w, o), p.Compile(e[0].target))
				}

				if inside { // the pods have other names in the next world
					for _, e := range e {
						s.must(e.Close())
					}
					e = nil
				}
			}

			if denied == 0 || denied == all {
				t.Errorf("%d of %d flows are denied", denied, all)
			}

			t.Logf("%d of %d flows denied", denied, all)
		})
	}
}

// withoutLocalSets removes the elements that do not follow from the policies from a table that was read.
func withoutLocalSets(table *nft.Plan) *nft.Plan {
	for _, s := range append(rules.LinkSets(), rules.OwnerSet(nft.IPv4), rules.OwnerSet(nft.IPv6)) {
		table.Set(s.Name).Elements = nil
	}
	for _, f := range nft.IPFamilies {
		table.Set(rules.PastSet(f).Name).Elements = nil
		table.Set(rules.FormerSet(f).Name).Elements = nil
	}
	return table
}

// compileForKernel returns the table that an Enforcer writes on this machine.
func compileForKernel(p *Policies, t Target) *nft.Plan {
	plan := snapshotOf(p).compilePlan(rules.Target(t), rules.SourceCheckFor(nft.RunningKernel()))
	return plan
}
