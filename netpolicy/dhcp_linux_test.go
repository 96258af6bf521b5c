package netpolicy

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// endpoint is a host, and its link to the other hosts of a test.
type endpoint struct {
	*nstest.Host
	link string
}

func (s *guideSite) podEndpoint(i int) endpoint { return endpoint{s.pod(i), "node1"} }

// bind returns a UDP socket that is bound to the link, as those of DHCP are.
func (s *guideSite) bind(at endpoint, addr netip.AddrPort) (c net.PacketConn) {
	s.t.Helper()
	cfg := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		_ = raw.Control(func(fd uintptr) {
			// A process that another test is starting may hold the port's previous socket for a moment.
			err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
			if err == nil {
				err = syscall.BindToDevice(int(fd), at.link)
			}
		})
		return err
	}}

	network := map[bool]string{true: "udp4", false: "udp6"}[addr.Addr().Is4()]
	s.must(at.Do(func() (err error) {
		if addr.Addr().IsMulticast() {
			link, _ := net.InterfaceByName(at.link)
			c, err = net.ListenMulticastUDP(network, link, net.UDPAddrFromAddrPort(addr))
		} else {
			c, err = cfg.ListenPacket(s.t.Context(), network, addr.String())
		}
		return err
	}))
	return c
}

// expectUDP sends a datagram between two fixed ports. No earlier flow helps it, except with keepsFlows.
func (s *guideSite) expectUDP(what string, want bool, from endpoint, src string, to endpoint, dst string) {
	s.t.Helper()
	if !s.keepsFlows {
		for _, h := range []*nstest.Host{s.router, from.Host, to.Host} {
			s.flushConntrack(h)
		}
	}

	target := netip.MustParseAddrPort(dst)
	listenAt := netip.AddrPortFrom(netip.IPv4Unspecified(), target.Port())
	if target.Addr().IsMulticast() {
		listenAt = target
	} else if target.Addr().Is6() {
		listenAt = netip.AddrPortFrom(netip.IPv6Unspecified(), target.Port())
	}

	in, out := s.bind(to, listenAt), s.bind(from, netip.MustParseAddrPort(src))
	defer in.Close()
	defer out.Close()

	timeout := 150 * time.Millisecond
	if want {
		timeout = patience
	}

	got, nonce, buf := false, fmt.Sprint(rand.Uint64()), make([]byte, 64)
	for end := time.Now().Add(timeout); !got && time.Now().Before(end); {
		_, _ = out.WriteTo([]byte(nonce), net.UDPAddrFromAddrPort(target)) // fails until the link is ready
		_ = in.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		n, _, _ := in.ReadFrom(buf)
		got = string(buf[:n]) == nonce
	}
	if got != want {
		s.t.Errorf("%s: %s %s > %s %s: want %v", what, from.Name, src, to.Name, dst, want)
	}
}

// expectRenewals checks the messages that pod 0 exchanges with a server once it has its addresses.
func (s *guideSite) expectRenewals(server endpoint, addr4, linkLocal string) {
	s.t.Helper()
	client := s.podEndpoint(0)
	s.expectUDP("renew, release", true, client, "10.0.0.16:68", server, addr4+":67")
	s.expectUDP("rebind", true, client, "10.0.0.16:68", server, "255.255.255.255:67")
	s.expectUDP("ack", true, server, addr4+":67", client, "10.0.0.16:68")
	s.expectUDP("solicit, renew", true, client, "[fe80::1]:546", server, "[ff02::1:2]:547")
	s.expectUDP("advertise, reply", true, server, "["+linkLocal+"]:547", client, "[fe80::1]:546")
}

func isolateAll(t testing.TB) NetworkPolicy {
	p := isolateDB(t)
	p.PodSelector = mustSelector(t, "")
	return p
}

