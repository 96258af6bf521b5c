package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

var (
	kernelPorts = []uint16{53, 80, 81}
	gateway4    = netip.MustParsePrefix("169.254.1.1/32")
	gateway6    = netip.MustParsePrefix("fd00:ffff::1/128")
)

// patience bounds every wait for something that must happen. It is generous, for busy machines.
const patience = 30 * time.Second

// timeoutFor returns how long to wait for a packet: briefly only if it is not expected.
func timeoutFor(expected bool) time.Duration {
	if expected {
		return patience
	}
	return 500 * time.Millisecond
}

// site is a node, node1, that forwards for three pods and any hosts that a test adds.
//
// Each test has its own site, so tests run in parallel, and TestMain checks for leaks at the end. Tests that start a
// process stay serial: until its exec, a child shares the sockets by which other tests own their tables.
type site struct {
	t      testing.TB
	net    *nstest.Net
	router *nstest.Host
	hosts  map[netip.Addr]*nstest.Host // by address, pods' and others'

	floodPorts uint16 // source ports used by flood
}

// sitePods is the number of pods in a random world.
const sitePods = 5

func newSite(t testing.TB) *site {
	n := nstest.NewWithNetfilter(t)
	s := &site{t: t, net: n, router: n.Router("node1"), hosts: map[netip.Addr]*nstest.Host{}}
	s.router.Addr("lo", "10.0.0.1/32")
	s.router.Addr("lo", "fd00::1/128")
	s.hosts[addrs4[1]], s.hosts[addrs6[1]] = s.router, s.router
	s.startServers(s.router, addrs4[1])
	s.startServers(s.router, addrs6[1])

	for i := range 3 {
		s.addPod(i)
	}

	return s
}

func (s *site) addPod(i int) { s.addHost(fmt.Sprint("pod", i), addrs4[16+i], addrs6[16+i]) }

// addOutside adds a host that is neither a pod nor a node.
func (s *site) addOutside() *nstest.Host {
	return s.addHost("outside", netip.MustParseAddr("11.0.0.0"), netip.MustParseAddr("fe00::"))
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// addHost connects a host to the router by its own link, and starts its servers.
func (s *site) addHost(name string, addrs ...netip.Addr) *nstest.Host {
	h := s.net.Host(name)
	s.net.Link(s.router, h, gateway4.String(), "", gateway6.String(), "")
	for _, a := range addrs {
		p := netip.PrefixFrom(a, a.BitLen())
		gw, all := gateway4, netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if a.Is6() {
			gw, all = gateway6, netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}

		h.Addr(s.router.Name, p.String())
		s.must(h.AddRouteDev(gw, s.router.Name))
		s.must(h.AddRoute(all, gw.Addr()))
		s.must(s.router.AddRouteDev(p, name))
		s.hosts[a] = h
		s.startServers(h, a)
	}

	return h
}

// startServers answers on an address: TCP by a byte, UDP by an echo.
func (s *site) startServers(h *nstest.Host, a netip.Addr) {
	s.t.Helper()
	var wg sync.WaitGroup
	s.t.Cleanup(wg.Wait)

	ctx := context.Background()
	for _, port := range kernelPorts {
		at := netip.AddrPortFrom(a, port).String()
		l, err := h.Listen(ctx, "tcp", at)
		s.must(err)

		wg.Go(func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				_, _ = c.Write([]byte("x"))
				c.Close()
			}
		})

		u, err := h.ListenPacket(ctx, "udp", at)
		s.must(err)
		wg.Go(func() {
			var buf [64]byte
			for {
				n, from, err := u.ReadFrom(buf[:])
				if err != nil {
					return
				}
				_, _ = u.WriteTo(buf[:n], from)
			}
		})
		s.t.Cleanup(func() { l.Close(); u.Close() })
	}
}

