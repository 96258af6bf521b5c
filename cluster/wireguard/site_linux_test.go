package wireguard

import (
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sitetest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var wantKernel = flag.Bool("kernel", false, "fail if the kernel has no WireGuard")

func TestMain(m *testing.M) {
	sitetest.Main(m, func(cfg *cluster.Config, option string) {
		kind, value, _ := strings.Cut(option, "=")
		addon := Addon(map[string]Config{"site": {Site: value}, "userspace": {Userspace: true, Port: 4500}}[kind])
		if open := addon.Open; kind == "announce" {
			addon.Open = func(n *cluster.Node) (cluster.Attachment, error) {
				a, err := open(n)
				if err == nil {
					a.Tunnel.Announcement = value
				}
				return a, err
			}
		}

		if kind != "plain" {
			cfg.Addons = []cluster.Addon{addon}
		}
	})
}

func requireTUN(t testing.TB) {
	f, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		t.Skip("wireguard-go cannot run here:", err)
	}
	f.Close()
}

func newSite(t *testing.T, machines []netip.Prefix, network cluster.PodNetwork) *sitetest.Site {
	requireTUN(t)
	t.Parallel()
	s := sitetest.New(t, machines, network, "")
	if *wantKernel && statsOf(s).Userspace {
		t.Fatal("the kernel's WireGuard is not used")
	}
	return s
}

func statsOf(s *sitetest.Site) Stats { return s.Server.Stats().Addons["wireguard"].(Stats) }

func expectNothingPlain(s *sitetest.Site) {
	s.Helper()
	if s.RouterSawPods() {
		s.Error("a packet for a pod has left a machine unencrypted")
	}
}

// Both workers have the same private address, and the path to one is narrower than its own link.
func TestWorkersBehindTwoNATs(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for name, c := range map[string]struct {
		machines []netip.Prefix
		network  cluster.PodNetwork
		mtu      int
	}{
		"IPv4": {sitetest.IPv4, cluster.PodNetwork{Pods: sitetest.Both}, 1420},
		"IPv6": {sitetest.IPv6, cluster.PodNetwork{Pods: sitetest.IPv6, MTU: 1400}, 1320},
		"both": {sitetest.Both, cluster.PodNetwork{Pods: sitetest.Both, MTU: 1400, Masquerade: true}, 1320},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, c.machines, c.network)
			narrow := s.NAT("home")
			s.Narrow(narrow, 1400)
			w1 := s.Machine("w1", narrow, "")
			w2 := s.Machine("w2", s.NAT("shop"), "userspace")
			world := s.Machine("world", s.Router, "")
			s.Join(w1, w2)
			web := w1.StartPod("default/web")
			client := w2.StartPod("default/client")
			other := w2.StartPod("default/other")

			service := web.Expose()
			for i, to := range web.Targets() {
				s.First.Expect(to, "web")
				w2.Expect(netip.AddrPortFrom(service.VIPs[i], sitetest.Port).String(), "web")
			}

			for _, addr := range s.First.Addrs {
				world.Expect(netip.AddrPortFrom(addr, service.Ports[0].NodePort).String(), "web")
			}

			web.Reaches(client, other)
			web.AdmitOnly("client")
			client.Reaches(web)
			client.Expect("web:8080", "web")
			other.Misses(web)
			web.ExpectLogsAndExec()
			if mtu, stats := web.MTU(), statsOf(s); mtu != c.mtu || stats.Peers != 2 || stats.Refused > 0 {
				t.Errorf("a pod has the MTU %d, and the server %+v", mtu, stats)
			}

			expectNothingPlain(s)
		})
	}
}

func TestWorkersOutliveTheirRelays(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, sitetest.IPv4, cluster.PodNetwork{})
	shop := s.NAT("shop")
	w1 := s.Machine("w1", shop, "site=shop")
	w2 := s.Machine("w2", shop, "site=shop")
	w3 := s.Machine("w3", s.NAT("home"), "")
	s2 := s.Machine("s2", s.Router, "userspace")
	s.Join(s2, w1, w2, w3)
	till, db, far := w1.StartPod("default/till"), w2.StartPod("default/db"), w3.StartPod("default/far")
	db.Expose()
	far.Reaches(till, db)
	if received(s, s2) < 30_000 {
		t.Fatal("s2 relays neither pair")
	}

	s2.Call(sitetest.Shutdown)
	far.Reaches(till, db)

	s.Must(s.Server.Close())
	s.Router.Nft(`table inet cut { chain c { type filter hook forward priority 0; drop; }; }`)
	w1.Reboot()
	till.Await("db:8080", "db")
	till.Misses(far)
	s.Router.Nft("delete table inet cut")
	s.OpenServer()
	far.Reaches(till, db)
	expectNothingPlain(s)
}

// received returns the bytes that have come out of a machine's tunnel.
func received(s *sitetest.Site, m *sitetest.Machine) (bytes int) {
	s.Must(m.Do(func() error {
		text, err := os.ReadFile("/proc/thread-self/net/dev")
		_, counters, _ := strings.Cut(string(text), cluster.TunnelLink+":")
		_, scanErr := fmt.Sscan(counters, &bytes)
		return errors.Join(err, scanErr)
	}))
	return bytes
}

