package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// A pod's first packet is filtered by its policies, and unassigned addresses in PodPrefixes are dropped.
func TestAdd(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove,
		PodPrefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.16/28"), netip.MustParsePrefix("fd00::10/124")}})
	tr, err := NewTracker(TrackerConfig{})
	s.must(err)
	s.must(tr.SetNamespace(clusterparts.Namespace{Name: "n1"}))
	s.must(tr.SetPod(sitePod(1, "ok")))
	s.must(tr.SetPod(sitePod(2, "no")))
	s.must(tr.SetPolicy(onlyFrom(t, "web", "ok")))

	short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()

	if err := e.Add(short, sitePod(0, "web")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Add before any policies: %v", err)
	}

	var fault *clusterparts.FieldError
	if err := e.Add(short, clusterparts.Pod{Namespace: "n1", Name: "p0"}); !errors.As(err, &fault) ||
		fault.Path != "status.podIPs" {
		t.Errorf("Add of a pod without an address: %v", err)
	}

	s.must(tr.Sync(1))
	s.must(e.Apply(t.Context(), tr.Policies()))
	s.expectConnect(true, 1, 2, 81)
	s.expectConnect(false, 1, 0, 80) // to an unknown address
	s.expectConnect(false, 0, 1, 80) // from one
	web := sitePod(0, "web")
	web.Node = ""
	s.must(e.Add(t.Context(), web))
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 1, 0, 81)
	s.expectConnect(false, 2, 0, 80)
	s.expectConnect(true, 0, 1, 80)

	// The added pod survives snapshots that lack it, until it has appeared in one and is then removed.
	s.must(tr.SetPod(sitePod(3, "x")))
	s.must(e.Apply(t.Context(), tr.Policies()))
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 2, 0, 80)
	early := sitePod(0, "web")
	early.Addrs = nil // the store knows the pod, not yet its addresses
	s.must(tr.SetPod(early))
	s.must(e.Apply(t.Context(), tr.Policies()))
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 2, 0, 80)
	if n := e.Stats().Pinned; n != 1 {
		t.Errorf("%d pods are pinned", n)
	}

	there := sitePod(0, "web")
	slices.Reverse(there.Addrs) // the order of addresses does not matter
	s.must(tr.SetPod(there))
	s.must(e.Apply(t.Context(), tr.Policies()))
	if n := e.Stats().Pinned; n != 0 {
		t.Errorf("%d pods are pinned", n)
	}

	s.must(tr.DeletePod("n1/p0"))
	s.must(e.Apply(t.Context(), tr.Policies()))
	s.expectConnect(false, 1, 0, 80)

	s.must(e.Add(t.Context(), sitePod(0, "ok")))
	s.expectConnect(true, 1, 0, 81)
	s.must(e.Forget(t.Context(), "n1/p0"))
	s.must(e.Forget(t.Context(), "n1/p0"))
	s.expectConnect(false, 1, 0, 81)
	c, err := e.Counters(t.Context())
	s.must(err)
	if c.Unknown.Packets == 0 || c.Ingress.Denied.Packets == 0 || c.Ingress.Allowed.Packets == 0 ||
		c.Egress.Denied.Packets != 0 {
		t.Errorf("%+v", c)
	}

	if len(c.ByPolicies) > 0 {
		t.Errorf("counts of a class that is gone: %+v", c.ByPolicies)
	}
}

// An address is reused before the policies know that its old pod is gone, as after a node's restart. The added pod is
// still filtered by its own policies.
func TestAddTakesAddress(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	before, web, after := sitePod(0, "free"), sitePod(0, "web"), sitePod(0, "free")
	before.Name, after.Name = "a", "z"

	apply := func(pods ...clusterparts.Pod) {
		t.Helper()
		s.must(e.Apply(t.Context(), mustNew(t, siteWorld(append(pods, sitePod(2, "no"))...), onlyFrom(t, "web", "ok"))))
	}

	apply(before)
	s.expectConnect(true, 2, 0, 80)
	s.must(e.Add(t.Context(), web))
	s.expectConnect(false, 2, 0, 80)
	apply(before, web) // the first one is still there
	s.expectConnect(false, 2, 0, 80)
	if n := e.Stats().Pinned; n != 1 {
		t.Errorf("%d pods are pinned", n)
	}

	s.must(e.Add(t.Context(), after))
	s.expectConnect(true, 2, 0, 80)
	s.must(e.Forget(t.Context(), after.Key()))
	before.Addrs = nil
	apply(before, web)
	s.expectConnect(false, 2, 0, 80)
	if n := e.Stats().Pinned; n != 0 {
		t.Errorf("%d pods are pinned", n)
	}
}

