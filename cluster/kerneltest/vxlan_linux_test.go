package kerneltest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/vishvananda/netlink"
)

// spanSubnets puts n3 behind a router which, like a cloud, drops all packets whose source is not in the network that
// they come from. The machines have the families of the site. It returns n3's addresses.
func (s *site) spanSubnets(change func(*cluster.Config)) (far []netip.Addr) {
	router, n3 := s.host("world"), s.host("n3")
	router.Ruleset() // skips without nft
	router.SetSysctl("net.ipv4.ip_forward", "1")
	router.SetSysctl("net.ipv6.conf.all.forwarding", "1")
	router.Nft("table inet cloud { chain sources { type filter hook forward priority 0; fib saddr . iif oif missing drop; }; }")
	s.must(n3.RemoveLink(uplink))
	s.net.Link(router, n3)

	for i, near := range s.machineAddrs(worldHost) {
		format, bits := "192.168.1.%d", "/24"
		if near.Is6() {
			format, bits = "fd00:192:168:1::%d", "/120"
		}

		far = append(far, netip.MustParseAddr(fmt.Sprintf(format, 3)))
		router.Addr("n3", fmt.Sprintf(format, worldHost)+bits)
		n3.Addr("world", far[i].String()+bits)
		everything := netip.PrefixFrom(near, 0).Masked().String()
		n3.Route(everything, fmt.Sprintf(format, worldHost))
		s.host("n1").Route(everything, near.String())
		s.host("n2").Route(everything, near.String())
	}

	for _, name := range []string{"n1", "n2", "n3"} {
		s.host(name).SetSysctl("net.ipv4.conf.all.rp_filter", "1") // so an answer must take the way of its question
	}

	s.configure = func(c *cluster.Config) {
		c.PodNetwork.VXLAN.Mode = cluster.VXLANCrossSubnet
		if c.Name == "n3" {
			c.Listen = netip.AddrPortFrom(far[0], 7000).String()
		}
		if change != nil {
			change(c)
		}
	}

	return far
}

// linkTowards returns the name of the link on which a machine sends to an address.
func (s *site) linkTowards(from string, to netip.Addr) (name string) {
	s.must(s.host(from).WithNetlink(func(h *netlink.Handle) error {
		routes, err := h.RouteGet(to.AsSlice())
		if err != nil {
			return err
		}
		link, err := h.LinkByIndex(routes[0].LinkIndex)
		if err == nil {
			name = link.Attrs().Name
		}
		return err
	}))

	return name
}

// expectBulk sends many full packets to a pod and back.
func (s *site) expectBulk(from, to *pod, family int) {
	s.Helper()
	l, err := to.sockets.Listen(s.ctx, "tcp", ":0")
	s.must(err)
	defer l.Close()

	sent := bytes.Repeat([]byte("0123456789"), 20_000)
	go func() {
		if c, err := l.Accept(); err == nil {
			io.CopyN(c, c, int64(len(sent)))
			c.Close()
		}
	}()

	c, err := from.sockets.DialContext(s.ctx,
		"tcp", netip.AddrPortFrom(to.Status.Addrs[family], uint16(l.Addr().(*net.TCPAddr).Port)).String())
	s.must(err)
	defer c.Close()

	c.SetDeadline(time.Now().Add(time.Minute))
	go c.Write(sent)
	if got, err := io.ReadAll(c); !bytes.Equal(got, sent) {
		s.Errorf("%d of %d bytes come back from %v: %v", len(got), len(sent), to.Status.Addrs[family], err)
	}
}

func (s *site) mtuOf(p *pod) (mtu int) {
	s.must(p.ns.Do(func() error {
		link, err := net.InterfaceByName("eth0")
		if err == nil {
			mtu = link.MTU
		}
		return err
	}))
	return mtu
}

func setMTU(h *nstest.Host, link string, mtu int) error {
	return h.WithNetlink(func(n *netlink.Handle) error {
		l, err := n.LinkByName(link)
		if err != nil {
			return err
		}
		return n.LinkSetMTU(l, mtu)
	})
}

