package netpolicy

import (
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
	"github.com/clusterparts/clusterparts/internal/scale"
)

// An established flow that a new policy forbids survives by default. With Cut, both TCP ends are reset and UDP is
// blocked.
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

			e := s.openEnforcers(inside, Config{Cut: cut, OnClose: Remove}, w.Pods...)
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
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", Cut: true, OnClose: Remove})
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
	strict := openEnforcer(t, Config{NetNS: s.router.Path(), Cut: true})
	lax := openEnforcer(t, Config{NetNS: s.router.Path(), Cut: true, Table: "other"})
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
}

// The first table of a node takes no established connection for a new one, whichever end sends next.
func TestFirstApplyKeepsConnections(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	client, server := s.connectPods(1, 0)

	e := openEnforcer(t, Config{NetNS: s.router.Path(), Cut: true})
	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), onlyFrom(t, "ok", "no"))))
	if !deliversByte(server, client, true) || !deliversByte(client, server, true) {
		t.Error("the connection stalls")
	}
}

// connectPods returns both ends of a connection between two pods.
func (s *site) connectPods(from, to int) (client, server net.Conn) {
	s.t.Helper()
	at := netip.AddrPortFrom(addrs4[16+to], 7000)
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
