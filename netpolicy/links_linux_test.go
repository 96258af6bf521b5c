package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// guideSite is a site whose pods are connected as the guides say: each by a link and a route of its own, or all by a
// bridge. Each pod has the link-local address fe80::NUMBER, and the node fe80::ff.
type guideSite struct {
	*site
	bridged    bool
	taps       bool // pods are virtual machines
	keepsFlows bool // see expectUDP
}

var guidePrefixes = []netip.Prefix{netip.MustParsePrefix("10.0.0.16/28"), netip.MustParsePrefix("fd00::10/124")}

// The node's addresses in guidePrefixes.
var guideGateways = []netip.Addr{netip.MustParseAddr("10.0.0.30"), netip.MustParseAddr("fd00::1e")}

const guideBridge = "br0"

func newGuideSite(t *testing.T, bridged bool, pods int) *guideSite {
	n := nstest.NewWithNetfilter(t)
	s := &guideSite{bridged: bridged}
	s.site = &site{t: t, net: n, router: n.Router("node1"), hosts: map[netip.Addr]*nstest.Host{}}
	if bridged {
		s.must(s.router.Bridge(guideBridge))
		if err := s.router.Sysctl("net.bridge.bridge-nf-call-iptables", "1"); errors.Is(err, os.ErrNotExist) {
			t.Skip("br_netfilter is not loaded")
		}
		s.router.SetSysctl("net.bridge.bridge-nf-call-ip6tables", "1")
		s.router.SetSysctl(nft.TaggedFramesSysctl, "1")

		for _, a := range []string{"10.0.0.30/28", "fd00::1e/64", "fe80::ff/64"} {
			s.router.Addr(guideBridge, a)
		}
	} else {
		s.router.Addr("lo", "10.0.0.30/32")
	}

	for i := range pods {
		s.connectPod(i)
	}
	return s
}

func (s *guideSite) connectPod(i int) {
	name := fmt.Sprint("pod", i)
	h := s.net.Host(name)
	if s.taps {
		s.joinTaps(s.openTap(s.router, name), s.openTap(h, "node1"))
	} else {
		s.net.Link(s.router, h)
	}
	h.Addr("node1", fmt.Sprintf("fe80::%d/64", i+1))

	if s.bridged {
		s.must(s.router.Enslave(name, guideBridge))
	} else {
		s.router.Addr(name, "fd00::1e/128")
		s.router.Addr(name, "fe80::ff/64")
	}

	for family, a := range []netip.Addr{addrs4[16+i], addrs6[16+i]} {
		gateway := guideGateways[family]
		if s.bridged {
			h.Addr("node1", netip.PrefixFrom(a, []int{28, 64}[family]).String())
		} else {
			s.must(s.router.AddRouteDev(netip.PrefixFrom(a, a.BitLen()), name))
			h.Addr("node1", netip.PrefixFrom(a, a.BitLen()).String())
			s.must(h.AddRouteDev(netip.PrefixFrom(gateway, gateway.BitLen()), "node1"))
		}

		h.Route("default", gateway.String())
		s.hosts[a] = h
		s.startServers(h, a)
	}
}

func (s *guideSite) pod(i int) *nstest.Host { return s.hosts[addrs4[16+i]] }

// linkTo returns the name of the node's link to a pod.
func (s *guideSite) linkTo(i int) string {
	if s.bridged {
		return guideBridge
	}
	return fmt.Sprint("pod", i)
}

// podLinks returns Config.PodLinks for the site.
func (s *guideSite) podLinks() []string {
	if s.bridged {
		return []string{guideBridge}
	}
	return []string{"pod*"}
}

// addAddr gives a pod another address, which the node can reach.
func (s *guideSite) addAddr(i int, addr string) {
	a := netip.MustParseAddr(addr)
	s.pod(i).Addr("node1", netip.PrefixFrom(a, a.BitLen()).String())
	s.must(s.router.AddRouteDev(netip.PrefixFrom(a, a.BitLen()), s.linkTo(i)))
}

// datagram is one way from a pod to a host. The addresses are those of the sender's link.
type datagram struct {
	from, to *nstest.Host
	src, dst string // src may be empty
	network  string // default: udp
}

