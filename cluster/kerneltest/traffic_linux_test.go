package kerneltest

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/vishvananda/netlink"
)

// Pods reach each other, services and names across machines, and are seen with their own addresses.
func TestTraffic(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for name, families := range map[string][]netip.Prefix{
		"IPv4":       ipv4,
		"IPv6":       ipv6,
		"both":       dualStack,
		"IPv6 first": {pods6, pods4},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "IPv6 first" && scale.Factor() < 1 {
				t.Skip("it runs at scale 1")
			}

			s := newSite(t, families)
			switch name {
			case "both":
				s.configure = s.useTLS()
			case "IPv6":
				s.configure = func(c *cluster.Config) { // a seed tells the first node which address to advertise
					c.Listen = "[::]:7000"
					if c.Name == "n1" {
						c.Join, c.BootstrapExpect = []string{netip.AddrPortFrom(s.machineAddrs(1)[0], 7000).String()}, 1
					}
				}
			}

			s.startNodes("n1", "n2")
			web := s.startPod("web", "n1", "web")
			near := s.startPod("near", "n1", "client")
			far := s.startPod("far", "n2", "client")

			service := s.putService("web")
			if len(service.VIPs) != len(families) {
				t.Fatalf("virtual IPs %v", service.VIPs)
			}

			n1, n2, world := s.host("n1"), s.host("n2"), s.host("world")
			for i := range families {
				vip := netip.AddrPortFrom(service.VIPs[i], 8000)
				nodePort := func(node int) netip.AddrPort {
					return netip.AddrPortFrom(s.machineAddrs(node)[i], service.Ports[0].NodePort)
				}

				for _, client := range []*pod{near, far} {
					for _, to := range []netip.AddrPort{web.echoAddr(i), vip, nodePort(1)} {
						s.expectAnswer(client.sockets, to, "web", client.Status.Addrs[i])
					}
					s.checkClusterNames(client, i, service.VIPs)
				}

				s.expectAnswer(web.sockets, far.echoAddr(i), "far", web.Status.Addrs[i])
				s.expectAnswer(web.sockets, vip, "web", netip.Addr{})
				s.expectAnswer(n1, vip, "web", netip.Addr{})
				s.expectAnswer(n2, vip, "web", s.machineAddrs(2)[i])
				s.expectAnswer(world, nodePort(1), "web", s.machineAddrs(worldHost)[i])
				s.expectAnswer(world, nodePort(2), "web", s.machineAddrs(2)[i])

				unused := netip.AddrPortFrom(s.prefixesOf("n1")[i].Addr(), 8080)
				if _, err := fetchAnswer(s.ctx, n1, unused); !errors.Is(err, syscall.EHOSTUNREACH) {
					t.Errorf("an unused address of the node's own prefix: %v", err)
				}
			}

			if len(families) == 1 { // the Dialer takes either
				s.expectAnswer(far.Network, "web.default:echo", "web", far.Status.Addrs[0])
			}

			s.expectAnswer(s.nodes["n2"].Dialer, "web.default:echo", "web", netip.Addr{})
			warned := s.log.countLines("level=WARN", "no resolver")
			if warned != 2 || s.log.countLines("no route to the pods") > 0 {
				t.Errorf("%d nodes have named the missing resolv.conf, or one misses a route", warned)
			}
		})
	}
}

func (s *site) prefixesOf(node string) []netip.Prefix {
	s.Helper()
	row, err := s.nodes["n1"].Nodes.Get(s.ctx, node)
	s.must(err)
	return row.Value.Status.Prefixes
}

func (s *site) useTLS() func(*cluster.Config) {
	authority, err := certs.NewAuthority("test", time.Hour)
	s.must(err)
	return func(c *cluster.Config) {
		cert, key, err := authority.Issue(c.Name, time.Hour)
		s.must(err)
		pair, err := tls.X509KeyPair(cert, key)
		s.must(err)
		c.TLS = &tls.Config{
			Certificates: []tls.Certificate{pair},
			RootCAs:      authority.Pool(),
			ClientCAs:    authority.Pool(),
		}
	}
}

// resolverFor asks one of the servers in a node's resolv.conf.
func (s *site) resolverFor(node string, from dialer, family int) *net.Resolver {
	s.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, node, "resolv.conf"))
	s.must(err)

	lines := strings.Split(string(text), "\n")
	if !slices.Equal(lines[len(s.families):], []string{
		"search svc.cluster.local cluster.local", "options ndots:5", "",
	}) {
		s.Fatalf("resolv.conf:\n%s", text)
	}

	server := net.JoinHostPort(strings.TrimPrefix(lines[family], "nameserver "), "53")
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return from.DialContext(ctx, network, server)
	}}
}

// lookUp returns the addresses of a name in one family.
func (s *site) lookUp(r *net.Resolver, name string, family netip.Addr) ([]netip.Addr, error) {
	if family.Is4() {
		return r.LookupNetIP(s.ctx, "ip4", name)
	}
	return r.LookupNetIP(s.ctx, "ip6", name)
}

func (s *site) checkClusterNames(from *pod, family int, vips []netip.Addr) {
	s.Helper()
	for _, vip := range vips {
		got, err := s.lookUp(s.resolverFor(from.Status.Node, from.sockets, family),
			"web.default.svc.cluster.local.", vip)
		if err != nil || !slices.Equal(got, []netip.Addr{vip}) {
			s.Errorf("%s resolves the service to %v, %v; want %v", from.Name, got, err, vip)
		}
	}
}

