package netpolicy

import (
	"context"
	"errors"
	"fmt"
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

// listenOutside gives the host outside a network of addresses, 8.0.0.0/16, and a listener on all of them.
func (s *site) listenOutside(port string) net.Listener {
	out := s.addOutside()
	out.Addr("lo", "8.0.0.1/16")
	s.must(s.router.AddRoute(netip.MustParsePrefix("8.0.0.0/16"), netip.MustParseAddr("11.0.0.0")))
	l, err := out.Listen(s.t.Context(), "tcp4", ":"+port)
	s.must(err)
	s.t.Cleanup(func() { l.Close() })
	return l
}

// Clients that connect the moment Resolved returns are never refused, while pods and policies change.
func TestResolvedBeforeTheAnswer(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	l := s.listenOutside("443")
	var wg sync.WaitGroup
	defer wg.Wait()
	defer l.Close()

	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	})

	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	if err := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		return e.Resolved(ctx, "x.a.example", addrs4[:1], time.Minute)
	}(); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("before any policies: %v", err)
	}

	state := func(app string) *Policies {
		return newPolicies(t, siteWorld(sitePod(0, "web"), sitePod(1, app)), Objects{
			ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, "*.a.example")},
			Policies:        []NetworkPolicy{onlyFrom(t, "b", "a")},
		})
	}

	s.must(e.Apply(t.Context(), state("a")))
	ctx, cancel := context.WithCancel(t.Context())
	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if err := e.Apply(ctx, state([]string{"b", "a"}[i%2])); err != nil && ctx.Err() == nil {
				t.Error(err)
			}
			time.Sleep(5 * time.Millisecond)
		}
	})

	var clients sync.WaitGroup
	var connected atomic.Int64
	each := min(scale.N(150), maxDomainAddrs/8)
	for client := range 8 {
		clients.Go(func() {
			for i := range each {
				// The first ones again.
				a := netip.AddrFrom4([4]byte{8, 0, byte(1 + client), byte(i % 100 % max(1, each*2/3))})
				if err := e.Resolved(t.Context(), fmt.Sprintf("x%d-%d.a.example.", client, i), []netip.Addr{a},
					time.Hour); err != nil {
					t.Error(err)
					return
				}

				c, err := s.hosts[addrs4[16]].DialContext(t.Context(), "tcp", netip.AddrPortFrom(a, 443).String())
				if err != nil {
					t.Error(err)
					return
				}

				c.Close()
				connected.Add(1)
			}
		})
	}

	clients.Wait()
	cancel()
	c, err := e.Counters(t.Context())
	s.must(err)
	if connected.Load() != int64(8*each) || c.Egress.Denied.Packets != 0 {
		// A refused SYN is sent again, so that the connect only takes longer.
		t.Errorf("%d connected; %+v", connected.Load(), c)
	}

	if n := e.Stats().Names; n != 8*each {
		t.Errorf("%d names", n)
	}

	s.must(e.Resolved(t.Context(), "a.example", []netip.Addr{netip.MustParseAddr("8.0.0.9")}, time.Minute))
	if s.canConnect(tcpFlow(addrs4[16], netip.MustParseAddr("8.0.0.9"), 443), false) {
		t.Error("a name that no policy speaks of opens its address")
	}

	if fe := (*clusterparts.FieldError)(nil); !errors.As(e.Resolved(t.Context(), "", nil, 0), &fe) {
		t.Error("no name is taken for one")
	}
}