func TestPodsAcrossSubnets(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for name, c := range map[string]struct {
		machines         []netip.Prefix
		pathMTU, podsMTU int
	}{"IPv4": {ipv4, 0, 1450}, "IPv6": {ipv6, 1400, 1330}, "both": {dualStack, 0, 1430}} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, c.machines)
			farMachine := s.spanSubnets(func(cfg *cluster.Config) {
				cfg.PodNetwork.Pods = dualStack
				cfg.PodNetwork.MTU = c.pathMTU
				cfg.PodNetwork.Masquerade = name == "both"
			})

			s.startNodes("n1", "n2", "n3")
			web := s.startPod("web", "n1", "web")
			near := s.startPod("near", "n2", "client")

			far := s.startPod("far", "n3", "client")
			service := s.putService("web")
			for i := range dualStack {
				vip := netip.AddrPortFrom(service.VIPs[i], 8000)
				for _, client := range []*pod{near, far} {
					s.expectAnswer(client.sockets, web.echoAddr(i), "web", client.Status.Addrs[i])
					s.expectAnswer(client.sockets, vip, "web", client.Status.Addrs[i])
				}
				s.expectAnswer(web.sockets, far.echoAddr(i), "far", web.Status.Addrs[i])
				s.expectAnswer(s.host("n3"), web.echoAddr(i), "web", netip.Addr{})
				s.expectAnswer(s.host("n3"), vip, "web", netip.Addr{})
				s.expectBulk(far, web, i)
			}

			l, err := s.host("n3").Listen(s.ctx, "tcp", ":80")
			s.must(err)
			defer l.Close()

			go serveNameAndClient(l, "n3")
			for i, addr := range farMachine {
				s.expectAnswer(web.sockets, netip.AddrPortFrom(addr, 80), "n3", s.machineAddrs(1)[i])
				s.expectAnswer(s.host("world"), netip.AddrPortFrom(addr, service.Ports[0].NodePort),
					"web", netip.Addr{})
			}

			// Neighbours need the tunnel only for a family that their machines lack.
			if link := s.linkTowards("n2", web.Status.Addrs[0]); (link == uplink) != (name == "both") {
				t.Errorf("n2 reaches its neighbour's pods through %s", link)
			}
			if mtu := s.mtuOf(far); mtu != c.podsMTU || s.log.countLines("no route to the pods") > 0 {
				t.Errorf("a pod has the MTU %d, or a node misses a route", mtu)
			}

			// The way to n3 becomes narrower. Over IPv4 the router fragments; over IPv6 the nodes have been told.
			s.must(errors.Join(setMTU(s.host("world"), "n3", 1400), setMTU(s.host("n3"), "world", 1400)))
			for i := range dualStack {
				s.expectBulk(web, far, i)
			}
		})
	}
}

// tunnelled returns a VXLAN packet for a node, with a datagram to a pod's inbox. It has no checksum but that of the IP
// header.
func tunnelled(mac net.HardwareAddr, from, to netip.Addr, text string) []byte {
	udp := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16([]byte{0, 1}, inboxPort), uint16(8+len(text)))
	udp = append(append(udp, 0, 0), text...)
	ip := slices.Concat([]byte{0x45, 0, 0, byte(20 + len(udp)), 0, 0, 0, 0, 64, 17, 0, 0}, from.AsSlice(), to.AsSlice())
	sum := 0
	for word := range slices.Chunk(ip, 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(ip[10:], ^uint16(sum%0xffff))
	return slices.Concat([]byte{8, 0, 0, 0, 0, 0, 1, 0}, mac, []byte{2, 0, 0, 0, 0, 1, 8, 0}, ip, udp)
}

