package netpolicy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// admitting isolates pods of app for ingress, except from pods of from.
func admitting(t testing.TB, app, from string) NetworkPolicy {
	p := onlyFrom(t, app, from)
	p.Ingress[0].Ports = nil
	return p
}

// A connection that sends while it is forbidden goes on if it is allowed in time, and spends no limit. Otherwise it is
// reset, also while no Enforcer runs.
func TestResetsAreHeld(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s, w := newSite(t), siteWorld(sitePod(0, "web"), sitePod(1, "ok"))
	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	s.must(e.Apply(t.Context(), mustNew(t, w)))
	near, far := s.connectPods(1, 0)

	limited, closed := admitting(t, "web", "ok"), mustNew(t, w, admitting(t, "web", "no"))
	limited.Ingress[0].Limit = 1

	start := time.Now()
	s.must(e.Apply(t.Context(), closed))
	if deliversByte(near, far, false) {
		t.Fatal("a forbidden connection carries data")
	}

	s.must(e.Apply(t.Context(), mustNew(t, w, limited)))
	if time.Since(start) >= rules.HoldTime {
		t.Skip("the machine is too busy")
	}
	if !deliversByte(far, near, true) || !deliversByte(near, far, true) {
		t.Fatal("the connection does not go on")
	}
	if c, err := e.Counters(t.Context()); err != nil || c.Ingress != (DirectionCount{}) {
		t.Errorf("its packets have met the rule with the limit: %+v, %v", c.Ingress, err)
	}

	start = time.Now() // the time of the first cut does not count
	must(t, e.Apply(t.Context(), closed), e.Close())
	for range 2 * patience / time.Second {
		s.must(near.SetReadDeadline(time.Now().Add(time.Second / 2)))
		_, writeErr := near.Write([]byte("x"))
		if _, err := near.Read(make([]byte, 1)); errors.Is(errors.Join(writeErr, err), syscall.ECONNRESET) {
			if took := time.Since(start); took < rules.HoldTime-50*time.Millisecond { // the kernel's clock is coarse
				t.Errorf("reset after %v", took)
			}
			return
		}
	}
	t.Error("no reset")
}

// With the conntrack socket closed, each call that lists flows fails.
func TestWideningListsNoFlows(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1"})
	apply := func(app string) error {
		peer := sitePod(4, app)
		peer.Node = "node2"
		return e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), peer), onlyFrom(t, "web", "ok")))
	}
	must(t, apply("x"), e.owner.Conntrack.Close())
	s.canConnect(tcpFlow(addrs4[1], addrs4[16], 80), true) // an empty table is never read

	must(t, apply("y"), apply("ok"))
	if apply("x") == nil {
		t.Error("a lost label has not listed the flows")
	}
}

func TestResolvedWaitsForNoListing(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1"})
	w := siteWorld(sitePod(0, "web"), sitePod(1, "x"))
	only := Objects{ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, "a.example")}}

	e.cuts.lock <- struct{}{} // as during a listing, here the first
	applied := make(chan error, 1)
	go func() { applied <- e.Apply(t.Context(), newPolicies(t, w, only)) }()

	s.must(e.Resolved(t.Context(), "a.example", w.Pods[1].Addrs, time.Hour))
	s.expectConnect(true, 0, 1, 80)
	<-e.cuts.lock
	s.must(<-applied)
}

// A pod that comes is judged too, although its call does not wait for that.
func TestLatePodIsJudged(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true})
	policy, client, other := admitting(t, "web", "ok"), sitePod(1, "no"), sitePod(2, "web")
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(client, other), policy)))

	near, far := s.connectPods(1, 0)
	node, err := s.router.DialContext(t.Context(), "udp", "10.0.0.16:53")
	s.must(err)
	defer node.Close()

	w := siteWorld(client, other, sitePod(0, "web"))
	w.Nodes[0].Addrs = nil
	if !udpEchoes(node, true) {
		t.Fatal("the node does not reach its pod")
	}

	s.must(e.Apply(t.Context(), mustNew(t, w, policy)))
	awaitStats(t, e, func(st Stats) bool { return st.Cut > 0 })
	if n := e.Stats().Cut; deliversByte(near, far, false) || n != 1 {
		t.Errorf("the connection passes, or %d flows count as cut", n)
	}
}

