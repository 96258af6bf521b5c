package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// An established flow that a new policy forbids is cut: both TCP ends are reset and UDP is blocked. It survives
// with KeepEstablished.
func TestCut(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for i := range 4 {
		cut, inside := i%2 == 1, i/2 == 1
		t.Run(fmt.Sprintf("cut=%v,inside=%v", cut, inside), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)

			w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
			if !inside { // the node is identified by its hook, whatever its address
				w.Nodes[0].Addrs = w.Nodes[0].Addrs[:2]
			}

			e := s.openEnforcers(inside, Config{KeepEstablished: !cut, OnClose: Remove}, w.Pods...)
			open := onlyFrom(t, "web", "ok")
			open.Ingress[0].Ports = nil
			s.must(e.apply(t.Context(), mustNew(t, w, open)))

			l, err := s.hosts[addrs4[16]].Listen(t.Context(), "tcp", "10.0.0.16:7000")
			s.must(err)
			defer l.Close()

			server := make(chan net.Conn, 2)
			var wg sync.WaitGroup
			wg.Go(func() {
				for {
					c, err := l.Accept()
					if err != nil {
						return
					}
					server <- c
				}
			})
			defer wg.Wait()
			defer l.Close()

			dial := func(host int, network, to string) net.Conn {
				c, err := s.hosts[addrs4[16+host]].DialContext(t.Context(), network, to)
				s.must(err)
				t.Cleanup(func() { c.Close() })
				return c
			}

			tcp := dial(1, "tcp", "10.0.0.16:7000")
			far := <-server
			defer far.Close()

			udp := dial(1, "udp", "10.0.0.16:53")
			node, err := s.router.DialContext(t.Context(), "tcp", "10.0.0.16:7000")
			s.must(err)
			defer node.Close()

			farNode := <-server
			defer farNode.Close()

			if !udpEchoes(udp, true) || !deliversByte(tcp, far, true) || !deliversByte(node, farNode, true) {
				t.Fatal("the flows do not work at first")
			}

			s.must(e.apply(t.Context(), mustNew(t, w, onlyFrom(t, "web", "no"))))
			if got := udpEchoes(udp, !cut); got == cut {
				t.Errorf("UDP passes: %v", got)
			}
			if got := deliversByte(tcp, far, !cut); got == cut {
				t.Errorf("TCP passes: %v", got)
			}

			if cut {
				// Each end is reset on its next packet.
				_, _ = far.Write([]byte("x"))
				for name, c := range map[string]net.Conn{"client": tcp, "server": far} {
					_ = c.SetReadDeadline(time.Now().Add(patience))
					_, err := c.Read(make([]byte, 1))
					if err == nil || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, io.EOF) {
						t.Errorf("%s: %v, want a reset", name, err)
					}
				}

				if n := e[0].Stats().Cut; n < 2 {
					t.Errorf("%d flows cut", n)
				}
			}

			if !deliversByte(node, farNode, true) || !deliversByte(farNode, node, true) {
				t.Error("the node was cut off its own pod")
			}

			s.must(e.apply(t.Context(), mustNew(t, w, open)))
			if !udpEchoes(udp, true) {
				t.Error("UDP does not pass again")
			}
		})
	}
}

