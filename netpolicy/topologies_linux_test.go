package netpolicy

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/nstest"
	"github.com/clusterparts/clusterparts/internal/scale"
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
		{bridged: true},
		{bridged: true, uplink: "tap"},
		{bridged: true, uplink: "veth"},
		{bridged: true, uplink: "switch"},
		{macvlan: true},
		{bridged: true, macvlan: true},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			s := c.build(t)
			for seed := range scale.Seeds(t, 1) {
				g := newGenerator(seed)
				c.compare(s, g, nil, fmt.Sprint("seed ", seed))

				named := []string{"pod*"}
				if c.uplink == "" {
					named = append(named, guideBridge)
				}
				c.compare(s, g, named, fmt.Sprint("seed ", seed, " with PodLinks"))
			}
		})
	}
}

type topology struct {
	bridged bool
	uplink  string
	macvlan bool // the last pod's link
}

func (c topology) build(t *testing.T) *guideSite {
	s := newGuideSite(t, c.bridged, sitePods-1)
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

func (c topology) compare(s *guideSite, g *generator, podLinks []string, hint string) {
	t, flows := s.t.(*testing.T), s.allFlows()
	var w World
	var o Objects
	var p *Policies
	for p == nil || !slices.ContainsFunc(flows, func(f Flow) bool { return !p.Allowed(f).Allow }) {
		w, o = g.kernelWorld(), g.objects()
		for i := range w.Pods {
			w.Pods[i].Ready = true
		}
		p = newPolicies(t, w, o)
	}

	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", PodPrefixes: guidePrefixes, PodLinks: podLinks})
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
			return st.Unprotected > 0 && st.Selected == 0 && strings.Contains(st.HostWarnings, "Config.PodLinks")
		case c.macvlan:
			return st.Guarded == sitePods-1 && strings.Contains(st.HostWarnings, "on no link")
		}
		return st.Guarded == sitePods && st.HostWarnings == ""
	})

	s.must(e.Close())
	<-followed
	if t.Failed() {
		t.Fatal(describeInput(w, o))
	}
}

// A pod that has no port yet does not explain an uplink.
func TestUplinkBesideStartingPod(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"tap", "veth", "switch"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := newGuideSite(t, true, 2)
			s.addUplink(kind)
			e := openEnforcer(t, Config{NetNS: s.router.Path(), PodPrefixes: guidePrefixes})
			s.must(e.Apply(t.Context(), mustNew(t, dualStackPods(3), isolateDB(t))))

			s.expectDatagrams("uplink", true, datagram{from: s.pod(1), to: s.hosts[addrs4[2]], dst: "10.0.0.2"},
				datagram{from: s.pod(1), to: s.hosts[addrs4[2]], dst: "255.255.255.255"})
			if st := e.Stats(); st.Unprotected != 1 || !strings.Contains(st.HostWarnings, "Config.PodLinks") {
				t.Errorf("%+v", st)
			}
		})
	}
}

// An uplink is no pod's port, whichever addresses its far end has.
func TestAmbiguousUplink(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, kind := range []string{"blank", "blank and new", "address in PodPrefixes"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := newGuideSite(t, true, 2)
			e := openEnforcer(t, Config{NetNS: s.router.Path(), PodPrefixes: guidePrefixes})
			p := mustNew(t, dualStackPods(3), isolateDB(t))
			isOpen := func(st Stats) bool {
				return st.Unprotected == 1 && strings.Contains(st.HostWarnings, "PodLinks")
			}
			if kind == "blank and new" {
				s.must(e.Apply(t.Context(), p))
			}

			if kind == "address in PodPrefixes" {
				s.addUplink("veth")
				s.hosts[addrs4[2]].Addr("lan", "10.0.0.29/32")
			} else {
				s.net.Link(s.router, s.net.Host("lan"))
				s.must(s.router.Enslave("lan", guideBridge))
			}

			s.must(e.Apply(t.Context(), p))
			if kind == "blank and new" {
				awaitStats(t, e, isOpen)
			} else if st := e.Stats(); !isOpen(st) {
				t.Errorf("%+v", st)
			}
		})
	}
}