func TestOnlyNodesGetIntoTheTunnel(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	far := s.spanSubnets(func(c *cluster.Config) { c.PodNetwork.Masquerade = true })[0]
	s.startNodes("n1", "n3")
	db := s.startPod("db", "n3", "db")
	client := s.startPod("client", "n1", "client")
	other := s.startPod("other", "n1", "other")
	thief := podOn("n3", "thief")
	thief.HostPorts = []scheduler.HostPort{{Port: 4789, Protocol: clusterparts.UDP}}
	thief.PortMappings = []workload.PortMapping{{Host: 4789, Pod: inboxPort, Protocol: clusterparts.UDP}}
	s.stored(s.nodes["n1"].Pods.Put(s.ctx, "default/thief", thief))
	s.awaitReady("thief")
	s.admitOnly("db", "client")

	var mac net.HardwareAddr
	s.must(s.host("n3").WithNetlink(func(h *netlink.Handle) error {
		link, err := h.LinkByName("cpnode-vx")
		if err == nil {
			mac = link.Attrs().HardwareAddr
		}
		return err
	}))

	in := s.openInbox(db.sockets)
	s.flushInbox(in, client.sockets, db.Status.Addrs[0]) // so all neighbours are known, and packets stay in order
	s.sendDatagram(other.sockets, db.Status.Addrs[0], "refused: another pod")

	for _, sender := range []struct {
		text string
		from clusterparts.Network
	}{
		{"refused: the router", s.host("world")},
		{"refused: no node", s.host("n2")},
		{"refused: a pod", other.sockets},
		{"node", s.host("n1")},
	} {
		c, err := sender.from.DialContext(s.ctx, "udp", netip.AddrPortFrom(far, 4789).String())
		s.must(err)
		_, err = c.Write(tunnelled(mac, client.Status.Addrs[0], db.Status.Addrs[0], sender.text))
		s.must(errors.Join(err, c.Close()))
	}

	s.awaitDatagrams(in, "node", 1) // so the packets are well made
	s.flushInbox(in, client.sockets, db.Status.Addrs[0])
	if in.countPrefix("refused") > 0 {
		t.Errorf("the pod has got %q", in.seen)
	}

	outside := s.openInbox(s.host("world"))
	fromPort, err := other.sockets.ListenPacket(s.ctx, "udp", ":4789")
	s.must(err)
	defer fromPort.Close()

	_, err = fromPort.WriteTo([]byte("refused"),
		net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.machineAddrs(worldHost)[0], inboxPort)))
	s.must(err)
	s.flushInbox(outside, other.sockets, s.machineAddrs(worldHost)[0])
	if outside.countPrefix("refused") > 0 {
		t.Error("a pod has sent from the tunnel's port of its node")
	}
}

func TestTheTunnelIsTurnedOnRepairedAndRemoved(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	vxlan := map[string]cluster.VXLAN{}
	s.spanSubnets(func(c *cluster.Config) {
		c.PodNetwork.VXLAN = vxlan[c.Name]
		if c.Name == "n2" {
			c.Run = nil
		}
	})

	untouched := s.describeKernel("n3")
	reopen := func(name string, with cluster.VXLAN) {
		s.must(s.nodes[name].Close())
		vxlan[name] = with
		s.startNodes(name)
	}

	s.startNodes("n1", "n3")
	near, far := s.startPod("near", "n1", "a"), s.startPod("far", "n3", "a")
	s.awaitTrouble("n1", state.PodsUnreachable, "n3")
	on := cluster.VXLAN{Mode: cluster.VXLANCrossSubnet}
	reopen("n3", cluster.VXLAN{Mode: cluster.VXLANCrossSubnet, Port: 8472})
	reopen("n1", on)
	s.expectSilence(near.sockets, far.echoAddr(0))
	reopen("n3", on)
	vxlan["n2"] = cluster.VXLAN{Mode: cluster.VXLANAlways}
	s.startNodes("n2")
	s.awaitTrouble("n1", state.PodsUnreachable, "")

	for i := range dualStack {
		s.expectBulk(near, far, i) // they still have the MTU of their start
		s.expectAnswer(s.host("n2"), far.echoAddr(i), "far", netip.Addr{})
		s.expectAnswer(s.host("n2"), near.echoAddr(i), "near", netip.Addr{})
	}

	if link := s.linkTowards("n2", near.Status.Addrs[0]); link != "cpnode-vx" {
		t.Errorf("with Always, a neighbour's pods are reached through %s", link)
	}

	n3, before := s.host("n3"), s.describeKernel("n3")
	for _, damage := range []func(string) error{n3.Down, n3.RemoveLink} {
		s.must(damage("cpnode-vx"))
		s.awaitKernel("n3", before)
		s.awaitAnswer(near.sockets, far.echoAddr(0))
		s.awaitAnswer(near.sockets, far.echoAddr(1))
	}

	s.must(s.nodes["n3"].Close())
	s.expectAnswer(near.sockets, far.echoAddr(0), "far", near.Status.Addrs[0]) // without the node process
	s.startNodes("n3")
	s.stored(s.nodes["n1"].Pods.Delete(s.ctx, "default/far"))
	s.must(s.nodes["n3"].Leave(s.ctx))
	if got := s.describeKernel("n3"); !slices.Equal(got, untouched) {
		t.Errorf("left on the machine: %q; before it had %q", got, untouched)
	}

	reopen("n2", cluster.VXLAN{})
	if got := strings.Join(s.describeKernel("n2"), "\n"); strings.Contains(got, "cpnode-vx") {
		t.Errorf("after it is turned off:\n%s", got)
	}
}