// For traffic to a VIP, policies see the chosen pod and the real client: they apply after DNAT and before masquerading.
// A pod can reach itself through a service.
func TestThroughVIP(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	vip := netip.MustParseAddr("10.96.0.1")
	proxy, err := nft.Open(nft.Config{NetNS: s.router.Path(), Table: "vip"})
	s.must(err)
	defer proxy.Close()

	_, err = proxy.Sync(t.Context(), &nft.Plan{Table: "vip", Chains: []nft.Chain{
		{
			Name:     "dnat",
			Type:     nft.Nat,
			Hook:     nft.Prerouting,
			Priority: nft.PriorityDNAT,
			Rules: []nft.Rule{{ID: "vip", Exprs: append(nft.IPv4.Match(),
				nft.IPv4.DstAddr(nft.R1), nft.Compare(nft.Eq, nft.R1, string(nft.Bytes(nil).Addr(vip))),
				nft.LoadData(nft.R2, string(nft.Bytes(nil).Addr(addrs4[16]))), nft.LoadData(nft.R3, nft.U16(80)),
				nft.IPv4.DNAT(nft.R2, nft.R3))}},
		},
		{Name: "snat", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT, Rules: []nft.Rule{{ID: "all", Exprs: []nft.Expr{nft.Masquerade}}}},
	}})

	s.must(err)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	p := mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), onlyFrom(t, "web", "ok"))
	s.must(e.Apply(t.Context(), p))

	for pod, want := range []bool{true, true, false} {
		f := tcpFlow(addrs4[16+pod], vip, 8000)
		if got := s.canConnect(f, want); got != want {
			t.Errorf("pod %d through the VIP: %v, want %v", pod, got, want)
		}
	}

	// A flow through the VIP is matched by its backend pod.
	c, err := s.hosts[addrs4[17]].DialContext(t.Context(), "udp", "10.96.0.1:8000")
	s.must(err)
	defer c.Close()

	open := onlyFrom(t, "web", "ok")
	open.Ingress[0].Ports = []Port{{Protocol: clusterparts.UDP}}
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), open)))
	if !udpEchoes(c, true) {
		t.Error("UDP through the VIP does not pass")
	}

	s.must(e.Apply(t.Context(), p))
	if udpEchoes(c, false) || e.Stats().Cut == 0 {
		t.Error("UDP through the VIP was not cut")
	}

	// A ClusterPolicy can deny hairpin traffic, which a NetworkPolicy always allows.
	deny := ClusterPolicy{Name: "no", Tier: Admin, Subject: ClusterPeer{Namespaces: mustSelector(t, "")},
		Ingress: []ClusterRule{{Action: Deny, Peers: []ClusterPeer{{Namespaces: mustSelector(t, "")}}}}}
	s.must(e.Apply(t.Context(), newPolicies(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), Objects{
		Policies:        []NetworkPolicy{onlyFrom(t, "web", "ok")},
		ClusterPolicies: []ClusterPolicy{deny},
	})))
	if s.canConnect(tcpFlow(addrs4[16], vip, 8000), false) {
		t.Error("a pod reaches itself through the VIP, though a policy of the cluster denies it")
	}
}

// A table that allows a flow does not revive it after another table has cut it.
func TestTwoEnforcersWithCut(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"))
	strict := openEnforcer(t, Config{NetNS: s.router.Path()})
	lax := openEnforcer(t, Config{NetNS: s.router.Path(), Table: "other"})
	s.must(strict.Apply(t.Context(), mustNew(t, w)))

	udp, err := s.hosts[addrs4[17]].DialContext(t.Context(), "udp", "10.0.0.16:53")
	s.must(err)
	defer udp.Close()

	client, server := s.connectPods(1, 0)
	if !udpEchoes(udp, true) {
		t.Fatal("UDP does not pass at first")
	}

	s.must(strict.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "web", "no"))))
	s.must(lax.Apply(t.Context(), mustNew(t, w)))
	if udpEchoes(udp, false) || deliversByte(server, client, false) {
		t.Error("a flow that was cut passes")
	}

	// Both forbid the flows, and then the one that has cut them allows them again.
	s.must(lax.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "web", "no"))))
	s.must(strict.Apply(t.Context(), mustNew(t, w)))
	if udpEchoes(udp, false) || deliversByte(client, server, false) {
		t.Error("a flow passes that one table still forbids")
	}
}

// The first table of a node takes no established connection for a new one, whichever end sends next.
func TestFirstApplyKeepsConnections(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	client, server := s.connectPods(1, 0)

	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), onlyFrom(t, "ok", "no"))))
	if !deliversByte(server, client, true) || !deliversByte(client, server, true) {
		t.Error("the connection stalls")
	}
}

// connectPods returns both ends of a connection between two pods.
func (s *site) connectPods(from, to int) (client, server net.Conn) {
	s.t.Helper()
	return s.connectPodsAt(from, to, 7000)
}

