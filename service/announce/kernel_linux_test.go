package announce

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/service/proxy"
)

var (
	vip4 = vipOf(4)
	vip6 = vipOf(6)
	vips = []netip.Addr{vip4, vip6}
)

// lab is a client and two nodes at one switch. The kernel of each of them is the oracle.
type lab struct {
	t      *testing.T
	net    *nstest.Net
	lan    *nstest.Host
	client *nstest.Host
	nodes  [2]*nstest.Host
}

// newLab makes the test parallel. The hosts check for leaked sockets, and TestMain for leaked goroutines and files.
func newLab(t *testing.T) *lab {
	t.Parallel()
	n := nstest.New(t)
	l := &lab{
		t:      t,
		net:    n,
		lan:    n.Switch("lan"),
		client: n.Host("client"),
		nodes:  [2]*nstest.Host{n.Router("node0"), n.Router("node1")},
	}

	n.Link(l.lan, l.client, "10.9.0.9/24", "fd09::9/64")
	for _, f := range []string{"ipv4", "ipv6"} { // resolution fails after three probes
		l.client.SetSysctl("net."+f+".neigh.lan.retrans_time_ms", "200")
	}

	for i, h := range l.nodes {
		n.Link(l.lan, h, fmt.Sprintf("10.9.0.%d/24", i+1), fmt.Sprintf("fd09::%d/64", i+1))
	}

	return l
}

func (l *lab) open(h *nstest.Host, cfg Config) *Announcer {
	l.t.Helper()
	cfg.NetNS = h.Path()

	a, err := Open(cfg)
	if err != nil {
		l.t.Fatal(err)
	}

	l.t.Cleanup(func() {
		if err := a.Close(); err != nil {
			l.t.Error(err)
		}
	})

	return a
}

func (l *lab) set(a *Announcer, addrs ...netip.Addr) {
	l.t.Helper()
	if err := a.Set(l.t.Context(), addrs); err != nil {
		l.t.Fatal(err)
	}
}

// link returns the interface that connects a host to the switch.
func (l *lab) link(h *nstest.Host) (out netlink.Link) {
	l.t.Helper()
	l.do(h, func() (err error) { out, err = netlink.LinkByName("lan"); return err })
	return out
}

func (l *lab) do(h *nstest.Host, f func() error) {
	l.t.Helper()
	if err := h.Do(f); err != nil {
		l.t.Fatal(h.Name, err)
	}
}

func (l *lab) mac(h *nstest.Host) string { return l.link(h).Attrs().HardwareAddr.String() }

// neighbourEntry returns the client's neighbour cache entry for an address, without probing.
func (l *lab) neighbourEntry(a netip.Addr) (mac string, state int) {
	l.t.Helper()
	for _, n := range l.listNeighbours() {
		if n.IP.Equal(a.AsSlice()) {
			mac, state = n.HardwareAddr.String(), n.State
		}
	}
	return mac, state
}

// listNeighbours returns the client's cache. It skips the test under an emulator that cannot list it, such as QEMU.
func (l *lab) listNeighbours() (all []netlink.Neigh) {
	l.t.Helper()
	err := l.client.Do(func() (err error) {
		all, err = netlink.NeighList(0, 0)
		return err
	})

	if emulator := os.Getenv("CLUSTERPARTS_EMULATOR"); emulator != "" && errors.Is(err, unix.EOPNOTSUPP) {
		l.t.Skipf("%s cannot list neighbours: %v", emulator, err)
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return all
}

// cachedMAC is the MAC that the client would send to, "" for none.
func (l *lab) cachedMAC(a netip.Addr) string {
	l.t.Helper()
	mac, state := l.neighbourEntry(a)
	if state&(unix.NUD_INCOMPLETE|unix.NUD_FAILED) != 0 {
		return ""
	}
	return mac
}

// waitResolved waits until the client resolves an address to mac.
func (l *lab) waitResolved(a netip.Addr, mac string) {
	l.t.Helper()
	waitFor(l.t, fmt.Sprintf("%s at %s", a, mac), func() bool { return l.resolveMAC(a) == mac })
}

// resolveMAC triggers address resolution on the client and returns the MAC, or "" if there is no answer.
func (l *lab) resolveMAC(a netip.Addr) (mac string) {
	l.t.Helper()
	c, err := l.client.DialContext(l.t.Context(), "udp", netip.AddrPortFrom(a, 9).String())
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()

	c.Write([]byte("x"))
	waitFor(l.t, "an answer, or none", func() bool {
		_, state := l.neighbourEntry(a)
		return state != unix.NUD_NONE && state&unix.NUD_INCOMPLETE == 0
	})

	return l.cachedMAC(a)
}

// flushNeighbours empties the client's cache.
func (l *lab) flushNeighbours() {
	l.t.Helper()
	all := l.listNeighbours()
	l.do(l.client, func() error {
		for _, n := range all {
			if n.State&(unix.NUD_NOARP|unix.NUD_PERMANENT) == 0 {
				netlink.NeighDel(&n)
			}
		}
		return nil
	})
}

func waitFor(t *testing.T, what string, f func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !f(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("in vain: %s", what)
		}
	}
}

