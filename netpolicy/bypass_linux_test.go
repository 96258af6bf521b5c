package netpolicy

import (
	"net"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func (s *guideSite) unfilterBridges() {
	s.router.SetSysctl("net.bridge.bridge-nf-call-iptables", "0")
	s.router.SetSysctl("net.bridge.bridge-nf-call-ip6tables", "0")
}

func expectGuarded(t *testing.T, e *Enforcer, guarded, unprotected int) {
	t.Helper()
	if st := e.Stats(); st.Guarded != guarded || st.Unprotected != unprotected {
		t.Errorf("want %d guarded and %d unprotected pods: %+v", guarded, unprotected, st)
	}
}

func TestBridgeThatPodLinksMissesFails(t *testing.T) {
	t.Parallel()
	for name, taps := range map[string]bool{"veths": false, "taps": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newGuideSite(t, true, 0)
			s.taps = taps
			s.unfilterBridges()

			e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: []string{"typo*"}})
			s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(2), isolateDB(t))))

			s.connectPod(0)
			expectLinkError(t, e.WaitRevision(t.Context(), 0), guideBridge, "name br0 in Config.PodLinks")
			expectGuarded(t, e, 0, 2)

			s.router.SetSysctl("net.bridge.bridge-nf-call-iptables", "1")
			s.must(e.WaitRevision(t.Context(), 0))
		})
	}
}

// The bridge's route covers the pod, and its port leads to another machine, until that takes the pod's address.
func TestBridgedUplinkIsNoBypass(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 0)
	s.unfilterBridges()
	s.connectPod(2)

	e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: []string{"veth*"}, AllowDHCP: true})
	s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(1), isolateDB(t))))

	s.must(e.owner.Lock(t.Context())) // each late event of a link makes the Enforcer write the sets again
	for _, set := range e.local.links.sets {
		if len(set.Elements) > 0 {
			t.Errorf("DHCP is open on a bridge that nobody has named: %s", set.Name)
		}
	}
	e.owner.Unlock()

	s.pod(2).Addr("node1", "10.0.0.16/28")
	expectLinkError(t, e.WaitRevision(t.Context(), 0), guideBridge, "bridge-nf-call-iptables")
}

func TestMacvlanOnTheLinkOfAPodFails(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, parent, routed, named string
	}{
		{"named bridge", guideBridge, guideBridge, guideBridge},
		{"unnamed bridge", guideBridge, guideBridge, "pod*"},
		{"named veth", "lan", "lan", "lan"},
		{"unnamed link", "lan", "lan", "pod*"},
		{"macvlan of the node", "lan", "own", "pod*"}, // it passes its groups on, as a bond or a network card may
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newGuideSite(t, true, 0)
			s.net.Link(s.router, s.net.Switch("lan"))

			// The node's own macvlan is no guest, and nor is a group that has the hardware address of 224.0.0.1.
			s.addMacvlan(s.router, c.parent, "own")
			joinGroup(t, s.router, c.parent, "239.0.0.1")
			s.must(s.router.AddRouteDev(netip.PrefixFrom(addrs4[16], 32), c.routed))

			e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: []string{c.named}})
			p := mustNew(t, ipv4Pods(1), isolateDB(t))
			s.must(e.Apply(t.Context(), p))

			pod := s.net.Host("db")
			s.addMacvlan(pod, c.parent, "mv0")
			expectLinkError(t, e.Apply(t.Context(), p), c.routed, "Config.Pods")
			expectGuarded(t, e, 0, 1)

			s.must(pod.RemoveLink("mv0"))
			s.must(e.WaitRevision(t.Context(), 0))
		})
	}
}

func joinGroup(t *testing.T, h *nstest.Host, link, group string) {
	must(t, h.Do(func() error {
		on, err := net.InterfaceByName(link)
		if err != nil {
			return err
		}

		c, err := net.ListenMulticastUDP("udp4", on, &net.UDPAddr{IP: net.ParseIP(group)})
		if err == nil {
			t.Cleanup(func() { c.Close() })
		}
		return err
	}))
}