func (s *site) connectPodsAt(from, to int, port uint16) (client, server net.Conn) {
	s.t.Helper()
	at := netip.AddrPortFrom(addrs4[16+to], port)
	l, err := s.hosts[at.Addr()].Listen(s.t.Context(), "tcp", at.String())
	s.must(err)
	s.t.Cleanup(func() { l.Close() })

	client, err = s.hosts[addrs4[16+from]].DialContext(s.t.Context(), "tcp", at.String())
	s.must(err)
	server, err = l.Accept()
	s.must(err)

	s.t.Cleanup(func() { client.Close(); server.Close() })
	return client, server
}

// A connection from pod 1 to pod 0 is cut by changes of policies and labels, and by nothing else.
func TestWhatCuts(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	allow := func(name, from string) NetworkPolicy {
		p := onlyFrom(t, "web", from)
		p.Name, p.Ingress[0].Ports = name, nil
		return p
	}

	web, client, relabelled, finished := sitePod(0, "web"), sitePod(1, "ok"), sitePod(1, "no"), sitePod(1, "ok")
	finished.Finished = true
	state := func(peer clusterparts.Pod, policies ...NetworkPolicy) *Policies {
		return mustNew(t, siteWorld(web, peer), policies...)
	}

	var restart *Policies
	absent, ok, no, unrelated := sitePod(2, "x"), allow("a", "ok"), allow("a", "no"), onlyFrom(t, "x", "y")
	anyone := allow("a", "ok")
	anyone.Ingress = append(anyone.Ingress, Rule{})
	dryRun, withoutWeb := &Policies{}, mustNew(t, siteWorld(client), no)
	for name, c := range map[string]struct {
		steps []*Policies // the connection begins after the first, which dryRun may precede
		stays bool
	}{
		"policy":                              {[]*Policies{state(client, ok), state(client, no)}, false},
		"policy with its pods":                {[]*Policies{mustNew(t, siteWorld()), state(client, no)}, false},
		"label":                               {[]*Policies{state(client, ok), state(relabelled, ok)}, false},
		"policy during a restart":             {[]*Policies{state(client, ok), restart, state(client, no)}, false},
		"isolated during a restart":           {[]*Policies{state(absent), restart, state(absent, ok)}, false},
		"stranger":                            {[]*Policies{state(absent), state(absent, ok)}, false},
		"gone, then forbidden":                {[]*Policies{state(client, ok), state(absent, ok), state(absent, no)}, false},
		"gone and forbidden during a restart": {[]*Policies{state(client, ok), restart, state(absent, no)}, false},
		"stranger at a restart":               {[]*Policies{state(absent, anyone), restart, state(absent, ok)}, false},
		"stranger after a dry run":            {[]*Policies{dryRun, state(absent, ok), restart, state(absent, ok)}, false},
		"cut, then gone":                      {[]*Policies{state(client, ok), state(relabelled, ok), state(absent, ok)}, false},
		"cut, then the server goes":           {[]*Policies{state(client, ok), state(client, no), withoutWeb}, false},
		"the server goes during a restart":    {[]*Policies{state(client, ok), state(client, no), restart, withoutWeb}, false},
		"brief state":                         {[]*Policies{state(client, ok), state(client, no), state(client, ok)}, true},
		"brief label":                         {[]*Policies{state(client, ok), state(relabelled, ok), state(client, ok)}, true},
		"brief state across a restart":        {[]*Policies{state(client, ok), state(client, no), restart, state(client, ok)}, true},
		"gone, then a brief state":            {[]*Policies{state(client, ok), state(absent, ok), state(absent, no), state(absent, ok)}, true},
		"gone, then two restarts":             {[]*Policies{state(client, ok), state(absent, ok), restart, state(absent, ok), restart, state(absent, ok)}, true},
		"gone during a dry run":               {[]*Policies{dryRun, state(client, ok), state(absent, ok), restart, state(absent, ok)}, true},
		"restart":                             {[]*Policies{state(client, ok), restart, state(client, ok)}, true},
		"finished":                            {[]*Policies{state(client, ok), state(finished, ok)}, true},
		"gone during a restart":               {[]*Policies{state(client, ok), restart, state(absent, ok)}, true},
		"gone, then another policy":           {[]*Policies{state(client, ok), state(absent, ok), state(absent, ok, unrelated)}, true},
		"gone, and a wider policy":            {[]*Policies{state(client, ok), state(absent, ok, allow("b", "no"))}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			cfg := Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true}
			first := cfg
			if c.steps[0] == dryRun {
				first.DryRun, c.steps = true, c.steps[1:]
			}

			e := openEnforcer(t, first)
			s.must(e.Apply(t.Context(), c.steps[0]))
			near, far := s.connectPods(1, 0)

			for _, p := range c.steps[1:] {
				if p == restart {
					s.must(e.Close())
					e = openEnforcer(t, cfg)
				} else {
					s.must(e.Apply(t.Context(), p))
				}
			}

			if got := deliversByte(near, far, c.stays); got != c.stays {
				t.Errorf("the connection passes: %v", got)
			}
		})
	}
}