// When an address expires, new connections are denied but established ones survive. They also survive a
// policy change, and a restart, which loses the cached names. A policy that forbids the name does cut them.
func TestNamesAgeInTheKernel(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, cut := range []bool{false, true} {
		t.Run(fmt.Sprint("cut=", cut), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			l := s.listenOutside("443")

			state := func(app string, names ...string) *Policies {
				return newPolicies(t, siteWorld(sitePod(0, "web"), sitePod(1, app)), Objects{
					ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, names...)},
					Policies:        []NetworkPolicy{onlyFrom(t, "b", "a")},
				})
			}

			cfg := Config{NetNS: s.router.Path(), Node: "node1", KeepEstablished: !cut, NameGrace: -1}
			e := openEnforcer(t, cfg)
			s.must(e.Apply(t.Context(), state("a", "a.example")))
			addr := netip.MustParseAddr("8.0.0.5")

			var near net.Conn
			dialed := make(chan error, 1)
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				var err error
				if err = e.Resolved(ctx, "a.example", []netip.Addr{addr}, 0); err == nil {
					near, err = s.hosts[addrs4[16]].DialContext(ctx, "tcp", "8.0.0.5:443")
				}
				dialed <- err
			}()

			for ; len(dialed) == 0; time.Sleep(10 * time.Millisecond) { // the name must not expire before the connect
				s.must(e.Resolved(t.Context(), "a.example", []netip.Addr{addr}, 0))
			}

			s.must(<-dialed)
			defer near.Close()

			far, err := l.Accept()
			s.must(err)
			defer far.Close()

			for end := time.Now().Add(patience); e.Stats().Names > 0; time.Sleep(10 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatal("the address does not age")
				}
			}

			refused := func(when string) {
				t.Helper()
				for end := time.Now().Add(patience); s.canConnect(tcpFlow(addrs4[16], addr, 443), false); {
					if time.Now().After(end) {
						t.Fatalf("%s: new connections pass", when)
					}
				}
				if !deliversByte(near, far, true) || !deliversByte(far, near, true) {
					t.Errorf("%s: the open connection does not live on", when)
				}
			}

			refused("after its time")
			s.must(e.Apply(t.Context(), state("b", "a.example")))
			refused("after a change of policies")
			s.must(e.Apply(t.Context(), state("b", "a.example", "c.example")))
			s.must(e.Apply(t.Context(), state("b", "a.example")))
			refused("after the removal of another name")
			s.must(e.Close())
			e = openEnforcer(t, cfg)
			s.must(e.Apply(t.Context(), state("a", "a.example")))
			refused("after a restart")
			s.must(e.Apply(t.Context(), state("b", "a.example")))
			refused("after a restart and a change")
			s.must(e.Apply(t.Context(), state("b", "a.example", "c.example")))
			refused("after a restart and a wider list")
			s.must(e.Apply(t.Context(), state("b", "b.example")))
			if deliversByte(near, far, !cut) == cut {
				t.Error("after a policy that forbids the name: the open connection lives, or was cut, and should not")
			}
		})
	}
}

func TestNameGrace(t *testing.T) {
	t.Parallel()
	node := nstest.NewWithNetfilter(t).Router("node1")
	for grace, want := range map[time.Duration]time.Duration{0: time.Minute, -time.Hour: 0, time.Hour: time.Hour} {
		e := openEnforcer(t, Config{NetNS: node.Path(), NameGrace: grace})
		must(t, e.Apply(t.Context(), mustNew(t, siteWorld())))

		const ttl = time.Hour
		before := time.Now()
		must(t, e.Resolved(t.Context(), "a.example", addrs4[:1], ttl), e.Close())

		answeredAt := e.names.earliestExpiry().Add(-ttl - want)
		if answeredAt.Before(before) || answeredAt.After(time.Now()) {
			t.Errorf("NameGrace %v is off by %v", grace, answeredAt.Sub(before))
		}
	}
}

// A restart forgets the names, whoever has their addresses. Pod 0 connects to pod 1, which the input may not show.
func TestForgottenNames(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	web, peer := sitePod(0, "web"), sitePod(1, "x")
	asStranger, asPod, asNode := siteWorld(web), siteWorld(web, peer), siteWorld(web)
	asNode.Nodes = append(asNode.Nodes, clusterparts.Node{Name: "node2", Addrs: peer.Addrs})

	for owner, w := range map[string]World{"stranger": asStranger, "pod": asPod, "node": asNode} {
		t.Run(owner, func(t *testing.T) {
			t.Parallel()
			state := func(names ...string) *Policies {
				return newPolicies(t, w, Objects{ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, names...)}})
			}

			s := newSite(t)
			cfg := Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true}
			e := openEnforcer(t, cfg)
			s.must(e.Apply(t.Context(), state("x.a.example")))
			s.must(e.Resolved(t.Context(), "x.a.example", peer.Addrs, time.Hour))
			near, far := s.connectPodsAt(0, 1, 443)

			s.must(e.Close())
			e = openEnforcer(t, cfg)
			for _, name := range []string{"x.a.example", "*.a.example", "*.b.example"} {
				s.must(e.Apply(t.Context(), state(name)))
				want := name != "*.b.example"
				if got := deliversByte(near, far, want); got != want {
					t.Fatalf("with %s, the connection passes: %v", name, got)
				}
			}
		})
	}
}

// A rule for names does not keep the connection to a pod that was allowed for another reason.
func TestNamesKeepNoOtherConnection(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, restarts := range []bool{false, true} {
		s, w := newSite(t), siteWorld(sitePod(0, "web"), sitePod(1, "x"))
		cfg := Config{NetNS: s.router.Path(), Node: "node1"}
		e := openEnforcer(t, cfg)
		s.must(e.Apply(t.Context(), mustNew(t, w)))
		near, far := s.connectPodsAt(0, 1, 443)

		if restarts {
			s.must(e.Close())
			e = openEnforcer(t, cfg)
		}

		only := Objects{ClusterPolicies: []ClusterPolicy{allowDomainsOnly(t, "a.example")}}
		s.must(e.Apply(t.Context(), newPolicies(t, w, only)))
		if deliversByte(near, far, false) {
			t.Errorf("restart %v: the connection passes", restarts)
		}
	}
}