func dualStackPods(n int) World {
	w := ipv4Pods(n)
	for i := range w.Pods {
		w.Pods[i].Addrs = []netip.Addr{addrs4[16+i], addrs6[16+i]}
	}
	w.Nodes[0].Addrs = append(w.Nodes[0].Addrs, guideGateways...)
	return w
}

// Client and server are isolated in both directions.
func TestDHCPPasses(t *testing.T) {
	scale.Gate(t)
	forEachWiring(t, func(t *testing.T, bridged bool) {
		for name, cfg := range map[string]Config{
			"unlisted":   {AllowUnlistedAddrs: true},
			"prefixes":   {PodPrefixes: guidePrefixes, AllowUnlistedAddrs: true},
			"named":      {PodLinks: []string{"pod*", guideBridge}},
			"old kernel": {PodPrefixes: guidePrefixes, PodLinks: []string{"pod*", guideBridge}},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				s := newGuideSite(t, bridged, 2)
				cfg.NetNS, cfg.AllowDHCP = s.router.Path(), true
				e := openEnforcer(t, cfg)
				if name == "old kernel" {
					e.sourceCheck = rules.SourceCheckFor(nft.KernelVersion{5, 10})
				}
				s.must(e.Apply(t.Context(), mustNew(t, dualStackPods(2), isolateAll(t))))
				s.router.Ruleset()

				client, other, node := s.podEndpoint(0), s.podEndpoint(1), endpoint{s.router, s.linkTo(0)}
				isOpen := cfg.AllowUnlistedAddrs // to link-local addresses
				s.expectRenewals(node, "10.0.0.30", "fe80::ff")
				s.expectUDP("other source port", false, client, "10.0.0.16:69", node, "10.0.0.30:67")
				s.expectUDP("other port", false, client, "10.0.0.16:68", node, "10.0.0.30:69")
				s.expectUDP("other source port", isOpen, client, "[fe80::1]:545", node, "[ff02::1:2]:547")
				s.expectUDP("reply to the node", false, client, "10.0.0.16:67", node, "10.0.0.30:68")
				s.expectUDP("pod to pod", bridged, client, "10.0.0.16:68", other, "10.0.0.17:67")
				s.expectUDP("pod to pod", bridged, other, "[fd00::11]:547", client, "[fd00::10]:546")

				if bridged {
					s.expectRenewals(other, "10.0.0.17", "fe80::2")
					s.expectUDP("other port", false, other, "10.0.0.17:67", client, "10.0.0.16:69")
					s.expectUDP("other group", isOpen, client, "[fe80::1]:546", other, "[ff02::1]:547")
					s.expectUDP("reply from any port", true, other, "[fe80::2]:48114", client, "[fe80::1]:546")
					s.expectUDP("not link-local", false, other, "[fd00::11]:48114", client, "[fd00::10]:546")
					s.expectUDP("no reply", isOpen, other, "[fe80::2]:48114", client, "[fe80::1]:547")

					s.pod(0).Addr("node1", "10.0.0.25/28")
					s.expectUDP("offer of an unlisted address", true, other, "10.0.0.17:67", client, "10.0.0.25:68")
					s.must(s.pod(0).RemoveAddr("node1", netip.MustParsePrefix("10.0.0.25/28")))
				}

				leased := netip.PrefixFrom(addrs4[16], map[bool]int{true: 28, false: 32}[bridged])
				s.must(s.pod(0).RemoveAddr("node1", leased))
				s.expectUDP("discover, request", true, client, "0.0.0.0:68", node, "255.255.255.255:67")
				if bridged {
					s.expectUDP("discover, request", true, client, "0.0.0.0:68", other, "255.255.255.255:67")
					s.expectUDP("offer, ack", true, other, "10.0.0.17:67", client, "255.255.255.255:68")
				}
			})
		}
	})
}

