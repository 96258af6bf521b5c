package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// While a node process is restarted, its pods lose no packet, and its policies stay in force.
func TestRestartUnderPods(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.startNodes("n1", "n2")
	s.admitOnly("web", "client")
	web := s.startPod("web", "n2", "web")
	client := s.startPod("client", "n2", "client")
	stranger := s.startPod("stranger", "n1", "x")
	far, doomed := s.startPod("far", "n1", "far"), s.startPod("doomed", "n2", "x")
	n1 := s.nodes["n1"]
	s.stored(n1.Services.Put(s.ctx, "default/far", clusterparts.Service{
		Selector:     far.Labels,
		FamilyPolicy: clusterparts.RequireDualStack,
		Ports:        []clusterparts.ServicePort{{Port: inboxPort, Protocol: clusterparts.UDP}},
	}))

	s.settle()
	service, err := n1.Services.Get(s.ctx, "default/far")
	s.must(err)
	atWeb, atFar := s.openInbox(web.sockets), s.openInbox(far.sockets)

	sending, stop := context.WithCancel(s.ctx)
	var sender sync.WaitGroup
	defer sender.Wait()
	defer stop()

	sent := 0
	sender.Go(func() {
		for ; sending.Err() == nil; time.Sleep(5 * time.Millisecond) {
			i := sent % 2
			s.sendDatagram(client.sockets, service.Value.VIPs[i], "client")
			s.sendDatagram(stranger.sockets, web.Status.Addrs[i], "stranger")
			s.sendDatagram(client.sockets, web.Status.Addrs[i], "client")
			sent++
		}
	})

	for round, end := range []func(*cluster.Node) error{
		(*cluster.Node).Close,
		func(n *cluster.Node) error { return n.Shutdown(s.ctx) },
	} {
		s.must(end(s.nodes["n2"]))
		s.awaitDatagrams(atFar, "client", atFar.countPrefix("client")+5)
		if round == 0 { // it dies, and takes its namespace with it
			s.mu.Lock()
			delete(s.pods, "doomed")
			s.mu.Unlock()
			doomed.stop()
		}

		s.startNodes("n2")
		s.eventually("the pods run again", func() error {
			got := int(web.resumed.Load() + client.resumed.Load())
			if got != 2*(round+1) || s.runningPod("doomed") == nil {
				return fmt.Errorf("%d have been resumed", got)
			}
			return nil
		})

		s.expectAnswer(stranger.sockets, doomed.echoAddr(round), "doomed", stranger.Status.Addrs[round])
	}

	stop()
	sender.Wait()
	s.awaitDatagrams(atWeb, "client", sent)
	s.awaitDatagrams(atFar, "client", sent)
	if got := atWeb.countPrefix("stranger"); got > 0 {
		t.Errorf("%d of the stranger's %d packets got in", got, sent)
	}
}

// describeKernel lists a machine's links, their addresses, the routes of its main table, and its tables of rules.
func (s *site) describeKernel(name string) (lines []string) {
	s.Helper()
	host := s.host(name)
	s.eventually("the kernel is read", func() error {
		return host.WithNetlink(func(h *netlink.Handle) error {
			links, linkErr := h.LinkList()
			addrs, addrErr := h.AddrList(nil, netlink.FAMILY_ALL)
			routes, routeErr := h.RouteList(nil, netlink.FAMILY_ALL)

			lines = nil
			for _, l := range links {
				lines = append(lines, "link "+l.Attrs().Name)
			}

			for _, a := range addrs {
				if !a.IP.IsLinkLocalUnicast() || a.IP.To4() != nil {
					// The uplink's comes when the kernel gets round to it.
					lines = append(lines, fmt.Sprint("address ", a.IPNet))
				}
			}

			for _, r := range routes {
				if r.Protocol != unix.RTPROT_KERNEL {
					lines = append(lines, fmt.Sprint("route ", r.Dst, " via ", r.Gw))
				}
			}

			return errors.Join(linkErr, addrErr, routeErr)
		})
	})

	for _, table := range []string{nft.ProxyTable, nft.PolicyTable, "clusterparts-pods"} {
		c, err := nft.Open(nft.Config{NetNS: host.Path(), Table: table})
		s.must(err)
		missing, err := c.TableMissing(s.ctx)
		s.must(errors.Join(err, c.Close()))
		if !missing {
			lines = append(lines, "table "+table)
		}
	}

	slices.Sort(lines)
	return lines
}