// The named port of a pod that has gone still allows the connections to it.
func TestNamedPortOfAFormerPod(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true}
	client, server := sitePod(0, "web"), sitePod(1, "db")
	server.Ports = []clusterparts.PodPort{{Name: "sql", Port: 7000}, {Name: "admin", Port: 7001}}
	toPort := func(name string) NetworkPolicy {
		return NetworkPolicy{
			Namespace: "n1", Name: "out", PodSelector: mustSelector(t, "app=web"), Types: []Direction{Egress},
			Egress: []Rule{{Ports: []Port{{Name: name}}}},
		}
	}

	e := openEnforcer(t, cfg)
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(client, server), toPort("sql"))))
	near, far := s.connectPods(0, 1)
	s.must(e.Close())

	e = openEnforcer(t, cfg)
	for _, name := range []string{"sql", "admin"} {
		s.must(e.Apply(t.Context(), mustNew(t, siteWorld(client), toPort(name))))
		if want := name == "sql"; deliversByte(near, far, want) != want {
			t.Errorf("with the port %s, the connection should pass: %v", name, want)
		}
	}
}

// The table of v0.8.0 has no facts. A flow that may have been a former pod's stays, and one that was cut stays cut.
func TestFirstStartOverATableWithoutFacts(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true}
	ok, web := admitting(t, "web", "ok"), sitePod(0, "web")
	e := openEnforcer(t, cfg)
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(web, sitePod(1, "ok")), ok)))

	near, far := s.connectPodsAt(1, 0, 7000)
	cutNear, cutFar := s.connectPodsAt(1, 0, 7001)
	cut := conntrack.Tuple{
		Proto: conntrack.TCP,
		Src:   netip.MustParseAddrPort(cutNear.LocalAddr().String()),
		Dst:   netip.MustParseAddrPort(cutFar.LocalAddr().String()),
	}
	s.must(e.owner.Conntrack.SetMark(t.Context(), cut, nft.MarkPolicyRevoked, nft.MarkPolicyRevoked))

	old := compileForKernel(mustNew(t, siteWorld(web), ok), e.target)
	old.Sets = slices.DeleteFunc(old.Sets, func(set nft.Set) bool { return set.Name == rules.SetGroups })
	_, err := e.owner.Conn.Sync(t.Context(), old)
	s.must(err)

	for round := range 2 {
		s.must(e.Close())
		e = openEnforcer(t, cfg)
		s.must(e.Apply(t.Context(), mustNew(t, siteWorld(web), ok, admitting(t, "web", fmt.Sprint("x", round)))))
		if !deliversByte(near, far, true) || deliversByte(cutNear, cutFar, false) {
			t.Fatalf("start %d: a connection was lost, or a cut one passes", round)
		}
	}
}

// Conntrack takes the first packet that it sees for the client's. The first rules correct that by the sockets.
func TestFirstApplyAfterTheServerSpoke(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	client, server := s.connectPods(1, 0)

	tracking, err := nft.Open(nft.Config{NetNS: s.router.Path(), Table: "tracking"})
	s.must(err)
	defer tracking.Close()

	rule := nft.Rule{ID: "new", Exprs: nft.MatchCtBits(nft.CtState, nft.StateNew)}
	chain := nft.Chain{Name: "forward", Type: nft.Filter, Hook: nft.Forward, Rules: []nft.Rule{rule}}
	_, err = tracking.Sync(t.Context(), &nft.Plan{Table: "tracking", Chains: []nft.Chain{chain}})
	s.must(err)
	if !deliversByte(server, client, true) {
		t.Fatal("the connection does not work at first")
	}

	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), onlyFrom(t, "ok", "no"))))
	if !deliversByte(client, server, true) || !deliversByte(server, client, true) {
		t.Error("the connection stalls")
	}
}