// A pod that starts sending before its link is up leaks nothing if Add precedes the link, and its allowed packets
// arrive. The run without Add must leak, which shows that the test can detect it.
func TestSendsBeforeLinkIsUp(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, add := range []bool{true, false} {
		t.Run(fmt.Sprint("add=", add), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true})
			s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "no"), sitePod(1, "ok")), NetworkPolicy{
				Namespace:   "n1",
				Name:        "new",
				PodSelector: mustSelector(t, "app=new"),
				Types:       []Direction{Egress},
				Egress:      []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=ok")}}}},
			})))

			var wg sync.WaitGroup
			defer wg.Wait()

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			socket := func(addr netip.Addr, port uint16) net.PacketConn {
				c, err := s.hosts[addr].ListenPacket(ctx, "udp", netip.AddrPortFrom(addr, port).String())
				s.must(err)
				context.AfterFunc(ctx, func() { c.Close() })
				return c
			}

			var sent, got [2][2]atomic.Int64 // by family, and forbidden or allowed
			s.must(s.router.Down("pod2"))
			for family, addrs := range [][]netip.Addr{addrs4, addrs6} {
				from := socket(addrs[18], 0)
				for to := range 2 {
					in := socket(addrs[16+to], 7000)
					wg.Go(func() {
						for b := make([]byte, 8); ; got[family][to].Add(1) {
							if _, _, err := in.ReadFrom(b); err != nil {
								return
							}
						}
					})
				}

				wg.Go(func() {
					for ctx.Err() == nil {
						for to := range 2 { // errors are those of a link that is down
							_, _ = from.WriteTo([]byte("x"),
								net.UDPAddrFromAddrPort(netip.AddrPortFrom(addrs[16+to], 7000)))
							sent[family][to].Add(1)
						}
						time.Sleep(200 * time.Microsecond)
					}
				})
			}

			reach := func(n *[2][2]atomic.Int64, to int, least int64) {
				t.Helper()
				for end := time.Now().Add(patience); min(n[0][to].Load(),
					n[1][to].Load()) < least; time.Sleep(time.Millisecond) {
					if time.Now().After(end) {
						t.Fatalf("%d and %d packets, want %d", n[0][to].Load(), n[1][to].Load(), least)
					}
				}
			}

			reach(&sent, 1, 20)
			if add {
				s.must(e.Add(ctx, sitePod(2, "new")))
			}

			s.must(s.router.Up("pod2"))
			s.router.Addr("pod2", gateway6.String()) // went with the link, as the routes did
			for _, a := range []netip.Addr{addrs4[18], addrs6[18]} {
				s.must(s.router.AddRouteDev(netip.PrefixFrom(a, a.BitLen()), "pod2"))
			}

			reach(&got, 1, 50)
			if !add {
				reach(&got, 0, 1)
				return
			}

			time.Sleep(20 * time.Millisecond) // let the sockets drain
			if a, b := got[0][0].Load(), got[1][0].Load(); a+b > 0 {
				t.Errorf("%d and %d packets leaked", a, b)
			}
			if c, err := e.Counters(ctx); err != nil || c.Egress.Denied.Packets == 0 {
				t.Errorf("nothing was denied: %+v %v", c, err)
			}
		})
	}
}

func TestSetPodPrefixes(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true, OnClose: Remove})

	fault, ok := errors.AsType[*clusterparts.FieldError](e.SetPodPrefixes(t.Context(), []netip.Prefix{{}}))
	if !ok || fault.Path != "PodPrefixes[0]" {
		t.Errorf("an invalid prefix: %v", fault)
	}

	prefixes := []netip.Prefix{netip.MustParsePrefix("10.0.0.16/28"), netip.MustParsePrefix("fd00::10/124")}
	s.must(e.SetPodPrefixes(t.Context(), prefixes))
	p, err := New(World{
		Namespaces: []clusterparts.Namespace{{Name: "n1"}},
		Pods:       []clusterparts.Pod{sitePod(1, "a"), sitePod(2, "b")},
	}, Objects{})
	s.must(err)
	s.must(e.Apply(t.Context(), p))
	s.expectConnect(false, 1, 0, 80)
	s.must(e.SetPodPrefixes(t.Context(), nil))
	s.expectConnect(true, 1, 0, 80)
	s.must(e.SetPodPrefixes(t.Context(), prefixes))
	s.expectConnect(false, 0, 1, 80)
	s.expectConnect(true, 1, 2, 80)
	if drift, err := e.Verify(t.Context()); len(drift) > 0 || err != nil || e.Stats().Repairs > 0 {
		t.Errorf("drift %v, %v, %d repairs", drift, err, e.Stats().Repairs)
	}
}

