package netpolicy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// addUplink connects the bridge to node2, by a "tap" as a VPN does, by a "veth", or by a veth to a "switch".
func (s *guideSite) addUplink(kind string) {
	far := s.net.Host("node2")
	switch kind {
	case "tap":
		s.joinTaps(s.openTap(s.router, "lan"), s.openTap(far, "lan"))
	case "switch":
		s.net.Link(s.router, s.net.Switch("lan"))
		s.net.Link(far, s.net.Host("lan"))
	default:
		far = s.net.Host("lan")
		s.net.Link(s.router, far)
		s.must(far.Down("node1"))
		s.must(far.WithNetlink(func(h *netlink.Handle) error {
			link, err := h.LinkByName("node1")
			if err != nil {
				return err
			}
			return h.LinkSetName(link, "lan")
		}))
		s.must(far.Up("lan"))
	}
	s.must(s.router.Enslave("lan", guideBridge))

	far.Addr("lan", "10.0.0.2/24")
	far.Addr("lan", "fd00::2/64")
	own := netip.PrefixFrom(addrs4[2], 32)
	s.must(s.router.AddRouteDev(own, guideBridge))
	for a, h := range s.hosts {
		if guidePrefixes[0].Contains(a) {
			s.must(h.AddRouteDev(own, "node1"))
		}
	}

	for family, a := range []netip.Addr{addrs4[2], addrs6[2]} {
		far.Route("default", guideGateways[family].String())
		s.hosts[a] = far
		s.startServers(far, a)
	}
}

func (s *guideSite) openTap(h *nstest.Host, name string) *os.File {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		s.t.Skip("no tap devices:", err)
	}
	s.must(unix.Close(fd))

	request, err := unix.NewIfreq(name)
	s.must(err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	s.must(h.Do(func() (err error) { // the device belongs to the namespace of its opener
		fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		return err
	}))
	s.must(unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	s.must(h.Up(name))
	return os.NewFile(uintptr(fd), name)
}

func (s *guideSite) joinTaps(a, b *os.File) {
	var wg sync.WaitGroup
	s.t.Cleanup(func() { a.Close(); b.Close(); wg.Wait() })
	for from, to := range map[*os.File]*os.File{a: b, b: a} {
		wg.Go(func() {
			for frame := make([]byte, 2000); ; {
				n, err := from.Read(frame)
				if err != nil {
					return
				}
				_, _ = to.Write(frame[:n])
			}
		})
	}
}

// addMacvlan gives a host a macvlan on a link of the node.
func (s *guideSite) addMacvlan(h *nstest.Host, parent, name string) {
	ns, err := os.Open(h.Path())
	s.must(err)
	defer ns.Close()

	s.must(s.router.WithNetlink(func(handle *netlink.Handle) error {
		link, err := handle.LinkByName(parent)
		if err != nil {
			return err
		}
		attrs := netlink.LinkAttrs{
			Name: name, ParentIndex: link.Attrs().Index, Flags: net.FlagUp, Namespace: netlink.NsFd(ns.Fd()),
		}
		return handle.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs, Mode: netlink.MACVLAN_MODE_BRIDGE})
	}))
}

// The policy oracle, with the wiring and the calls of the guides. Pod 1 is also the DHCP server of a bridge.
func TestGuideAgainstEvaluator(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, c := range []topology{
		{},
		{taps: true},
		{bridged: true},
		{bridged: true, taps: true},
		{bridged: true, uplink: "tap"},
		{bridged: true, uplink: "veth"},
		{bridged: true, uplink: "switch"},
		{macvlan: true},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			s := c.build(t)
			for seed := range scale.Seeds(t, 1) {
				c.compare(s, newGenerator(seed), fmt.Sprint("seed ", seed))
			}
		})
	}
}

type topology struct {
	bridged bool
	taps    bool // in place of veths
	uplink  string
	macvlan bool // the last pod's link
}

func (c topology) build(t *testing.T) *guideSite {
	s := newGuideSite(t, c.bridged, 0)
	s.taps = c.taps
	for i := range sitePods - 1 {
		s.connectPod(i)
	}

	if c.macvlan {
		s.net.Link(s.router, s.net.Switch("lan"))
		s.addMacvlan(s.net.Host("last"), "lan", "mv0")
		s.net.Host("last").Addr("mv0", netip.PrefixFrom(addrs4[16+sitePods-1], 28).String())
	} else {
		s.connectPod(sitePods - 1)
	}

	if c.uplink != "" {
		s.addUplink(c.uplink)
	}
	s.addOutside()
	return s
}