func TestKernelAnswers(t *testing.T) {
	l := newLab(t)
	for _, a := range vips {
		if mac := l.resolveMAC(a); mac != "" {
			t.Fatalf("%s answers for %s before there is an announcer", mac, a)
		}
	}

	l.flushNeighbours()
	a := l.open(l.nodes[0], Config{})
	idle := l.open(l.nodes[1], Config{})
	l.set(a, vips...)

	for _, v := range vips {
		l.waitResolved(v, l.mac(l.nodes[0]))
	}

	waitFor(t, "both answers are counted", func() bool { return a.Stats().Answered >= 2 }) // after they are sent
	s := a.Stats()
	if s.Addrs != 2 || s.Silent != 0 || s.Interfaces != 1 || s.Announced < 2 || s.Conflicts+s.Unsent > 0 {
		t.Errorf("%+v", s)
	}

	if s := idle.Stats(); s != (Stats{}) {
		t.Errorf("the other node: %+v", s)
	}

	// A neighbour with a stale entry probes by unicast.
	before := a.Stats().Answered
	l.do(l.client, func() error {
		for _, v := range vips {
			err := netlink.NeighSet(&netlink.Neigh{
				LinkIndex:    l.link(l.client).Attrs().Index,
				State:        unix.NUD_PROBE,
				IP:           v.AsSlice(),
				HardwareAddr: l.link(l.nodes[0]).Attrs().HardwareAddr,
			})
			if err != nil {
				return err
			}
		}

		return nil
	})

	waitFor(t, "an answer to unicast questions", func() bool { return a.Stats().Answered >= before+2 })

	l.set(a, vip6)
	l.flushNeighbours()
	if mac := l.resolveMAC(vip4); mac != "" {
		t.Errorf("%s answers for %s, which was taken away", mac, vip4)
	}

	l.waitResolved(vip6, l.mac(l.nodes[0]))
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}

	l.flushNeighbours()
	for _, v := range vips {
		if mac := l.resolveMAC(v); mac != "" {
			t.Errorf("%s answers for %s after Close", mac, v)
		}
	}
}

// The multicast groups are joined, so that the kernel reports them to MLD-snooping switches.
func TestKernelGroups(t *testing.T) {
	l := newLab(t)
	groups := func() (n int) {
		l.do(l.nodes[0], func() error {
			b, err := os.ReadFile("/proc/thread-self/net/igmp6")
			n = strings.Count(string(b), "ff0200000000000000000001ff000100")
			return err
		})
		return n
	}

	a := l.open(l.nodes[0], Config{})
	l.set(a, vip6, netip.MustParseAddr("fd09::1:0:100")) // both have the same group
	if n := groups(); n != 1 {
		t.Errorf("in %d groups, want 1", n)
	}

	l.set(a, vip6)
	if n := groups(); n != 1 {
		t.Errorf("in %d groups after one of two addresses went, want 1", n)
	}

	l.set(a)
	if n := groups(); n != 0 {
		t.Errorf("in %d groups without an address", n)
	}
}