// expectUnicastDHCP checks both families and directions between pod 0 and a peer, with either as the server.
func (s *guideSite) expectUnicastDHCP(what string, want bool, peer endpoint, addrs ...string) {
	s.t.Helper()
	for i, addr := range addrs {
		own, ports := []string{"10.0.0.16", "[fd00::10]"}[i], [][2]string{{":67", ":68"}, {":547", ":546"}}[i]
		for j := range ports {
			s.expectUDP(what, want, s.podEndpoint(0), own+ports[j], peer, addr+ports[1-j])
			s.expectUDP(what, want, peer, addr+ports[j], s.podEndpoint(0), own+ports[1-j])
		}
	}
}

// DHCP's ports lead through an uplink of the bridge, but not through a router.
func TestDHCPStaysOnTheLink(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, inside := range []bool{false, true} {
		t.Run(fmt.Sprint("inside=", inside), func(t *testing.T) {
			t.Parallel()
			s, w := newGuideSite(t, true, 2), dualStackPods(2)
			s.addUplink("veth")
			pod, lan := s.podEndpoint(0), endpoint{s.hosts[addrs4[2]], "lan"}
			outside := endpoint{s.addOutside(), "node1"}

			// The pod and the node both take the uplink's host for the router to these addresses.
			lan.Addr("lan", "10.9.0.1/32")
			lan.Addr("lan", "fd00::9:1/128")
			route := func(dst, gateway string) {
				s.router.Route(dst, gateway)
				pod.Route(dst, gateway)
			}
			route("10.9.0.0/24", "10.0.0.2")
			route("fd00::9:0/112", "fd00::2") // within the link's network

			// The address is on a link, but not on that of the packets.
			for _, h := range []*nstest.Host{s.router, pod.Host} {
				s.net.Link(h, s.net.Host("side-"+h.Name))
			}
			lan.Addr("lan", "10.8.0.1/32")
			s.must(s.router.AddRouteDev(netip.MustParsePrefix("10.8.0.0/24"), "side-node1"))
			s.must(pod.AddRouteDev(netip.MustParsePrefix("10.8.0.0/24"), "side-pod0"))

			// Default routes without a gateway.
			lan.Addr("lan", "200.0.0.1/32")
			s.must(s.router.AddRouteDev(netip.MustParsePrefix("0.0.0.0/0"), guideBridge))
			s.must(s.router.AddRouteDev(netip.MustParsePrefix("128.0.0.0/1"), guideBridge))
			s.must(pod.AddRouteDev(netip.MustParsePrefix("128.0.0.0/1"), "node1"))

			enforcers := s.openEnforcers(inside, Config{AllowDHCP: true, AllowUnlistedAddrs: !inside}, w.Pods[0])
			for _, policies := range [][]NetworkPolicy{nil, {isolateAll(t)}} {
				s.must(enforcers.apply(t.Context(), mustNew(t, w, policies...)))
				isOpen := policies == nil
				s.expectUnicastDHCP("on the link", true, lan, "10.0.0.2", "[fd00::2]")
				s.expectUnicastDHCP("through the node", isOpen, outside, "11.0.0.0", "[fe00::]")
				s.expectUnicastDHCP("through a router", isOpen, lan, "10.9.0.1", "[fd00::9:1]")
				s.expectUnicastDHCP("default route", isOpen, lan, "200.0.0.1")
				s.expectUDP("other link's address", isOpen, lan, "10.8.0.1:67", pod, "10.0.0.16:68")
				s.expectUDP("other port", isOpen, pod, "10.0.0.16:68", lan, "10.0.0.2:69")
				s.expectUDP("other source port", isOpen, lan, "10.0.0.2:69", pod, "10.0.0.16:68")
			}

			// Routes take effect without a change of the policies.
			before := enforcers[0].Stats().Commits
			route("fd00::/126", "fd00::11")
			awaitStats(t, enforcers[0], func(st Stats) bool { return st.Commits > before })
			s.expectUDP("new router", false, lan, "[fd00::2]:547", pod, "[fd00::10]:546")
			s.expectUnicastDHCP("still on the link", true, lan, "10.0.0.2")

			s.router.Ruleset()
			if drift, err := enforcers[0].Verify(t.Context()); len(drift) > 0 || err != nil {
				t.Error(drift, err)
			}
		})
	}
}