// Names without a rule are limited, push out none that a rule needs, and go once no flow needs them.
func TestFactsAreBounded(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1"})
	only := Objects{ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, "a.example")}}
	s.must(e.Apply(t.Context(), newPolicies(t, siteWorld(sitePod(0, "web")), only)))

	addrs := []netip.Addr{netip.MustParseAddr("8.0.0.5")}
	s.must(e.Resolved(t.Context(), "a.example", addrs, time.Hour))
	for i := range 10 * maxFactsPerAddr {
		s.must(e.Resolved(t.Context(), fmt.Sprintf("x%d.example", i), addrs, time.Hour))
	}

	facts := e.past.factsOf(addrs[0])
	if len(facts) > maxFactsPerAddr || !slices.Contains(facts, nameFact("a.example")) {
		t.Errorf("there are %d facts, or the needed one is missing", len(facts))
	}

	expireAllNames(t, e)
	e.mu.Lock()
	e.flowWork.needsPrune = true
	e.mu.Unlock()
	s.must(e.judgeFlows(t.Context(), true))

	drift, err := e.Verify(t.Context())
	if left := s.readTable(nft.PolicyTable).Set(rules.SetPast + "4").Elements; len(left)+len(drift) > 0 || err != nil {
		t.Errorf("%d facts are left; %v, %v", len(left), drift, err)
	}
}

func expireAllNames(t *testing.T, e *Enforcer) {
	e.mu.Lock()
	e.queueNameChanges(e.names.removeExpired(time.Now().Add(24 * time.Hour)))
	seq := e.namesSeq
	e.mu.Unlock()
	must(t, e.commitUpTo(t.Context(), seq))
}

// Nobody has seen the answers from before the first rules, so a connection stays while a name could allow it.
func TestFirstRulesSpareWhatANameMayAllow(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	near, far := s.connectPods(0, 1)

	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true})
	for _, name := range []string{"x.a.example", "*.a.example", "b.example"} {
		only := Objects{ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, name)}}
		s.must(e.Apply(t.Context(), newPolicies(t, siteWorld(sitePod(0, "web")), only)))
		if want := name != "b.example"; deliversByte(near, far, want) != want {
			t.Fatalf("with %s, the connection should pass: %v", name, want)
		}
	}
}

// sendOnly opens a UDP flow between two addresses that nobody answers.
func (s *site) sendOnly(from, to netip.Addr, port uint16) (client, server net.Conn) {
	target := netip.AddrPortFrom(to, port).String()
	l, err := s.hosts[to].ListenPacket(s.t.Context(), "udp", target)
	s.must(err)
	client, err = s.hosts[from].DialContext(s.t.Context(), "udp", target)
	s.must(err)

	s.t.Cleanup(func() { client.Close(); l.Close() })
	return client, l.(*net.UDPConn)
}

// A flow without a reply outlasts its name, its peer and a restart, but not its rule. No new flow gains from that.
func TestUnansweredFlowsHaveAPast(t *testing.T) {
	t.Parallel()
	for family := range 2 {
		s := newSite(t)
		cfg := Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true}
		web, metrics, remote := sitePod(0, "web"), sitePod(1, "x"), sitePod(2, "ok")
		remote.Node = "node2"

		e := openEnforcer(t, cfg)
		apply := func(name, app string, pods ...clusterparts.Pod) {
			s.must(e.Apply(t.Context(), newPolicies(t, siteWorld(pods...), Objects{
				Policies:        []NetworkPolicy{admitting(t, "web", app)},
				ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, name)},
			})))
		}
		opener := func(port uint16) (expect func(when string, want bool)) {
			out, outside := s.sendOnly(web.Addrs[family], metrics.Addrs[family], port)
			in, inside := s.sendOnly(remote.Addrs[family], web.Addrs[family], port)
			return func(when string, want bool) {
				toName, fromPod := deliversByte(out, outside, want), deliversByte(in, inside, want)
				if toName != want || fromPod != want {
					t.Fatalf("family %d, %s: to the name: %v, from the pod: %v", family, when, toName, fromPod)
				}
			}
		}

		apply("a.example", "ok", web, remote)
		s.must(e.Resolved(t.Context(), "a.example", metrics.Addrs, time.Hour))
		expectOld, expectNew := opener(7000), opener(7001)
		expectOld("at first", true)

		expireAllNames(t, e)
		apply("a.example", "ok", web)
		expectOld("without the name and the pod", true)
		expectNew("a new flow", false)
		expectNew("its second datagram", false)

		s.must(e.Close())
		e = openEnforcer(t, cfg)
		apply("a.example", "ok", web)
		expectOld("after a restart", true)

		apply("b.example", "no", web)
		expectOld("without their rules", false)
		apply("a.example", "ok", web)
		expectOld("with their rules again", true)
	}
}