func TestACopiedKeyCutsOnlyTheCopier(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, sitetest.IPv4, cluster.PodNetwork{})
	w1, w2 := s.Machine("w1", s.NAT("shop"), ""), s.Machine("w2", s.Router, "")
	s.Join(w1, w2)
	web, client := w1.StartPod("default/web"), w2.StartPod("default/client")
	row, err := s.Server.Nodes.Get(s.Ctx, "w1")
	s.Must(err)
	copier := s.Machine("w0", s.NAT("home"), "announce="+row.Value.Status.Tunnel)
	s.Join(copier)
	copier.StartPod("default/other").Misses(web)
	client.Reaches(web)
	if statsOf(s).Refused != 1 {
		t.Errorf("the server has %+v", statsOf(s))
	}

	s.Eventually(func() error {
		row, err := s.Server.Nodes.Get(s.Ctx, "w2")
		if reason := row.Value.Status.Warnings[state.PodsUnreachable]; !strings.HasSuffix(reason, " of w0") {
			return errors.Join(err, fmt.Errorf("w2 warns %q", reason))
		}
		return nil
	})
}

// The router knows the way to all pods, so only the nodes' rules stop plain packets.
func TestNothingPassesInPlain(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, sitetest.Both, cluster.PodNetwork{Pods: sitetest.Both})
	s2, s3, plain := s.Machine("s2", s.Router, ""), s.Machine("s3", s.Router, ""), s.Machine("s4", s.Router, "plain")
	s.Join(s2, s3, plain)

	for _, m := range []*sitetest.Machine{s2, s3, plain} {
		row, err := s.Server.Nodes.Get(s.Ctx, m.Node)
		s.Must(err)
		for i, prefix := range row.Value.Status.Prefixes {
			s.Router.Route(prefix.String(), m.Addrs[i].String())
		}
		m.SetSysctl("net.ipv4.conf.all.rp_filter", "0")
	}

	web := s2.StartPod("default/web")
	stranger := plain.StartPod("default/stranger", web)
	for _, to := range web.Targets() {
		c, err := s.Router.DialContext(s.Ctx, "udp", to)
		s.Must(err)
		_, err = c.Write([]byte("router"))
		s.Must(errors.Join(err, c.Close()))
	}

	client := s3.StartPod("default/client", stranger)
	client.Reaches(web)
	if len(web.Greetings())+len(stranger.Greetings()) > 0 || !s.RouterSawPods() {
		t.Errorf("plain packets have come in from %q, and gone out from %q", web.Greetings(), stranger.Greetings())
	}

	plain.Call(sitetest.Shutdown) // it probes in plain
	s.Router.Nft("reset counters")
	s3.Call(sitetest.Close)
	s.Must(s3.RemoveLink(cluster.TunnelLink))
	client.Misses(web)
	expectNothingPlain(s)

	s3.Option = "plain"
	s3.Call(sitetest.Open, sitetest.WaitReady)
	client.Reaches(stranger)
}

func linksOf(s *sitetest.Site, m *sitetest.Machine) (names []string) {
	s.Must(m.WithRouteSocket(func(c *rtnetlink.Conn) error {
		links, _, err := c.Links()
		for _, l := range links {
			names = append(names, l.Name)
		}
		return err
	}))
	return names
}

func TestRestartRepairAndLeave(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, sitetest.IPv4, cluster.PodNetwork{Pods: sitetest.Both})
	s2, w1 := s.Machine("s2", s.Router, ""), s.Machine("w1", s.NAT("home"), "")
	untouched := linksOf(s, w1)
	s.Join(s2, w1)
	web, client := s2.StartPod("default/web"), w1.StartPod("default/client")
	web.Expose()
	client.Reaches(web)
	s2.Ruleset() // nft can load what it lists
	w1.Call(sitetest.Close)
	if !statsOf(s).Userspace {
		client.Await("web:8080", "web") // a server answers for names
	}

	w1.Call(sitetest.Open, sitetest.WaitReady)
	web.Reaches(client)
	for _, s2.Option = range []string{"", "userspace", ""} {
		s2.Call(sitetest.Close, sitetest.Open, sitetest.WaitReady)
		web.Reaches(client)
	}

	s.Must(os.Remove(filepath.Join(w1.Dir(), "wireguard.key")))
	w1.Call(sitetest.Close, sitetest.Open, sitetest.WaitReady)
	client.Reaches(web)

	for _, damage := range []func(string) error{w1.Down, w1.RemoveLink} {
		s.Must(damage(cluster.TunnelLink))
		client.Reaches(web)
	}

	expectNothingPlain(s)

	s.Stored(s.Server.Pods.Delete(s.Ctx, client.Key))
	w1.Call(sitetest.Leave)
	if !slices.Equal(linksOf(s, w1), untouched) || w1.Ruleset() != "" {
		t.Errorf("left on the machine: %q\n%s", linksOf(s, w1), w1.Ruleset())
	}

	s.Stored(s.Server.Store.Revision(), nil)
	if statsOf(s).Peers != 1 {
		t.Errorf("after Leave the server has %+v", statsOf(s))
	}

	s2.Option = "plain"
	s2.Call(sitetest.Close, sitetest.Open, sitetest.WaitReady)
	if slices.Contains(linksOf(s, s2), cluster.TunnelLink) {
		t.Error("the link stays without the addon")
	}
}

