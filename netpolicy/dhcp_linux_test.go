package netpolicy

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/nstest"
	"github.com/clusterparts/clusterparts/internal/scale"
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
		_ = raw.Control(func(fd uintptr) { err = syscall.BindToDevice(int(fd), at.link) })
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
			"plain":      {},
			"prefixes":   {PodPrefixes: guidePrefixes},
			"named":      {PodLinks: []string{"pod*", guideBridge}},
			"old kernel": {PodPrefixes: guidePrefixes},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				s := newGuideSite(t, bridged, 2)
				cfg.NetNS = s.router.Path()
				e := openEnforcer(t, cfg)
				if name == "old kernel" {
					e.sourceCheck = rules.SourceCheckFor(nft.KernelVersion{5, 10})
				}
				s.must(e.Apply(t.Context(), mustNew(t, dualStackPods(2), isolateAll(t))))
				s.router.Ruleset()

				client, other, node := s.podEndpoint(0), s.podEndpoint(1), endpoint{s.router, s.linkTo(0)}
				s.expectRenewals(node, "10.0.0.30", "fe80::ff")
				s.expectUDP("other source port", false, client, "10.0.0.16:69", node, "10.0.0.30:67")
				s.expectUDP("other port", false, client, "10.0.0.16:68", node, "10.0.0.30:69")
				s.expectUDP("other source port", false, client, "[fe80::1]:545", node, "[ff02::1:2]:547")
				s.expectUDP("reply to the node", false, client, "10.0.0.16:67", node, "10.0.0.30:68")
				s.expectUDP("pod to pod", bridged, client, "10.0.0.16:68", other, "10.0.0.17:67")
				s.expectUDP("pod to pod", bridged, other, "[fd00::11]:547", client, "[fd00::10]:546")

				if bridged {
					s.expectRenewals(other, "10.0.0.17", "fe80::2")
					s.expectUDP("other port", false, other, "10.0.0.17:67", client, "10.0.0.16:69")
					s.expectUDP("other group", false, client, "[fe80::1]:546", other, "[ff02::1]:547")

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

// DHCP's ports lead neither through the node nor through an uplink of the bridge.
func TestDHCPStaysOnTheLink(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newGuideSite(t, true, 2)
	s.addUplink("veth")
	pod, far, outside := s.podEndpoint(0), endpoint{s.hosts[addrs4[2]], "lan"}, endpoint{s.addOutside(), "node1"}
	peers := map[endpoint][2]string{far: {"10.0.0.2", "[fd00::2]"}, outside: {"11.0.0.0", "[fe00::]"}}

	e := openEnforcer(t, Config{NetNS: s.router.Path(), PodPrefixes: guidePrefixes})
	for _, policies := range [][]NetworkPolicy{nil, {isolateAll(t)}} {
		s.must(e.Apply(t.Context(), mustNew(t, dualStackPods(2), policies...)))
		for peer, addrs := range peers {
			for i, own := range []string{"10.0.0.16", "[fd00::10]"} {
				ports := [][2]string{{":67", ":68"}, {":547", ":546"}}[i]
				for j := range ports {
					s.expectUDP("out", policies == nil, pod, own+ports[j], peer, addrs[i]+ports[1-j])
					s.expectUDP("in", policies == nil, peer, addrs[i]+ports[j], pod, own+ports[1-j])
				}
			}
		}
	}
}

func TestDHCPIsNotCut(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 2)
	s.keepsFlows = true
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Cut: true})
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
	s.must(s.openEnforcers(true, Config{}, w.Pods...).apply(t.Context(), mustNew(t, w, isolateAll(t))))

	client, server, node := s.podEndpoint(0), s.podEndpoint(1), endpoint{s.router, guideBridge}
	s.expectRenewals(node, "10.0.0.30", "fe80::ff")
	s.expectUDP("rebind", true, client, "10.0.0.16:68", server, "255.255.255.255:67")
	s.expectUDP("ack", true, server, "10.0.0.17:67", client, "255.255.255.255:68")
	s.expectUDP("solicit", true, client, "[fe80::1]:546", server, "[ff02::1:2]:547")
	s.expectUDP("reply", true, server, "[fe80::2]:547", client, "[fe80::1]:546")
	s.expectUDP("other port", false, client, "[fe80::1]:546", node, "[fe80::ff]:548")
	s.expectUDP("reply to the node", false, client, "10.0.0.16:67", node, "10.0.0.30:68")
	s.expectUDP("other link", false, client, "10.0.0.16:68", endpoint{s.addOutside(), "node1"}, "11.0.0.0:67")
}