func TestDHCPIsNotCut(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 2)
	s.keepsFlows = true
	e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: s.podLinks(), AllowDHCP: true})
	for _, policies := range [][]NetworkPolicy{nil, {isolateAll(t)}} {
		s.must(e.Apply(t.Context(), mustNew(t, dualStackPods(2), policies...)))
		s.expectRenewals(s.podEndpoint(1), "10.0.0.17", "fe80::2")
		s.expectRenewals(endpoint{s.router, guideBridge}, "10.0.0.30", "fe80::ff")
	}
}

func TestDHCPInsidePods(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 2)
	w := dualStackPods(2)
	s.must(s.openEnforcers(true, Config{AllowDHCP: true}, w.Pods...).apply(t.Context(), mustNew(t, w, isolateAll(t))))

	client, server, node := s.podEndpoint(0), s.podEndpoint(1), endpoint{s.router, guideBridge}
	s.expectRenewals(node, "10.0.0.30", "fe80::ff")
	s.expectUnicastDHCP("pod to pod", true, server, "10.0.0.17", "[fd00::11]")
	s.expectUDP("rebind", true, client, "10.0.0.16:68", server, "255.255.255.255:67")
	s.expectUDP("ack", true, server, "10.0.0.17:67", client, "255.255.255.255:68")
	s.expectUDP("solicit", true, client, "[fe80::1]:546", server, "[ff02::1:2]:547")
	s.expectUDP("reply", true, server, "[fe80::2]:547", client, "[fe80::1]:546")
	s.expectUDP("reply from any port", true, server, "[fe80::2]:48114", client, "[fe80::1]:546")
	s.expectUDP("other port", false, client, "[fe80::1]:546", node, "[fe80::ff]:548")
	s.expectUDP("reply to the node", false, client, "10.0.0.16:67", node, "10.0.0.30:68")
	s.expectUDP("other link", false, client, "10.0.0.16:68", endpoint{s.addOutside(), "node1"}, "11.0.0.0:67")
}

func TestDHCPIsClosedByDefault(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, inside := range []bool{false, true} {
		s, w, cfg := newGuideSite(t, true, 2), dualStackPods(2), Config{}
		if !inside {
			cfg.PodLinks = s.podLinks()
		}
		s.must(s.openEnforcers(inside, cfg, w.Pods...).apply(t.Context(), mustNew(t, w, isolateAll(t))))

		client, server := s.podEndpoint(0), s.podEndpoint(1)
		s.expectUnicastDHCP("pod to pod", false, server, "10.0.0.17", "[fd00::11]")
		s.expectUDP("to the node", false, client, "10.0.0.16:68", endpoint{s.router, guideBridge}, "10.0.0.30:67")
		s.expectUDP("solicit", false, client, "[fe80::1]:546", server, "[ff02::1:2]:547")
		s.expectUDP("reply", false, server, "[fe80::2]:547", client, "[fe80::1]:546")
	}
}

func TestExplainNamesTheExemptionOfDHCP(t *testing.T) {
	p := mustNew(t, dualStackPods(2), isolateAll(t))
	for ends, want := range map[[2]string]bool{
		{"10.0.0.16:68", "10.0.0.17:67"}:     true,
		{"10.0.0.16:0", "10.0.0.17:68"}:      true,
		{"[fd00::10]:547", "[fd00::11]:546"}: true,
		{"[fd00::10]:999", "[fd00::11]:546"}: false,
		{"10.0.0.16:68", "10.0.0.17:69"}:     false,
	} {
		f := Flow{Src: netip.MustParseAddrPort(ends[0]), Dst: netip.MustParseAddrPort(ends[1]), Proto: clusterparts.UDP}
		if text := p.Explain(f); strings.Contains(text, "AllowDHCP") != want {
			t.Error(text)
		}
	}
}