// It runs alone: a child that another test forks holds all ports of this process for a moment.
func TestAFailedOpenLeavesNothing(t *testing.T) {
	requireTUN(t)
	s := sitetest.New(t, sitetest.IPv4, cluster.PodNetwork{}, "")
	m, cfg := s.Machine("s2", s.Router, ""), s.ServerConfig()
	cfg.Dir, cfg.Listen, cfg.Network, cfg.PodNetwork.NetNS = m.Dir(), m.Addrs[0].String()+":7000", m.Host, m.Path()
	untouched := linksOf(s, m)
	taken, err := m.ListenPacket(s.Ctx, "udp", ":51820")
	s.Must(err)
	if _, err := cluster.Open(cfg); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("with the port taken: %v", err)
	}

	taken.Close()
	cfg.Addons = append(cfg.Addons, cluster.Addon{
		Name: "second",
		Open: func(*cluster.Node) (cluster.Attachment, error) {
			return cluster.Attachment{Tunnel: &cluster.Tunnel{Overhead: -1}}, nil
		},
	})

	_, err = cluster.Open(cfg)
	for _, text := range []string{"Tunnel.Announcement", "Tunnel.Overhead", "Tunnel.Apply", "earlier addon"} {
		if !errors.As(err, new(*clusterparts.FieldError)) || !strings.Contains(err.Error(), text) {
			t.Errorf("nothing of %s in %v", text, err)
		}
	}

	if got := linksOf(s, m); !slices.Equal(got, untouched) {
		t.Errorf("left on the machine: %q", got)
	}
}

func openOnHost(t testing.TB, own int) *addon {
	m := testMesh(own, "")
	d, err := openDevice(deviceConfig{
		Config{Port: 51820},
		nstest.New(t).Host("n").Path(),
		newIdentity([]byte{0}, m.name).privateKey(),
		slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.close() })

	return &addon{device: d, mesh: m}
}

func mustApply(t testing.TB, a *addon, nodes []cluster.TunnelNode, all bool) {
	if err := a.apply(nodes, all); err != nil {
		t.Fatal(err)
	}
}

func testNodes(count int) (nodes []cluster.TunnelNode) {
	for i := range count {
		nodes = append(nodes, testNode(i, 0, announcement{}))
	}
	return nodes
}

// A relay has more prefixes than one message to the kernel holds.
func TestTheDeviceHasWhatWasPlanned(t *testing.T) {
	scale.Gate(t)

	requireTUN(t)
	a, nodes := openOnHost(t, 3), testNodes(1000)
	mustApply(t, a, nodes, true)
	mustApply(t, a, nodes[1:900], true)

	if u, ok := a.device.(*userspaceDevice); ok {
		text, err := u.engine.IpcGet()
		if strings.Count(text, "allowed_ip=") != 898 || strings.Count(text, "public_key=") != 2 {
			t.Errorf("the device has %s, %v", text, err)
		}
	} else if found, err := a.device.repair(true); err != nil || len(found.peers) != 2 ||
		!maps.Equal(found.routes, a.mesh.have.routes) {
		t.Errorf("the device has %v, %v", found, err)
	}
}

// BenchmarkTenThousandNodes has a worker that joins or goes. No packets flow.
func BenchmarkTenThousandNodes(b *testing.B) {
	requireTUN(b)
	nodes := testNodes(10_001)
	measure := func() (cpu time.Duration, memory float64) {
		var u syscall.Rusage
		var m runtime.MemStats
		syscall.Getrusage(syscall.RUSAGE_SELF, &u)
		runtime.ReadMemStats(&m)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano()), float64(m.HeapAlloc + m.StackInuse)
	}

	for _, own := range []int{3, 0} {
		b.Run(map[int]string{0: "server", 3: "worker"}[own], func(b *testing.B) {
			a := openOnHost(b, own)
			runtime.GC()
			opened, before := measure()
			mustApply(b, a, nodes[:10_000], true)
			runtime.GC()
			loaded, after := measure()

			for i := 0; b.Loop(); i++ {
				mustApply(b, a, [][]cluster.TunnelNode{nodes[10_000:], {{Name: "n10000"}}}[i%2], false)
			}

			ended, _ := measure()
			b.ReportMetric((loaded - opened).Seconds(), "cpu-s/start")
			b.ReportMetric((ended-loaded).Seconds()*1e3/float64(b.N), "cpu-ms/op")
			b.ReportMetric((after-before)/1e6, "MB")
		})
	}
}