func (c topology) compare(s *guideSite, g *generator, hint string) {
	t, flows := s.t.(*testing.T), s.allFlows()
	var w World
	var o Objects
	var p *Policies
	for p == nil || !slices.ContainsFunc(flows, func(f Flow) bool { return !p.Allowed(f).Allow }) {
		w, o = g.kernelWorld(), g.objects()
		p = newPolicies(t, w, o)
	}

	cfg := Config{NetNS: s.router.Path(), Node: "node1", PodPrefixes: guidePrefixes, AllowDHCP: true}
	if c.uplink == "" {
		cfg.PodLinks = s.podLinks()
	} else {
		cfg.AllowUnlistedAddrs = true
	}

	e := openEnforcer(t, cfg)
	tr := trackAll(t, w, o)
	followed := make(chan error)
	go func() { followed <- e.Follow(t.Context(), tr) }()
	s.must(e.WaitRevision(t.Context(), 0))

	s.flushConntrack(s.router)
	s.compareWithEvaluator(p, flows, hint)
	s.expectRenewals(endpoint{s.router, s.linkTo(0)}, "10.0.0.30", "fe80::ff")
	if c.bridged {
		s.expectRenewals(s.podEndpoint(1), "10.0.0.17", "fe80::2")
	}
	if c.uplink != "" {
		s.expectUnicastDHCP("uplink", true, endpoint{s.hosts[addrs4[2]], "lan"}, "10.0.0.2", "[fd00::2]")
	}

	awaitStats(t, e, func(st Stats) bool {
		switch {
		case c.uplink != "":
			return st.Unprotected == sitePods && st.HostWarnings == ""
		case c.macvlan:
			return st.Guarded == sitePods-1 && st.Unprotected == 1 && st.HostWarnings == ""
		}
		return st.Guarded == sitePods && st.HostWarnings == ""
	})

	s.must(e.Close())
	<-followed
	if t.Failed() {
		t.Fatal(describeInput(w, o))
	}
}

// Only the route that the kernel takes is proof.
func TestGuardedNeedsProof(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	elsewhere := netip.MustParseAddr("10.7.0.1")
	route := func(s *guideSite, a netip.Addr, link string) {
		s.must(s.router.AddRouteDev(netip.PrefixFrom(a, a.BitLen()), link))
	}
	otherTable := func(s *guideSite, mark uint32) {
		s.must(s.router.WithNetlink(func(h *netlink.Handle) error {
			link, err := h.LinkByName("lan")
			if err != nil {
				return err
			}

			_, network, _ := net.ParseCIDR("10.0.0.17/32")
			rule := netlink.NewRule()
			rule.Table, rule.Mark = 52, mark
			route := &netlink.Route{Dst: network, LinkIndex: link.Attrs().Index, Table: 52}
			return errors.Join(h.RouteAdd(route), h.RuleAdd(rule))
		}))
	}

	for _, c := range []struct {
		name    string
		change  func(*guideSite, *World)
		guarded int
		failed  string // the link in the error
	}{
		{"no link", func(_ *guideSite, w *World) { w.Pods[1].Addrs[0] = elsewhere }, 1, ""},
		{"second address", func(_ *guideSite, w *World) { w.Pods[1].Addrs = append(w.Pods[1].Addrs, addrs6[25]) }, 1, ""},
		{"link without a pod's name", func(s *guideSite, w *World) {
			s.must(s.router.AddRouteDev(netip.MustParsePrefix("10.0.0.0/8"), "lan"))
			w.Pods[1].Addrs[0] = elsewhere
		}, 1, ""},
		{"other table, not used", func(s *guideSite, _ *World) { otherTable(s, 7) }, 2, ""},
		{"other table, used", func(s *guideSite, _ *World) { otherTable(s, 0) }, 1, ""},
		{"macvlan with a pod's name", func(s *guideSite, w *World) {
			s.addMacvlan(s.router, "lan", "pod-shim")
			route(s, elsewhere, "pod-shim")
			w.Pods[1].Addrs[0] = elsewhere
		}, 1, "pod-shim"},
		{"two pods on a link", func(s *guideSite, w *World) {
			route(s, elsewhere, "pod0")
			w.Pods[1].Addrs[0] = elsewhere
		}, 0, "pod0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s, w := newGuideSite(t, false, 2), ipv4Pods(2)
			s.net.Link(s.router, s.net.Switch("lan"))
			e := openEnforcer(t, Config{NetNS: s.router.Path()})
			s.must(e.Apply(t.Context(), mustNew(t, w, isolateAll(t))))

			c.change(s, &w)
			err := e.Apply(t.Context(), mustNew(t, w, isolateAll(t)))
			if c.failed == "" {
				s.must(err)
			} else {
				expectLinkError(t, err, c.failed, "Config.Pods")
			}

			if st := e.Stats(); st.Guarded != c.guarded || st.Selected != c.guarded || st.Unprotected != 2-c.guarded {
				t.Errorf("%+v", st)
			}
		})
	}
}