// Duplicate address detection finds the address in use.
func TestKernelDuplicateAddressDetection(t *testing.T) {
	l := newLab(t)
	a := l.open(l.nodes[0], Config{})
	l.set(a, vips...)
	// An announcement would also tell the client that the address is taken, and so hide a missing answer.
	waitFor(t, "the announcements are over", func() bool {
		return a.Stats().Announced >= uint64(announceCount*len(vips))
	})

	l.client.SetSysctl("net.ipv6.conf.lan.accept_dad", "1")
	l.client.SetSysctl("net.ipv6.conf.lan.dad_transmits", "30") // a second each, in which the answer counts
	l.do(l.client, func() error {
		return netlink.AddrAdd(l.link(l.client), &netlink.Addr{
			IPNet: &net.IPNet{IP: vip6.AsSlice(), Mask: net.CIDRMask(64, 128)},
		})
	})

	waitFor(t, "the client finds that "+vip6.String()+" is taken", func() (failed bool) {
		l.do(l.client, func() error {
			all, err := netlink.AddrList(l.link(l.client), netlink.FAMILY_V6)
			failed = slices.ContainsFunc(all, func(a netlink.Addr) bool {
				return a.IP.Equal(vip6.AsSlice()) && a.Flags&unix.IFA_F_DADFAILED != 0
			})
			return err
		})
		return failed
	})

	probe, err := openTransport(l.client.Path()) // as arping -D does
	if err != nil {
		t.Fatal(err)
	}
	defer probe.close()

	me := mac(l.link(l.client).Attrs().HardwareAddr)
	question := encodeARP(arpRequest, me, netip.IPv4Unspecified(), mac{}, vip4)
	if err := probe.sendPacket(packet{l.link(l.client).Attrs().Index, broadcastMAC, false, question}); err != nil {
		t.Fatal(err)
	}

	for {
		m, err := probe.receiveMessage(false)
		if err != nil {
			t.Fatal(err)
		}
		if m.claimed == vip4 && !m.target.IsValid() && m.from.String() == l.mac(l.nodes[0]) {
			break
		}
	}
}

// A conflicting claim is reported, and the address is not defended.
func TestKernelConflict(t *testing.T) {
	l := newLab(t)
	reported := make(chan Conflict, 10)
	var log bytes.Buffer
	a := l.open(l.nodes[0], Config{Notify: func(c Conflict) { reported <- c }, Logger: logTo(&log)})
	b := l.open(l.nodes[1], Config{})
	l.set(a, vips...)
	l.set(b, vips...)

	for range vips {
		c := <-reported
		if !slices.Contains(vips, c.Addr) || c.Interface != "lan" || c.MAC.String() != l.mac(l.nodes[1]) {
			t.Errorf("%+v", c)
		}
	}

	waitFor(t, "counted", func() bool { return a.Stats().Conflicts >= 3 })
	l.set(a)
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}

	if len(reported) > 0 {
		t.Errorf("told more than once: %+v", <-reported)
	}

	if n := strings.Count(log.String(), "claims the address"); n != 2 {
		t.Errorf("%d lines, want 2:\n%s", n, &log)
	}
}

func TestKernelLinks(t *testing.T) {
	l := newLab(t)
	node := l.nodes[0]
	a := l.open(node, Config{Interfaces: []string{"lan", "later"}})
	l.set(a, vips...)

	knows := func(mac string) func() bool {
		return func() bool { return l.cachedMAC(vip4) == mac && l.cachedMAC(vip6) == mac }
	}

	for _, v := range vips {
		l.waitResolved(v, l.mac(node))
	}

	// The MAC changes. The client sends no requests, so it depends on the announcement.
	hw := net.HardwareAddr{2, 0, 0, 0, 0, 7}
	l.do(node, func() error { return netlink.LinkSetHardwareAddr(l.link(node), hw) })
	waitFor(t, "the client hears of the new MAC", knows(hw.String()))

	// The link goes down and comes up with a third MAC.
	if err := node.Down("lan"); err != nil {
		t.Fatal(err)
	}

	waitFor(t, "both addresses are silent", func() bool { return a.Stats().Silent == 2 })
	hw[5]++
	l.do(node, func() error { return netlink.LinkSetHardwareAddr(l.link(node), hw) })
	if err := node.Up("lan"); err != nil {
		t.Fatal(err)
	}

	waitFor(t, "the client hears of it when the link is up", knows(hw.String()))

	// The interface is replaced while the Announcer runs.
	if err := node.RemoveLink("lan"); err != nil {
		t.Fatal(err)
	}

	waitFor(t, "both addresses are silent", func() bool { return a.Stats().Silent == 2 })
	l.net.Link(l.lan, l.net.Host("far"))
	l.net.Link(l.lan, node)
	waitFor(t, "the new interface answers", func() bool { return a.Stats().Silent == 0 })
	waitFor(t, "the client hears of it", knows(l.mac(node)))
	l.flushNeighbours()

	for _, v := range vips {
		l.waitResolved(v, l.mac(node))
	}
}