// canConnect tries a real connection. It waits longer if success is expected.
func (s *site) canConnect(f Flow, should bool) bool {
	timeout := 120 * time.Millisecond
	if should {
		timeout = patience
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	network := "tcp"
	if f.Proto == clusterparts.UDP {
		network = "udp"
	}

	c, err := s.hosts[f.Src.Addr()].DialContext(ctx, network, f.Dst.String())
	if err != nil {
		return false
	}
	defer c.Close()

	end, _ := ctx.Deadline()
	var buf [8]byte
	if network == "tcp" {
		_ = c.SetDeadline(end)
		_, err = c.Read(buf[:])
		return err == nil
	}

	for time.Now().Before(end) {
		if _, err = c.Write([]byte("x")); err != nil {
			return false
		}
		_ = c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		if _, err := c.Read(buf[:]); err == nil {
			return true
		} else if !errors.Is(err, os.ErrDeadlineExceeded) {
			return false
		}
	}

	return false
}

// allFlows are all flows between the hosts of a site, in one family.
func (s *site) allFlows() []Flow {
	var list []Flow
	for src, h := range s.hosts {
		for dst, to := range s.hosts {
			if h == to || src.Is4() != dst.Is4() {
				continue
			}

			for _, port := range kernelPorts {
				for _, proto := range []clusterparts.Protocol{clusterparts.TCP, clusterparts.UDP} {
					list = append(list, Flow{
						Src:     netip.AddrPortFrom(src, 0),
						Dst:     netip.AddrPortFrom(dst, port),
						Proto:   proto,
						Service: true,
					})
				}
			}
		}
	}

	return list
}

// enforcerGroup is the Enforcers that together guard a site's pods.
type enforcerGroup []*Enforcer

// openEnforcers opens one Enforcer on the node, which forwards for the pods, or inside: one in each pod's own network
// namespace. A pod's key depends on the policies' world, so it is given.
func (s *site) openEnforcers(inside bool, cfg Config, pods ...clusterparts.Pod) (all enforcerGroup) {
	s.t.Helper()
	cfg.Node = "node1"
	if !inside {
		cfg.NetNS = s.router.Path()
		return enforcerGroup{openEnforcer(s.t, cfg)}
	}

	for _, p := range pods {
		cfg.NetNS, cfg.Pods = s.hosts[p.Addrs[0]].Path(), []string{p.Key()}
		all = append(all, openEnforcer(s.t, cfg))
	}

	return all
}

func (g enforcerGroup) apply(ctx context.Context, p *Policies) error {
	for _, e := range g {
		if err := e.Apply(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

// flushConntrack empties a host's connection table: a flow from the same port as one that was allowed before would be
// let through as established.
func (s *site) flushConntrack(h *nstest.Host) {
	s.t.Helper()
	c, err := conntrack.Open(conntrack.Config{NetNS: h.Path()})
	s.must(err)
	defer c.Close()

	flows, err := c.AllFlows(s.t.Context())
	s.must(err)
	for _, f := range flows {
		s.must(c.Delete(s.t.Context(), f))
	}
}

// compareWithEvaluator sends real flows and compares the results with p.Allowed.
func (s *site) compareWithEvaluator(p *Policies, flows []Flow, hint string) (denied int) {
	s.t.Helper()
	var wg sync.WaitGroup

	var mu sync.Mutex
	slots := make(chan struct{}, 200)
	for _, f := range flows {
		d := p.Allowed(f)
		want := d.Allow
		if s.hosts[f.Src.Addr()] == s.router {
			want = true // it has other addresses, and all of them are the node's own
		}
		if !want {
			denied++
		}

		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			if got := s.canConnect(f, want); got != want {
				mu.Lock()
				defer mu.Unlock()
				s.t.Errorf("%s: the kernel says %v of\n%s", hint, got, p.Explain(f))
			}
		})
	}

	wg.Wait()
	return denied
}

// kernelWorld is a random world whose pods 0 to 4 are the site's. The node has more addresses: those that its pods see.
func (g *generator) kernelWorld() World {
	w := g.world()
	w.Pods = nil
	for i := range sitePods {
		p := g.pod(i)
		p.Addrs = []netip.Addr{addrs4[16+i], addrs6[16+i]}
		p.Node, p.HostNetwork, p.Finished, p.Terminating = "node1", false, false, false
		w.Pods = append(w.Pods, p)
	}

	w.Nodes[0].Addrs = append(w.Nodes[0].Addrs, gateway4.Addr(), gateway6.Addr())
	return w
}

// openEnforcer names the links of a site's pods, unless cfg states another topology.
func openEnforcer(t testing.TB, cfg Config) *Enforcer {
	t.Helper()
	if len(cfg.Pods)+len(cfg.PodLinks) == 0 && !cfg.AllowUnlistedAddrs {
		cfg.PodLinks = []string{"pod*"}
	}

	e, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})

	return e
}