// With the conntrack socket closed, each call that reads the table fails.
func TestChurnReadsNoFlows(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1"})
	apply := func(from string, pods ...clusterparts.Pod) error {
		w := siteWorld(append(pods, sitePod(0, "web"))...)
		return e.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "web", from), isolateDB(t)))
	}
	must(t, apply("ok"), e.owner.Conntrack.Close())
	s.canConnect(tcpFlow(addrs4[1], addrs4[16], 80), true) // an empty table is never read

	remote, finished := sitePod(4, "ok"), sitePod(1, "db")
	remote.Node, finished.Finished = "node2", true
	must(t, apply("ok"), apply("ok", remote, sitePod(1, "db")), apply("ok", finished), apply("ok"))
	if err := apply("no"); err == nil {
		t.Error("a new policy has not read the table")
	}
}

// The background may judge while the rest of a revision waits for its commit.
func TestHalfOfARevisionCutsNothingUntilTheRestIsCommitted(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s, ctx := newSite(t), t.Context()
	allow := onlyFrom(t, "web", "ok")
	allow.Ingress[0].Ports = nil
	tr := trackAll(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), Objects{})
	s.must(tr.Sync(1))

	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	s.must(e.Apply(ctx, tr.Policies()))
	s.connectPods(1, 0)

	s.must(tr.SetPolicy(onlyFrom(t, "web", "no")))
	s.must(e.applyPolicies(ctx, tr.Policies(), true))
	must(t, tr.SetPolicy(allow), tr.Sync(2))

	s.must(e.owner.Lock(ctx))
	committed := make(chan error, 1)
	go func() { committed <- e.applyPolicies(ctx, tr.Policies(), false) }()
	awaitStats(t, e, func(Stats) bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		return !e.isPartial
	})

	// A cut would wait for the table's lock.
	briefly, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	judged := e.judgeFlows(briefly, true)
	e.owner.Unlock()

	must(t, judged, <-committed)
	if n := e.Stats().Cut; n != 0 {
		t.Errorf("%d flows were cut", n)
	}
}

// Half of a revision cuts nothing, but a change that no Sync follows does.
func TestFollowCutsAtTheEndOfARevision(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	allow, isolate := onlyFrom(t, "web", "ok"), onlyFrom(t, "web", "no")
	allow.Ingress[0].Ports = nil
	tr := trackAll(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "ok")), Objects{})
	s.must(tr.Sync(1))

	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = e.Follow(ctx, tr) })
	defer wg.Wait()
	defer cancel()

	s.must(e.WaitRevision(ctx, 1))
	near, far := s.connectPods(1, 0)

	start := time.Now()
	s.must(tr.SetPolicy(isolate))
	awaitStats(t, e, func(st Stats) bool { return st.Policies == 1 })
	must(t, tr.SetPolicy(allow), tr.Sync(2), e.WaitRevision(ctx, 2))
	if time.Since(start) >= cutDelay {
		t.Skip("the machine is too busy")
	}
	if !deliversByte(near, far, true) {
		t.Fatal("half of a revision has cut the connection")
	}

	s.must(tr.SetPod(sitePod(1, "x")))
	awaitStats(t, e, func(st Stats) bool { return st.Cut == 1 })

	s.connectPods(0, 2)
	s.must(tr.SetPolicy(onlyFrom(t, "ok", "no")))
	awaitStats(t, e, func(st Stats) bool { return st.Policies == 3 })
	must(t, tr.Sync(3), e.WaitRevision(ctx, 3))
	if n := e.Stats().Cut; n != 2 {
		t.Errorf("%d flows are cut when the revision is in force", n)
	}
}