// With Masquerade, a pod is an outside client at another node's node port, also if that node is a server.
func TestPodAtAServersNodePort(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.configure = func(c *cluster.Config) { c.PodNetwork.Masquerade = true }
	s.startNodes("n1", "n2")
	s.startPod("web", "n1", "web")
	far := s.startPod("far", "n2", "client")
	service := s.putService("web")

	for i := range dualStack {
		nodePort := netip.AddrPortFrom(s.machineAddrs(1)[i], service.Ports[0].NodePort)
		s.expectAnswer(far.sockets, nodePort, "web", s.machineAddrs(2)[i])
		s.expectAnswer(far.sockets, netip.AddrPortFrom(service.VIPs[i], 8000), "web", far.Status.Addrs[i])
	}

	if rules := s.host("n2").Ruleset(); !strings.Contains(rules, "30000") {
		t.Errorf("nft lists:\n%s", rules)
	}
}

// With Masquerade, pods reach a host that has no route to them. They resolve its name through the machine's resolver,
// which nobody else may use.
func TestLeavingTheCluster(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	world, outside := s.host("world"), s.machineAddrs(worldHost)
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "example.test."})
	s.must(err)
	s.must(errors.Join(zone.Set("www", dns.Record{Type: "A", Data: outside[0].String()}), zone.Sync(0)))
	upstream, err := dns.Open(dns.Config{
		Listen:  []string{":53"},
		Network: world,
		Routes:  map[string]dns.Source{"example.test.": zone},
	})

	s.must(err)
	defer upstream.Close()

	s.must(os.WriteFile(filepath.Join(s.dir, "resolv.conf"), fmt.Appendln(nil, "nameserver", outside[0]), 0o644))
	for _, name := range []string{"world", "n2"} {
		l, err := s.host(name).Listen(s.ctx, "tcp", ":80")
		s.must(err)
		defer l.Close()
		go serveNameAndClient(l, name)
	}

	s.configure = func(c *cluster.Config) { c.PodNetwork.Masquerade = c.Name == "n1" }
	s.startNodes("n1", "n2")

	masked, plain := s.startPod("masked", "n1", "a"), s.startPod("plain", "n2", "a")
	for i := range dualStack {
		s.expectAnswer(masked.sockets, netip.AddrPortFrom(outside[i], 80), "world", s.machineAddrs(1)[i])
		s.expectAnswer(masked.sockets, plain.echoAddr(i), "plain", masked.Status.Addrs[i])
		s.expectAnswer(masked.sockets, netip.AddrPortFrom(s.machineAddrs(2)[i], 80), "n2", masked.Status.Addrs[i])
		world.Route(s.prefixesOf("n2")[i].String(), s.machineAddrs(2)[i].String())
		s.expectAnswer(plain.sockets, netip.AddrPortFrom(outside[i], 80), "world", plain.Status.Addrs[i])
		got, err := s.lookUp(s.resolverFor("n1", masked.sockets, i), "www.example.test.", outside[0])
		if !slices.Equal(got, outside[:1]) {
			t.Errorf("a pod resolves an outside name to %v, %v", got, err)
		}
	}

	world.Route("169.254.0.0/16", s.machineAddrs(1)[0].String())
	if got, err := s.lookUp(s.resolverFor("n1", world, 0), "www.example.test.", outside[0]); err == nil {
		t.Errorf("a host outside the cluster has used the node's resolver: %v", got)
	}
	if rules := s.host("n1").Ruleset(); !strings.Contains(rules, `iifname "cpod*"`) {
		t.Errorf("nft lists:\n%s", rules)
	}
}

// A machine with nothing but lo runs pods of both families.
func TestMachineWithoutUplink(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.must(s.host("n1").RemoveLink(uplink))
	s.configure = func(c *cluster.Config) { c.Listen = "" }
	s.startNodes("n1")
	s.startPod("web", "n1", "web")
	for _, vip := range s.putService("web").VIPs {
		s.expectAnswer(s.host("n1"), netip.AddrPortFrom(vip, 8000), "web", netip.Addr{})
	}
}

// Pods have the MTU of the uplink, and the machine still hears router advertisements once it forwards.
func TestSettingsOfTheUplink(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	host := s.host("n1")
	s.must(host.WithNetlink(func(h *netlink.Handle) error {
		return h.LinkSetMTU(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: uplink}}, 1400)
	}))

	s.startNodes("n1")
	s.must(s.startPod("web", "n1", "web").ns.Do(func() error {
		eth0, err := net.InterfaceByName("eth0")
		if err == nil && eth0.MTU != 1400 {
			t.Errorf("the pod's MTU is %d", eth0.MTU)
		}
		return err
	}))

	s.must(host.Do(func() error {
		accept, err := os.ReadFile("/proc/sys/net/ipv6/conf/" + uplink + "/accept_ra")
		if string(accept) != "2\n" {
			t.Errorf("accept_ra is %q", accept)
		}
		return err
	}))
}

// Pods that share their machine's address are reached from another machine by name, virtual IP and node port.
func TestSharedAddress(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.configure = func(c *cluster.Config) { c.PodNetwork = cluster.PodNetwork{} }
	s.startNodes("n1", "n2")
	web := s.startPod("web", "n1", "web")
	other := s.startPod("other", "n1", "other")
	client := s.startPod("client", "n2", "client")
	if web.Addr("").Addr() != s.machineAddrs(1)[0] || web.Addr("") == other.Addr("") {
		t.Errorf("two pods of n1 are at %v and %v", web.Addr(""), other.Addr(""))
	}

	service, n2 := s.putService("web"), s.machineAddrs(2)[0]
	s.expectAnswer(client.Network, "web.default:echo", "web", n2)
	s.expectAnswer(s.host("n2"), netip.AddrPortFrom(service.VIPs[0], 8000), "web", n2)
	s.expectAnswer(s.host("world"), netip.AddrPortFrom(n2, service.Ports[0].NodePort), "web", n2)
}