// No step in the life of a pod opens its bridge, or causes a warning.
func TestPodStartsAndEndsQuietly(t *testing.T) {
	scale.Gate(t)
	forEachWiring(t, func(t *testing.T, bridged bool) {
		s := newGuideSite(t, bridged, 1)
		cfg := Config{NetNS: s.router.Path(), Node: "node1", PodPrefixes: guidePrefixes, PodLinks: []string{"pod*"}}
		e := openEnforcer(t, cfg)
		apply := func(step string, pods int) {
			t.Helper()
			w := dualStackPods(pods)
			for i := range w.Pods {
				w.Pods[i].Ready = true
			}

			s.must(e.Apply(t.Context(), mustNew(t, w, isolateDB(t))))
			if st := e.Stats(); st.Unprotected != 0 || st.HostWarnings != "" {
				t.Errorf("%s: %+v", step, st)
			}
		}

		apply("at first", 1)
		time.Sleep(recheckAfterEvent) // until then, no pod of PodPrefixes is reported
		pod := sitePod(1, "web")
		pod.Ready = true
		s.must(e.Add(t.Context(), pod))
		apply("without a link", 1)

		s.net.Link(s.router, s.net.Host("pod1"))
		if bridged {
			s.must(s.router.Enslave("pod1", guideBridge))
		}
		apply("without an address", 1)
		s.must(s.router.RemoveLink("pod1"))

		s.connectPod(1)
		s.connectPod(2)
		apply("running", 3)
		apply("the link outlasts its pod", 2)
		s.must(s.router.RemoveLink("pod1"))
		apply("the pod outlasts its link", 2)
	})
}

func TestUnfilteredPodsAreNotGuarded(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	elsewhere := netip.MustParseAddr("10.7.0.1")
	route := func(s *guideSite, a netip.Addr, link string) {
		s.must(s.router.AddRouteDev(netip.PrefixFrom(a, a.BitLen()), link))
	}

	for _, c := range []struct {
		name        string
		change      func(*guideSite, *World)
		unprotected int
	}{
		{"no link", func(_ *guideSite, w *World) { w.Pods[1].Addrs[0] = elsewhere }, 1},
		{"second address", func(_ *guideSite, w *World) { w.Pods[1].Addrs = append(w.Pods[1].Addrs, addrs6[25]) }, 1},
		{"both addresses", func(s *guideSite, w *World) {
			s.addMacvlan(s.router, "lan", "shim")
			route(s, elsewhere, "shim")
			w.Pods[1].Addrs = []netip.Addr{elsewhere, addrs6[25]}
		}, 1},
		{"macvlan with a pod's name", func(s *guideSite, w *World) {
			s.addMacvlan(s.router, "lan", "pod-shim")
			route(s, elsewhere, "pod-shim")
			w.Pods[1].Addrs[0] = elsewhere
		}, 1},
		{"switch with a pod's name", func(s *guideSite, w *World) {
			s.net.Link(s.router, s.net.Switch("pods"), "10.7.0.9/24")
			w.Pods[1].Addrs[0] = elsewhere
		}, 1},
		{"route to a switch", func(s *guideSite, w *World) {
			s.router.Addr("lan", "10.8.0.9/24")
			route(s, elsewhere, "lan")
			w.Pods[1].Addrs[0] = elsewhere
		}, 1},
		{"two pods on a link", func(s *guideSite, w *World) {
			route(s, elsewhere, "pod0")
			w.Pods[1].Addrs[0] = elsewhere
		}, 2},
	} {
		for _, named := range [][]string{nil, {"pod*"}} {
			t.Run(fmt.Sprint(c.name, named), func(t *testing.T) {
				t.Parallel()
				s := newGuideSite(t, false, 2)
				s.net.Link(s.router, s.net.Switch("lan"))
				w := ipv4Pods(2)
				w.Pods[0].Ready, w.Pods[1].Ready = true, true
				c.change(s, &w)

				e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: named})
				s.must(e.Apply(t.Context(), mustNew(t, w, isolateAll(t))))
				want := 2 - c.unprotected
				if st := e.Stats(); st.Guarded != want || st.Selected != want || st.HostWarnings == "" {
					t.Errorf("%+v", st)
				}
			})
		}
	}
}

// A node of cluster rejects the unused addresses of its prefix. After a reboot, its pods wait for their links.
func TestPodsInAClaimedNetworkMayWait(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newGuideSite(t, false, 0)
	w := ipv4Pods(1)
	w.Pods[0].Ready = true
	e := openEnforcer(t, Config{NetNS: s.router.Path(), PodPrefixes: guidePrefixes, PodLinks: []string{"pod*"}})
	s.must(e.Apply(t.Context(), mustNew(t, w, isolateDB(t))))
	awaitStats(t, e, func(st Stats) bool { return st.Unprotected == 1 })

	_, network, _ := net.ParseCIDR(guidePrefixes[0].String())
	s.must(s.router.WithNetlink(func(h *netlink.Handle) error {
		return h.RouteAdd(&netlink.Route{Dst: network, Type: unix.RTN_UNREACHABLE})
	}))
	awaitStats(t, e, func(st Stats) bool { return st.Guarded == 1 && st.HostWarnings == "" })

	// A pod that never gets one may be on a macvlan.
	s.must(e.owner.Do(t.Context(), func(context.Context) error {
		for a, x := range e.local.links.addrs {
			x.since = x.since.Add(-connectGrace)
			e.local.links.addrs[a] = x
		}
		return nil
	}))
	_, _, err := e.refreshLinks(t.Context())
	s.must(err)
	awaitStats(t, e, func(st Stats) bool { return st.Guarded == 0 && strings.Contains(st.HostWarnings, "on no link") })
}