// arrives sends d until it is received.
func (s *guideSite) arrives(d datagram, expected bool) bool {
	s.t.Helper()
	dst := netip.MustParseAddr(d.dst)
	family := map[bool]string{true: "4", false: "6"}[dst.Is4()]

	var link *net.Interface
	s.must(d.from.Do(func() (err error) { link, err = net.InterfaceByName("node1"); return err }))

	var in, out net.PacketConn
	var to net.Addr
	if d.network == "" {
		s.must(d.to.Do(func() (err error) { in, err = net.ListenUDP("udp"+family, nil); return err }))
		s.must(d.from.Do(func() (err error) {
			out, err = net.ListenUDP("udp"+family, &net.UDPAddr{IP: net.ParseIP(d.src)})
			return err
		}))
		to = &net.UDPAddr{IP: dst.AsSlice(), Port: in.LocalAddr().(*net.UDPAddr).Port, Zone: fmt.Sprint(link.Index)}
	} else {
		s.must(d.to.Do(func() (err error) { in, err = net.ListenIP(d.network, nil); return err }))
		s.must(d.from.Do(func() (err error) { out, err = net.ListenIP(d.network, nil); return err }))
		to = &net.IPAddr{IP: dst.AsSlice()}
	}
	defer in.Close()
	defer out.Close()

	timeout := 150 * time.Millisecond
	if expected {
		timeout = patience
	}

	for end := time.Now().Add(timeout); time.Now().Before(end); {
		_, _ = out.WriteTo([]byte("datagram"), to) // fails until the link has its addresses
		_ = in.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		if _, _, err := in.ReadFrom(make([]byte, 100)); err == nil {
			return true
		}
	}
	return false
}

func (s *guideSite) expectDatagrams(when string, want bool, all ...datagram) {
	s.t.Helper()
	for _, d := range all {
		if s.arrives(d, want) != want {
			s.t.Errorf("%s: %s %s > %s %s %s: want %v", when, d.from.Name, d.src, d.to.Name, d.dst, d.network, want)
		}
	}
}

// ipv4Pods returns a world of pods that have no IPv6 address in the policies. The app of the first is db.
func ipv4Pods(n int) World {
	var pods []clusterparts.Pod
	for i := range n {
		p := sitePod(i, map[bool]string{true: "db", false: "web"}[i == 0])
		p.Addrs = p.Addrs[:1]
		pods = append(pods, p)
	}
	return siteWorld(pods...)
}

func isolateDB(t testing.TB) NetworkPolicy {
	return NetworkPolicy{
		Namespace: "n1", Name: "db", PodSelector: mustSelector(t, "app=db"), Types: []Direction{Ingress, Egress},
	}
}

func awaitStats(t testing.TB, e *Enforcer, done func(Stats) bool) {
	t.Helper()
	for end := time.Now().Add(patience); !done(e.Stats()); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%+v", e.Stats())
		}
	}
}

func forEachWiring(t *testing.T, test func(t *testing.T, bridged bool)) {
	t.Parallel()
	for _, bridged := range []bool{false, true} {
		t.Run(fmt.Sprint("bridged=", bridged), func(t *testing.T) {
			t.Parallel()
			test(t, bridged)
		})
	}
}

// Each way first works without rules, which shows that the table is what closes it.
func TestUnlistedAddressesAreClosed(t *testing.T) {
	forEachWiring(t, func(t *testing.T, bridged bool) {
		s := newGuideSite(t, bridged, 2)
		db, web, node := s.pod(0), s.pod(1), s.router
		s.addAddr(0, "10.7.0.1")

		ways := []datagram{
			{from: db, to: node, dst: "fe80::ff"},
			{from: db, to: node, dst: "ff02::1"},
			{from: db, to: node, dst: "fd00::1e"},
			{from: db, to: node, dst: "255.255.255.255"},
			{from: db, to: web, dst: "fd00::11"},
			{from: db, to: web, dst: "10.0.0.17", src: "10.7.0.1"},
			{from: db, to: web, dst: "10.0.0.17", network: "ip4:253"},
			{from: web, to: db, dst: "fd00::10"},
			{from: web, to: db, dst: "10.7.0.1"},
			{from: web, to: db, dst: "10.0.0.16", network: "ip4:253"},
		}
		if bridged {
			for _, dst := range []string{"fe80::1", "ff02::1", "224.0.0.1", "10.0.0.31", "255.255.255.255"} {
				ways = append(ways, datagram{from: web, to: db, dst: dst})
			}
			ways = append(ways, datagram{from: db, to: web, dst: "fe80::2"})
		}

		s.expectDatagrams("without rules", true, ways...)

		e := openEnforcer(t, Config{NetNS: node.Path(), Node: "node1", PodLinks: s.podLinks()})
		s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(2), isolateDB(t))))
		s.flushConntrack(node)
		s.expectDatagrams("isolated", false, ways...)
		s.expectDatagrams("not isolated", true, datagram{from: web, to: node, dst: "10.0.0.30"})
		if st := e.Stats(); st.Guarded != 2 || st.Selected != 1 || st.HostWarnings != "" {
			t.Errorf("%+v", st)
		}

		// The node has to discover its neighbour anew.
		s.addAddr(0, "fd00:7::1")
		for _, a := range []string{"10.0.0.16", "fd00:7::1"} {
			at := netip.AddrPortFrom(netip.MustParseAddr(a), 7000).String()
			l, err := db.Listen(t.Context(), "tcp", at)
			s.must(err)
			defer l.Close()

			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			c, err := node.DialContext(ctx, "tcp", at)
			s.must(err)
			c.Close()
		}
	})
}

