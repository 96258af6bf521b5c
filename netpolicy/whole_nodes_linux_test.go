package netpolicy

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// closeWholeNodes lets the pods of the app "box" reach port 53 of the resolvers, and everything but the nodes.
func closeWholeNodes(t testing.TB, resolvers ...netip.Addr) ClusterPolicy {
	var accepted []netip.Prefix
	for _, a := range resolvers {
		accepted = append(accepted, netip.PrefixFrom(a, a.BitLen()))
	}

	all := mustSelector(t, "")
	internet := []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	return ClusterPolicy{
		Name:        "closed",
		Annotations: clusterparts.Labels{AnnotationWholeNodes: "true"},
		Tier:        Admin,
		Subject:     ClusterPeer{Namespaces: all, Pods: mustSelector(t, "app=box")},
		Egress: []ClusterRule{
			{Action: Accept, Peers: []ClusterPeer{{Networks: accepted}}, Ports: []Port{{Port: 53}}},
			{Action: Deny, Peers: []ClusterPeer{{Nodes: all}}},
			{Action: Accept, Peers: []ClusterPeer{{Networks: internet}}},
		},
	}
}

// reachesLinkLocal connects from a pod's own address to port 90 of fe80::1 on its link.
func (s *site) reachesLinkLocal(from netip.Addr, should bool) bool {
	return s.hosts[from].Do(func() error {
		link, err := net.InterfaceByName(s.router.Name)
		if err != nil {
			return err
		}

		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: from.AsSlice()}, Timeout: timeoutFor(should)}
		c, err := d.Dial("tcp", fmt.Sprintf("[fe80::1%%%d]:90", link.Index))
		if err != nil {
			return err
		}
		return c.Close()
	}) == nil
}

func TestKernelClosesUnlistedAddrsOfTheNode(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	box, plain := sitePod(0, "box"), sitePod(1, "plain")
	e := s.openEnforcers(false, Config{})

	apply := func(policies ...ClusterPolicy) {
		p, err := New(siteWorld(box, plain), Objects{ClusterPolicies: policies})
		s.must(err)
		s.must(e.apply(t.Context(), p))
	}
	expect := func(want bool, f Flow) {
		t.Helper()
		if got := s.canConnect(f, want); got != want {
			t.Errorf("%v: %v, want %v", f, got, want)
		}
	}

	resolvers := []netip.Addr{addrs4[1], addrs6[1]}
	apply(closeWholeNodes(t, resolvers...))

	later := []netip.Addr{netip.MustParseAddr("203.0.113.5"), netip.MustParseAddr("2001:db8::5")}
	for family, a := range later {
		s.router.Addr("lo", netip.PrefixFrom(a, a.BitLen()).String())
		s.startServers(s.router, a)

		expect(true, tcpFlow(plain.Addrs[family], a, 80))
		expect(true, tcpFlow(box.Addrs[family], resolvers[family], 53))
		expect(true, tcpFlow(box.Addrs[family], plain.Addrs[family], 80))
		expect(true, tcpFlow(resolvers[family], box.Addrs[family], 80))
		expect(false, tcpFlow(box.Addrs[family], resolvers[family], 80))

		denied := tcpFlow(box.Addrs[family], a, 53)
		expect(false, denied)
		denied.Proto = clusterparts.UDP
		expect(false, denied)
	}

	l, err := s.router.Listen(t.Context(), "tcp", ":90")
	s.must(err)
	defer l.Close()

	s.router.Addr("pod0", "fe80::1/64")
	if s.reachesLinkLocal(box.Addrs[1], false) {
		t.Error("the pod reaches a link-local address of its node")
	}

	asKubernetes := closeWholeNodes(t, resolvers...)
	asKubernetes.Annotations = nil
	apply(asKubernetes)

	for family, a := range later {
		expect(true, tcpFlow(box.Addrs[family], a, 80))
	}
	if !s.reachesLinkLocal(box.Addrs[1], true) {
		t.Error("without the annotation, the link-local address is closed too")
	}
}