func (s *site) awaitKernel(name string, want []string) {
	s.Helper()
	s.eventually("the kernel of "+name, func() error {
		if got := s.describeKernel(name); !slices.Equal(got, want) {
			return fmt.Errorf("has\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		return nil
	})
}

// What another program removes is put back, and its own routes are left alone.
func TestRepair(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	host := s.host("n2")
	const foreign = "10.244.254.0/23" // among the pods, and too wide to be the prefix that a node draws
	host.Route(foreign, s.machineAddrs(worldHost)[0].String())
	host.SetSysctl("net.ipv6.conf."+uplink+".keep_addr_on_down", "1")
	s.startNodes("n1", "n2")
	web, client := s.startPod("web", "n1", "web"), s.startPod("client", "n2", "client")

	vips, before := s.putService("web").VIPs, s.describeKernel("n2")
	podLink := strings.TrimPrefix(before[slices.IndexFunc(before, func(l string) bool {
		return strings.HasPrefix(l, "link cpod")
	})], "link ")

	for name, damage := range map[string]func() error{
		"routes flushed": func() error {
			return host.WithNetlink(func(h *netlink.Handle) error {
				routes, err := h.RouteList(nil, netlink.FAMILY_ALL)
				for _, r := range routes {
					if r.Protocol != unix.RTPROT_KERNEL && r.Protocol != unix.RTPROT_BOOT {
						err = errors.Join(err, h.RouteDel(&r))
					}
				}
				return err
			})
		},
		"uplink down and up": func() error {
			return errors.Join(host.Down(uplink), host.Up(uplink),
				host.AddRoute(netip.MustParsePrefix(foreign), s.machineAddrs(worldHost)[0]))
		},
		"pod's link down":     func() error { return host.Down(podLink) },
		"pod's link deleted":  func() error { return host.RemoveLink(podLink) },
		"node's link deleted": func() error { return host.RemoveLink("cpnode") },
	} {
		t.Log(name)
		s.must(damage())
		s.awaitKernel("n2", before)
		for i, vip := range vips {
			s.awaitAnswer(client.sockets, web.echoAddr(i))
			s.awaitAnswer(host, netip.AddrPortFrom(vip, 8000))
			s.checkClusterNames(client, i, vips)
		}
	}
}

// A node that leaves leaves nothing on its machine, and no route on the others: not even on one whose program was down
// meanwhile.
func TestLeave(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.configure = func(c *cluster.Config) { c.PodNetwork.Masquerade = true }
	untouched := s.describeKernel("n3")
	s.startNodes("n1", "n2")
	s.putService("web")
	without := map[string][]string{"n1": s.describeKernel("n1"), "n2": s.describeKernel("n2")}
	s.startNodes("n3")
	s.openInbox(s.startPod("web", "n3", "web").sockets) // a socket that is left keeps the pod's namespace
	if slices.Equal(s.describeKernel("n2"), without["n2"]) {
		t.Error("n2 has no route to n3")
	}

	s.must(s.nodes["n2"].Shutdown(s.ctx))
	s.must(s.nodes["n3"].Leave(s.ctx))
	if got := s.describeKernel("n3"); !slices.Equal(got, untouched) {
		t.Errorf("left on the machine: %q; before it had %q", got, untouched)
	}
	if _, err := os.Stat(filepath.Join(s.dir, "n3", "resolv.conf")); err == nil {
		t.Error("resolv.conf is left")
	}

	s.startNodes("n2")
	for name, want := range without {
		s.awaitKernel(name, want)
	}
}

// A node to whose pods there is no route is named once, however often the routes are checked.
func TestUnroutableNodes(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	n1, n2, n3, router := s.host("n1"), s.host("n2"), s.host("n3"), s.host("world")
	router.SetSysctl("net.ipv4.ip_forward", "1")
	s.must(errors.Join(n2.RemoveAddr(uplink, netip.PrefixFrom(s.machineAddrs(2)[1], 120)), n3.RemoveLink(uplink)))
	s.net.Link(router, n3, "192.168.1.100/24", "192.168.1.3/24")
	n3.Route("default", "192.168.1.100")
	n1.Route("default", s.machineAddrs(worldHost)[0].String())
	n2.Route("default", s.machineAddrs(worldHost)[0].String())

	s.configure = func(c *cluster.Config) {
		if c.Name == "n3" {
			c.Listen = "192.168.1.3:7000"
		}
	}

	s.startNodes("n1", "n2", "n3")
	near, far := s.startPod("near", "n1", "a"), s.startPod("far", "n3", "a")
	router.Route(s.prefixesOf("n1")[0].String(), s.machineAddrs(1)[0].String())
	router.Route(s.prefixesOf("n3")[0].String(), "192.168.1.3")
	s.expectAnswer(near.sockets, far.echoAddr(0), "far", near.Status.Addrs[0])
	before := s.describeKernel("n1")
	s.must(n1.RemoveLink("cpnode"))
	s.awaitKernel("n1", before)

	for node, reason := range map[string]string{
		"node=n2": "no address of that family",
		"node=n3": "192.168.1.3 is not on a link",
	} {
		if got := s.log.countLines("on=n1", node, reason); got != 1 {
			t.Errorf("%d lines say of %s: %s", got, node, reason)
		}
	}
}

// A node that only watches reaches services too.
func TestWatchOnly(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.configure = func(c *cluster.Config) {
		if c.Name == "n2" {
			c.Run, c.Tune = nil, func(p *cluster.Parts) { p.WatchOnly = true }
		}
	}

	s.startNodes("n1")
	s.startPod("web", "n1", "web")
	vip := s.putService("web").VIPs[0]
	s.startNodes("n2")
	s.awaitAnswer(s.host("n2"), netip.AddrPortFrom(vip, 8000))
}

func TestOpenFails(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	before := s.describeKernel("n1")
	for _, path := range []string{filepath.Join(s.dir, "missing"), s.dir} {
		cfg := s.nodeConfig("n1")
		cfg.PodNetwork.NetNS = path
		_, err := cluster.Open(cfg)
		if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "PodNetwork.NetNS" {
			t.Errorf("NetNS %s: %v", path, err)
		}
	}

	taken, err := s.host("n1").ListenPacket(s.ctx, "udp", ":53")
	s.must(err)
	if _, err := cluster.Open(s.nodeConfig("n1")); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("with port 53 taken: %v", err)
	}

	taken.Close()
	if !slices.Equal(s.describeKernel("n1"), before) {
		t.Errorf("an Open that failed has left %q", s.describeKernel("n1"))
	}

	s.startNodes("n1")
	second := s.nodeConfig("n1")
	second.Dir, second.Listen = filepath.Join(s.dir, "second"), "127.0.0.1:0"
	if _, err := cluster.Open(second); !errors.Is(err, nft.ErrInUse) {
		t.Errorf("a second node on the machine: %v", err)
	}
	s.startPod("web", "n1", "web")

	// In a user namespace that maps nobody, a program has no privileges.
	child := exec.CommandContext(s.ctx, "/proc/self/exe", unprivilegedArg, t.TempDir())
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER}
	var out []byte
	if err := s.host("n2").Do(func() (err error) { out, err = child.CombinedOutput(); return err }); err != nil {
		t.Errorf("without privileges: %v: %s", err, out)
	}
}

const unprivilegedArg = "open-unprivileged"

func openUnprivileged(dir string) (status int) {
	_, err := cluster.Open(cluster.Config{
		Name:       "n1",
		Dir:        dir,
		PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces},
		Tune:       func(p *cluster.Parts) { p.Forward = nil },
	})

	fmt.Println(err)
	if !errors.Is(err, os.ErrPermission) || !strings.Contains(err.Error(), "Namespaces") {
		return 1
	}

	return 0
}