func TestAddRefusesAPodThatItWouldNotGuard(t *testing.T) {
	t.Parallel()
	node := nstest.NewWithNetfilter(t).Router("node1")
	pod, onHost, finished := sitePod(0, "web"), sitePod(0, "web"), sitePod(0, "web")
	onHost.HostNetwork, finished.Finished = true, true

	for _, c := range []struct {
		cfg  Config
		pod  clusterparts.Pod
		path string
	}{
		{Config{Node: "node-1"}, pod, "spec.nodeName"},
		{Config{Pods: []string{"n1/other"}}, pod, "metadata.name"},
		{Config{Node: "node1"}, onHost, ""},
		{Config{Node: "node1"}, finished, ""},
	} {
		c.cfg.NetNS, c.cfg.OnClose = node.Path(), Remove
		e := openEnforcer(t, c.cfg)
		must(t, e.Apply(t.Context(), mustNew(t, World{})))

		err := e.Add(t.Context(), c.pod)
		if c.path == "" {
			must(t, err)
		} else if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != c.path {
			t.Errorf("got %v, want a fault in %s", err, c.path)
		}
		must(t, e.Close())
	}
}

func TestPinOfAHostNetworkPodEnds(t *testing.T) {
	t.Parallel()
	node := nstest.NewWithNetfilter(t).Router("node1")
	e := openEnforcer(t, Config{NetNS: node.Path(), Node: "node1", OnClose: Remove})
	onHost := sitePod(0, "web")
	onHost.HostNetwork = true

	must(t, e.Apply(t.Context(), mustNew(t, siteWorld(onHost))))
	must(t, e.Add(t.Context(), onHost))
	must(t, e.Apply(t.Context(), mustNew(t, siteWorld())))
	if n := e.Stats().Pinned; n != 0 {
		t.Errorf("%d pods are pinned", n)
	}
}

// Each case adds the pod web between its first rows and the others. The pod must stay isolated throughout.
func TestAddedPodStaysGuarded(t *testing.T) {
	t.Parallel()
	web := sitePod(0, "web")
	nowhere, elsewhere, finished, former := web, web, web, sitePod(0, "free")
	nowhere.Node, elsewhere.Node, finished.Finished, former.Name = "", "node-1", true, "former"

	type rows = []clusterparts.Pod
	for name, c := range map[string]struct {
		pinned rows // before web
		steps  []rows
	}{
		"its row has no node":          {steps: []rows{{}, {nowhere}, {web}}},
		"its row has another spelling": {steps: []rows{{}, {elsewhere}, {web}}},
		"its predecessor has finished": {steps: []rows{{finished}, {finished}, {}, {web}}},
		"its address has an older pin": {pinned: rows{former}, steps: []rows{{}, {web}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node := nstest.NewWithNetfilter(t).Router("node1")
			e := openEnforcer(t, Config{NetNS: node.Path(), Node: "node1", OnClose: Remove})

			for i, pods := range c.steps {
				must(t, e.Apply(t.Context(), mustNew(t, siteWorld(pods...), onlyFrom(t, "web", "ok"))))
				if i == 0 {
					for _, p := range append(c.pinned, web) {
						must(t, e.Add(t.Context(), p))
					}
				}

				e.mu.Lock()
				isGuarded := snapshotOf(e.applied).isGuardedAt(new(rules.Target(e.target)), web.Addrs[0])
				isOpen := e.applied.Allowed(tcpFlow(addrs4[17], web.Addrs[0], 80)).Allow
				e.mu.Unlock()

				if !isGuarded || isOpen {
					t.Errorf("step %d: guarded: %v, open: %v", i, isGuarded, isOpen)
				}
			}

			if n := e.Stats().Pinned; n != 0 {
				t.Errorf("%d pods are pinned", n)
			}
		})
	}
}