// A link is closed from its first packet. Its pod is unprotected until then, which is no error.
func TestLinkComesLater(t *testing.T) {
	forEachWiring(t, func(t *testing.T, bridged bool) {
		s := newGuideSite(t, bridged, 0)
		e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: s.podLinks()})
		s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(1), isolateDB(t))))
		if st := e.Stats(); !bridged && (st.Guarded != 0 || st.Unprotected != 1) || st.HostWarnings != "" {
			t.Errorf("%+v", st)
		}

		s.connectPod(0)
		s.expectDatagrams("connected", false, datagram{from: s.pod(0), to: s.router, dst: "fe80::ff"})
		awaitStats(t, e, func(st Stats) bool { return st.Guarded == 1 && st.Selected == 1 && st.Unprotected == 0 })
		if c, err := e.Counters(t.Context()); err != nil || c.Unknown.Packets == 0 {
			t.Errorf("nothing was dropped: %v", err)
		}
		if drift, err := e.Verify(t.Context()); len(drift) > 0 || err != nil {
			t.Error(drift, err)
		}

		s.must(s.router.RemoveLink(s.linkTo(0)))
		awaitStats(t, e, func(st Stats) bool { return st.Guarded == 0 && st.Unprotected == 1 })
		s.must(e.WaitRevision(t.Context(), 0))
	})
}

// A pod without policies cannot use the address of another node's pod.
func TestForgedRemoteSource(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, false, 2)
	s.pod(1).Addr("lo", "10.9.0.1/32")
	forged := datagram{from: s.pod(1), to: s.pod(0), src: "10.9.0.1", dst: "10.0.0.16"}
	s.expectDatagrams("without rules", true, forged)

	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(2))))
	s.expectDatagrams("with rules", false, forged)
	if c, err := e.Counters(t.Context()); err != nil || c.Spoofed.Packets == 0 {
		t.Errorf("%+v, %v", c, err)
	}
	s.router.Ruleset()
}

func expectLinkError(t *testing.T, err error, link, remedy string) {
	t.Helper()
	if got, ok := errors.AsType[*LinkError](err); !ok || got.Link != link || !strings.Contains(got.Remedy, remedy) {
		t.Errorf("got %v, want an error for %s with %q", err, link, remedy)
	}
}

// Each call reports the link after its work, and nothing else is held up.
func TestUnfilteredLinkFailsTheCall(t *testing.T) {
	t.Parallel()
	for _, remedy := range []string{
		"net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables", nft.TaggedFramesSysctl, "name br0",
	} {
		t.Run(remedy, func(t *testing.T) {
			t.Parallel()
			s, link, isSysctl := newGuideSite(t, true, 1), "pod0", strings.HasPrefix(remedy, "net.")
			if isSysctl {
				link = guideBridge
				s.router.SetSysctl(remedy, "0")
			}

			routed := sitePod(1, "db")
			routed.Addrs = []netip.Addr{netip.MustParseAddr("10.7.0.1")}
			s.addHost("routed", routed.Addrs...)

			e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", PodLinks: []string{link, "routed"}})
			tr := trackAll(t, ipv4Pods(1), Objects{})
			expectLinkError(t, e.Apply(t.Context(), tr.Policies()), link, remedy)
			expectLinkError(t, e.Add(t.Context(), routed), link, remedy)

			ctx, cancel := context.WithCancel(t.Context())
			followed := make(chan error, 1)
			go func() { followed <- e.Follow(ctx, tr) }()
			must(t, tr.SetPolicy(isolateDB(t)), tr.Sync(5))
			expectLinkError(t, e.WaitRevision(ctx, 5), link, remedy)

			toNode := datagram{from: s.hosts[routed.Addrs[0]], to: s.router, dst: "10.0.0.30"}
			s.expectDatagrams("other link", false, toNode)
			if st := e.Stats(); st.Guarded != 1 || st.Unprotected != 1 || st.Pinned != 1 || st.Revision != 5 ||
				st.Failures != 0 || !strings.Contains(st.HostWarnings, "link "+link) {
				t.Errorf("%+v", st)
			}

			if isSysctl {
				s.router.SetSysctl(remedy, "1")
			} else {
				s.must(s.router.RemoveLink(guideBridge))
			}
			s.must(e.WaitRevision(ctx, 5))

			cancel()
			s.must(<-followed)
		})
	}
}