// Local, network and broadcast addresses are rejected, and the others are set. An address that stops being local is
// answered for, so that a migration from a program like keepalived does not leave it unanswered.
func TestKernelLocalAddresses(t *testing.T) {
	l := newLab(t)
	a := l.open(l.nodes[0], Config{})
	fields := func(err error) (paths []string) {
		if err == nil {
			return nil
		}

		for _, e := range err.(interface{ Unwrap() []error }).Unwrap() {
			var f *clusterparts.FieldError
			if !errors.As(e, &f) {
				t.Fatal(err)
			}
			paths = append(paths, f.Path)
		}

		return paths
	}

	all := append(addrs("10.9.0.1", "10.9.0.0", "10.9.0.255", "fd09::1", "fd09::"), vips...)
	err := a.Set(t.Context(), all)
	if got := fields(err); !slices.Equal(got, []string{"addrs[0]", "addrs[1]", "addrs[2]", "addrs[3]", "addrs[4]"}) {
		t.Errorf("refused %v: %v", got, err)
	}
	if s := a.Stats(); s.Addrs != 7 || s.Silent != 5 {
		t.Errorf("%+v", s)
	}

	for _, v := range vips {
		l.waitResolved(v, l.mac(l.nodes[0]))
	}

	net4 := &netlink.Addr{IPNet: &net.IPNet{IP: vip4.AsSlice(), Mask: net.CIDRMask(32, 32)}}
	l.do(l.nodes[0], func() error { return netlink.AddrAdd(l.link(l.nodes[0]), net4) })
	waitFor(t, "it leaves the address to the kernel", func() bool { return a.Stats().Silent == 6 })
	if err := a.Set(t.Context(), vips); !slices.Equal(fields(err), []string{"addrs[0]"}) {
		t.Errorf("an address that was put on the interface: %v", err)
	}

	l.do(l.nodes[0], func() error { return netlink.AddrDel(l.link(l.nodes[0]), net4) })
	waitFor(t, "it answers again", func() bool { return a.Stats().Silent == 0 })
	l.flushNeighbours()
	l.waitResolved(vip4, l.mac(l.nodes[0]))

	// All nodes may have the address on loopback, for a local listener.
	for _, h := range l.nodes {
		h.SetSysctl("net.ipv4.conf.all.arp_ignore", "1")
		h.SetSysctl("net.ipv4.conf.all.arp_announce", "2")
		l.do(h, func() error {
			lo, err := netlink.LinkByName("lo")
			if err != nil {
				return err
			}
			return netlink.AddrAdd(lo, net4)
		})
	}

	l.set(a)
	l.flushNeighbours()
	if mac := l.resolveMAC(vip4); mac != "" {
		t.Errorf("%s answers for an address on loopback", mac)
	}

	l.set(a, vip4)
	l.flushNeighbours()
	l.waitResolved(vip4, l.mac(l.nodes[0]))

	// Another node may still send from the address, on connections that predate a move. Its neighbour requests are not
	// conflicts.
	l.do(l.nodes[1], func() error {
		c, err := net.DialUDP("udp4", &net.UDPAddr{IP: vip4.AsSlice()}, &net.UDPAddr{
			IP:   net.IPv4(10, 9, 0, 9),
			Port: 9,
		})
		if err != nil {
			return err
		}
		defer c.Close()

		_, err = c.Write([]byte("x"))
		return err
	})

	l.flushNeighbours()
	l.waitResolved(vip4, l.mac(l.nodes[0])) // by now it has received the other node's request
	if s := a.Stats(); s.Conflicts > 0 {
		t.Errorf("%+v", s)
	}
}