// sitePod is pod i of a site, in namespace n1, with label app.
func sitePod(i int, app string) clusterparts.Pod {
	return clusterparts.Pod{
		Namespace: "n1",
		Name:      fmt.Sprintf("p%d", i),
		Labels:    clusterparts.Labels{"app": app},
		Node:      "node1",
		Addrs:     []netip.Addr{addrs4[16+i], addrs6[16+i]},
	}
}

func siteWorld(pods ...clusterparts.Pod) World {
	return World{Namespaces: []clusterparts.Namespace{{Name: "n1"}}, Pods: pods,
		Nodes: []clusterparts.Node{
			{Name: "node1", Addrs: []netip.Addr{addrs4[1], addrs6[1], gateway4.Addr(), gateway6.Addr()}},
		}}
}

// onlyFrom isolates pods of app for ingress, except on port 80 from pods of from.
func onlyFrom(t testing.TB, app, from string) NetworkPolicy {
	return NetworkPolicy{
		Namespace:   "n1",
		Name:        app + "-from-" + from,
		PodSelector: mustSelector(t, "app="+app),
		Types:       []Direction{Ingress},
		Ingress:     []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app="+from)}}, Ports: []Port{{Port: 80}}}},
	}
}

func tcpFlow(src, dst netip.Addr, port uint16) Flow {
	return Flow{Src: netip.AddrPortFrom(src, 0), Dst: netip.AddrPortFrom(dst, port), Proto: clusterparts.TCP}
}

func (s *site) expectConnect(want bool, src, dst int, port uint16) {
	s.t.Helper()
	for _, f := range []Flow{
		tcpFlow(addrs4[16+src], addrs4[16+dst], port),
		tcpFlow(addrs6[16+src], addrs6[16+dst], port),
	} {
		if got := s.canConnect(f, want); got != want {
			s.t.Errorf("%v: %v, want %v", f, got, want)
		}
	}
}

// readTable reads a table from the node's kernel; nil if it does not exist.
func (s *site) readTable(name string) *nft.Plan {
	s.t.Helper()
	c, err := nft.Open(nft.Config{NetNS: s.router.Path(), Table: name})
	s.must(err)
	defer c.Close()
	p, err := c.Read(s.t.Context())
	s.must(err)
	return p
}

// udpEchoes reports whether a datagram is echoed. It ignores late echoes from earlier calls.
func udpEchoes(c net.Conn, expected bool) bool {
	nonce, buf := fmt.Sprint(rand.Uint64()), make([]byte, 64)
	for end := time.Now().Add(timeoutFor(expected)); time.Now().Before(end); {
		if _, err := c.Write([]byte(nonce)); err != nil {
			return false
		}
		_ = c.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
		if n, err := c.Read(buf); err == nil && string(buf[:n]) == nonce {
			return true
		}
	}

	return false
}

// deliversByte says whether a byte gets from one end to the other.
func deliversByte(from, to net.Conn, expected bool) bool {
	b := []byte{byte(rand.IntN(256))}
	if _, err := from.Write(b); err != nil {
		return false
	}
	_ = to.SetReadDeadline(time.Now().Add(timeoutFor(expected)))
	_, err := io.ReadFull(to, b)
	return err == nil
}