// WaitRevision does not return the report from before a change that the enforcer is in the middle of reading.
func TestWaitRevisionWaitsForTheCheckInProgress(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 1)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", PodLinks: []string{"pod0"}})
	expectLinkError(t, e.Apply(t.Context(), mustNew(t, ipv4Pods(1), isolateDB(t))), "pod0", "name br0")

	s.must(e.owner.Lock(t.Context()))
	s.must(s.router.RemoveLink(guideBridge))
	e.readLinks(e.local)

	waited := make(chan error, 1)
	go func() { waited <- e.WaitRevision(t.Context(), 0) }()
	time.Sleep(50 * time.Millisecond) // lets a call that does not wait return
	e.recordCoverage()
	e.owner.Unlock()
	s.must(<-waited)
}

// Other machines of the bridge keep their addresses, unless those are reserved for pods.
func TestAllowUnlistedAddrs(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 3)
	db, web, stranger := s.pod(0), s.pod(1), s.pod(2)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), AllowUnlistedAddrs: true})
	p := mustNew(t, ipv4Pods(2), isolateDB(t))
	s.must(e.Apply(t.Context(), p))

	toWeb := datagram{from: stranger, to: web, dst: "10.0.0.17"}
	s.expectDatagrams("stranger", true, toWeb, datagram{from: web, to: stranger, dst: "10.0.0.18"},
		datagram{from: stranger, to: db, dst: "fe80::1"})
	s.expectDatagrams("isolated", false, datagram{from: stranger, to: db, dst: "10.0.0.16"})
	if st := e.Stats(); st.Guarded != 0 || st.Unprotected != 2 || st.HostWarnings != "" {
		t.Errorf("%+v", st)
	}

	s.must(e.SetPodPrefixes(t.Context(), guidePrefixes[:1]))
	s.expectDatagrams("with PodPrefixes", false, toWeb)

	s.router.SetSysctl("net.bridge.bridge-nf-call-iptables", "0")
	expectLinkError(t, e.Apply(t.Context(), p), guideBridge, "bridge-nf-call-iptables")
}

func TestPodLinksAreRequired(t *testing.T) {
	_, err := Open(Config{})
	if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "PodLinks" {
		t.Error(err)
	}
}

func TestPodLinksAreValidated(t *testing.T) {
	for _, pattern := range []string{"", "*", "a*b", "l*", "sixteen-letters!"} {
		_, err := Open(Config{PodLinks: []string{pattern}})
		if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "PodLinks[0]" {
			t.Errorf("%q: %v", pattern, err)
		}
	}
}

func TestEnforcerCopiesItsInput(t *testing.T) {
	t.Parallel()
	node := nstest.NewWithNetfilter(t).Router("node1")
	cfg := Config{NetNS: node.Path(), PodLinks: []string{"pod*"}, PodPrefixes: slices.Clone(guidePrefixes)}
	pod, prefixes := sitePod(0, "db"), slices.Clone(guidePrefixes[:1])

	e := openEnforcer(t, cfg)
	must(t, e.Apply(t.Context(), mustNew(t, siteWorld())), e.Add(t.Context(), pod),
		e.SetPodPrefixes(t.Context(), prefixes), e.Close())

	kept := []any{e.cfg, e.target, e.pins, e.applied, e.local.seen, e.local.links.routed}
	if paths := aliastest.Shared(kept, []any{cfg, pod, prefixes}); len(paths) > 0 {
		t.Errorf("shared with the caller: %v", paths)
	}
}

func trackAll(t *testing.T, w World, o Objects) *Tracker {
	tr := newTracker(t, TrackerConfig{})
	for _, n := range w.Namespaces {
		must(t, tr.SetNamespace(n))
	}
	for _, n := range w.Nodes {
		must(t, tr.SetNode(n))
	}
	for _, p := range w.Pods {
		must(t, tr.SetPod(p))
	}
	for _, p := range o.Policies {
		must(t, tr.SetPolicy(p))
	}
	for _, p := range o.ClusterPolicies {
		must(t, tr.SetClusterPolicy(p))
	}

	must(t, tr.Sync(0))
	return tr
}