// An address moves between nodes whose proxies serve it, while the client connects all the time.
func TestKernelMove(t *testing.T) {
	nstest.RequireNetfilter(t)
	l := newLab(t)
	var as [2]*Announcer
	for i, node := range l.nodes {
		pod := l.net.Host(fmt.Sprint("pod", i)) // each node has its own, so the answer tells the way
		at4, at6 := fmt.Sprintf("10.10.%d.2", i), fmt.Sprintf("fd10:%d::2", i)
		l.net.Link(node, pod, fmt.Sprintf("10.10.%d.1/24", i), at4+"/24", fmt.Sprintf("fd10:%d::1/64", i), at6+"/64")
		pod.Route("default", fmt.Sprintf("10.10.%d.1", i))
		pod.Route("default", fmt.Sprintf("fd10:%d::1", i))
		l.serve(pod, fmt.Sprint(i))

		p, err := proxy.Open(proxy.Config{Mode: proxy.NFTables, NetNS: node.Path()})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()

		if err := p.Apply(t.Context(), []clusterparts.Service{{
			Namespace: "default", Name: "web", LoadBalancerIPs: vips, Ports: []clusterparts.ServicePort{{Port: 80}},
			Slices: []*clusterparts.EndpointSlice{slice(at4), slice(at6)},
		}}); err != nil {
			t.Fatal(err)
		}

		as[i] = l.open(node, Config{})
	}

	l.set(as[0], vips...)

	// Every connection started after a move must reach the new node immediately. One that is being established during
	// the move may fail, because the new node has no state for it.
	var moves atomic.Int64 // odd while one is under way
	var stop atomic.Bool
	var connects, broken atomic.Int64
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop.Store(true)

	for _, v := range vips {
		wg.Go(func() {
			for !stop.Load() {
				began := moves.Load()
				got, err := l.fetch(v)
				settled := began%2 == 0 && moves.Load() == began
				connects.Add(1)

				if !settled {
					if err != nil {
						broken.Add(1)
					}
					continue
				}

				if want := fmt.Sprint(began / 2 % 2); err != nil || got != want {
					t.Errorf("after %d moves: %s: node %q answers, want %s: %v", began/2, v, got, want, err)
					return
				}
			}
		})
	}

	const n = 20
	late := 0
	for i := 1; i <= n; i++ {
		seen := connects.Load()
		waitFor(t, "connects go on", func() bool { return connects.Load() > seen+20 || t.Failed() })
		moves.Add(1)
		l.set(as[(i+1)%2]) // the old one stops
		l.set(as[i%2], vips...)
		said := as[i%2].Stats().Announced

		for _, v := range vips { // a busy machine may take a moment to deliver what was sent
			waitFor(t, "the client's cache changes", func() bool { return l.cachedMAC(v) == l.mac(l.nodes[i%2]) })
		}

		if as[i%2].Stats().Announced != said {
			late++
		}

		moves.Add(1)
	}

	seen := connects.Load()
	waitFor(t, "connects go on", func() bool { return connects.Load() > seen+20 || t.Failed() })
	if late > n/4 {
		t.Errorf("%d of %d moves took more than the first announcement", late, n)
	}

	t.Logf("%d connects over %d moves, %d broken while an address moved", connects.Load(), n, broken.Load())
}

// A router that gets a packet for a neighbour redirects the sender, with the MAC from its own cache.
func TestKernelRedirectsNobodyToTheFormerNode(t *testing.T) {
	l := newLab(t)
	vip := netip.MustParseAddr("fd09::100")
	former, present := l.open(l.nodes[0], Config{}), l.open(l.nodes[1], Config{})

	l.set(former, vip)
	asNode := *l
	asNode.client = l.nodes[1]
	asNode.waitResolved(vip, l.mac(l.nodes[0]))

	l.set(former)
	l.nodes[0].SetSysctl("net.ipv6.conf.all.forwarding", "0") // as if it were down; it would redirect the client back
	l.set(present, vip)

	// Nothing serves the address, so the node forwards the SYN.
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	l.client.DialContext(ctx, "tcp", netip.AddrPortFrom(vip, 80).String())

	if ofClient, ofNode := l.cachedMAC(vip), asNode.cachedMAC(vip); ofClient == l.mac(l.nodes[0]) || ofNode != "" {
		t.Errorf("the client has %q, and the node %q; the former node is %s", ofClient, ofNode, l.mac(l.nodes[0]))
	}
}

func slice(addr string) *clusterparts.EndpointSlice {
	a := netip.MustParseAddr(addr)
	return &clusterparts.EndpointSlice{
		Namespace: "default",
		Name:      "web-" + addr,
		Service:   "web",
		IPv6:      a.Is6(),
		Ports:     []clusterparts.EndpointPort{{Port: 80}},
		Endpoints: []clusterparts.Endpoint{{Addr: a, Ready: true, Serving: true}},
	}
}

// serve answers each connection with a word.
func (l *lab) serve(h *nstest.Host, word string) {
	l.t.Helper()
	s, err := h.Listen(l.t.Context(), "tcp", ":80")
	if err != nil {
		l.t.Fatal(err)
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		for c, err := s.Accept(); err == nil; c, err = s.Accept() {
			io.WriteString(c, word)
			c.Close()
		}
	})
	l.t.Cleanup(func() { s.Close(); wg.Wait() })
}

func (l *lab) fetch(v netip.Addr) (string, error) {
	c, err := l.client.DialContext(l.t.Context(), "tcp", netip.AddrPortFrom(v, 80).String())
	if err != nil {
		return "", err
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(5 * time.Second))
	b, err := io.ReadAll(c)
	return string(b), err
}

func TestOpenRefused(t *testing.T) {
	nstest.Require(t)
	if _, err := Open(Config{NetNS: "/proc/self/ns/uts"}); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("no network namespace: %v", err)
	}

	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread with altered capabilities exits
		head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		var none [2]unix.CapUserData
		if err := unix.Capset(&head, &none[0]); err != nil {
			done <- err
			return
		}
		_, err := Open(Config{})
		done <- err
	}()

	if err := <-done; !errors.Is(err, os.ErrPermission) {
		t.Errorf("without a capability: %v", err)
	}
}
