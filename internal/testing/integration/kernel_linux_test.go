package integration

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
	"github.com/clusterparts/clusterparts/service/proxy"
)

func TestMain(m *testing.M) { nstest.Main(m) }

// The node has pods web, client and cron, an office and the world, each behind an interface of its name. Zones let
// nobody in from the world but by the node port; policy lets only the client and the world reach web.
const (
	table = `
zone      trust  members
external  0      world
pods      50     web client cron
office    100    office

from      to        action  what
external  pods      accept  tcp/30080
pods      pods      accept  all
office    pods      accept  tcp/80
host      pods      accept  all
`
	nodePort = 30080
)

var (
	addrs = map[string][2]netip.Addr{}
	vips  = [2]netip.Addr{netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr("fd96::1")}

	podLinks = []string{"web", "client", "cron"}
)

func init() {
	for i, name := range []string{"world", "web", "client", "cron", "office"} {
		addrs[name] = [2]netip.Addr{
			netip.MustParseAddr(fmt.Sprintf("10.1.%d.2", i)),
			netip.MustParseAddr(fmt.Sprintf("fd00:1:%d::2", i)),
		}
	}
}

func gateway(a netip.Addr) netip.Addr { return a.Prev() }

func firewall() (*zones.Firewall, error) { return zones.Parse(table) }

func policies() (*netpolicy.Policies, error) {
	app := func(name string) *clusterparts.Selector {
		s, err := clusterparts.ParseSelector("app=" + name)
		if err != nil {
			panic(err)
		}
		return s
	}

	w := netpolicy.World{Namespaces: []clusterparts.Namespace{{Name: "n"}}}
	for _, name := range []string{"web", "client", "cron"} {
		a := addrs[name]
		w.Pods = append(w.Pods, clusterparts.Pod{
			Namespace: "n",
			Name:      name,
			Node:      "node",
			Labels:    clusterparts.Labels{"app": name},
			Addrs:     a[:],
		})
	}

	peers := []netpolicy.Peer{{Pods: app("client")}}
	for _, a := range addrs["world"] {
		peers = append(peers, netpolicy.Peer{Block: &netpolicy.Block{CIDR: netip.PrefixFrom(a, a.BitLen())}})
	}

	return netpolicy.New(w, netpolicy.Objects{
		Policies: []netpolicy.NetworkPolicy{{Namespace: "n", Name: "web", PodSelector: app("web"),
			Types: []netpolicy.Direction{netpolicy.Ingress}, Ingress: []netpolicy.Rule{{Peers: peers}}}},
	})
}

func service() clusterparts.Service {
	s := clusterparts.Service{
		Namespace: "n",
		Name:      "web",
		Type:      clusterparts.TypeNodePort,
		VIPs:      vips[:],
		Ports:     []clusterparts.ServicePort{{Port: 80, NodePort: nodePort}},
	}

	for v, a := range addrs["web"] {
		s.Slices = append(s.Slices, &clusterparts.EndpointSlice{
			Namespace: "n",
			Name:      fmt.Sprint("web", v),
			Service:   "web",
			IPv6:      v == 1,
			Ports:     []clusterparts.EndpointPort{{Port: 80}},
			Endpoints: []clusterparts.Endpoint{{Addr: a, Node: "node", Ready: true, Serving: true}},
		})
	}

	return s
}

// parts puts each part in force in a network namespace.
var parts = map[string]func(ctx context.Context, netns string) (io.Closer, error){
	nft.ProxyTable: func(ctx context.Context, netns string) (io.Closer, error) {
		var node []netip.Addr
		for _, a := range addrs["world"] {
			node = append(node, gateway(a))
		}
		p, err := proxy.Open(proxy.Config{NetNS: netns, Node: "node", NodeAddrs: node})
		if err == nil {
			err = p.Apply(ctx, []clusterparts.Service{service()})
		}
		return p, err
	},
	nft.PolicyTable: func(ctx context.Context, netns string) (io.Closer, error) {
		p, err := policies()
		if err != nil {
			return nil, err
		}
		e, err := netpolicy.Open(netpolicy.Config{
			NetNS: netns, Node: "node", PodLinks: podLinks, OnClose: netpolicy.Remove,
		})
		if err == nil {
			err = e.Apply(ctx, p)
		}
		return e, err
	},
	nft.ZonesTable: func(ctx context.Context, netns string) (io.Closer, error) {
		fw, err := firewall()
		if err != nil {
			return nil, err
		}
		e, err := zones.Open(zones.Config{NetNS: netns, OnClose: zones.Remove})
		if err == nil {
			err = e.Apply(ctx, fw)
		}
		return e, err
	},
}

// testNode is the node with its hosts, and which parts are in force there.
type testNode struct {
	*testing.T
	hosts   map[string]*nstest.Host
	inForce map[string]bool
}

func newTestNode(t *testing.T) *testNode {
	n := nstest.New(t)
	s := &testNode{T: t, hosts: map[string]*nstest.Host{"node": n.Router("node")}, inForce: map[string]bool{}}
	for name, a := range addrs {
		h := n.Host(name)
		for _, x := range []*nstest.Host{h, s.hosts["node"]} {
			x.SetSysctl("net.ipv6.conf.default.accept_dad", "0")
		}

		n.Link(s.hosts["node"], h, gateway(a[0]).String()+"/24", a[0].String()+"/24", gateway(a[1]).String()+"/64",
			a[1].String()+"/64")
		for _, via := range a {
			h.Route("default", gateway(via).String())
		}

		s.hosts[name] = h
	}

	for _, via := range addrs["world"] { // there the node's own packets to a VIP would go
		s.hosts["node"].Route("default", via.String())
	}

	// The host has a NAT rule of its own, as most do. Without any, the kernel drops a direct connection to web from a
	// port that the client has just used through the VIP: both have the same reply tuple, and only NAT picks another
	// port.
	own, err := nft.Open(nft.Config{NetNS: s.hosts["node"].Path(), Table: "own"})
	s.must(err)
	defer own.Close()

	_, err = own.Sync(t.Context(), &nft.Plan{
		Table:  "own",
		Chains: []nft.Chain{{Name: "nat", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT}},
	})
	s.must(err)
	l, err := s.hosts["web"].Listen(t.Context(), "tcp", ":80")
	s.must(err)
	var wg sync.WaitGroup
	t.Cleanup(func() { l.Close(); wg.Wait() })

	wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	})

	return s
}

func (s *testNode) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// connects says whether a host reaches web, by its own address, the VIP or the node port.
func (s *testNode) connects(from, by string, v int, timeout time.Duration) bool {
	to := map[string]netip.AddrPort{
		"address":   netip.AddrPortFrom(addrs["web"][v], 80),
		"vip":       netip.AddrPortFrom(vips[v], 80),
		"node port": netip.AddrPortFrom(gateway(addrs["world"][v]), nodePort),
	}[by]

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	c, err := s.hosts[from].DialContext(ctx, "tcp", to.String())
	if err == nil {
		c.Close()
	}

	return err == nil
}

// allowed is what the models of the parts in force say together.
func (s *testNode) allowed(from, by string, v int, fw *zones.Firewall, rules *netpolicy.Policies) bool {
	port := uint16(80)
	if by == "node port" {
		port = nodePort
	}

	p := zones.Packet{In: from, Out: "web", Src: addrs[from][v], Dst: addrs["web"][v], Port: port}
	if from == "node" {
		p.In = ""
	}

	flow := netpolicy.Flow{Src: netip.AddrPortFrom(addrs[from][v], 1), Dst: netip.AddrPortFrom(addrs["web"][v], 80)}
	return (by == "address" || s.inForce[nft.ProxyTable]) && (!s.inForce[nft.ZonesTable] || fw.Allowed(p).Allow()) &&
		(!s.inForce[nft.PolicyTable] || from == "node" || rules.Allowed(flow).Allow)
}

func (s *testNode) checkConnectivity(when string) {
	s.Helper()
	fw, err := firewall()
	s.must(err)
	rules, err := policies()
	s.must(err)

	var wg sync.WaitGroup
	for from := range s.hosts {
		for _, by := range []string{"address", "vip", "node port"} {
			for v := range 2 {
				if from == "web" {
					continue
				}

				wg.Go(func() {
					want, timeout := s.allowed(from, by, v, fw, rules), 100*time.Millisecond
					if want {
						timeout = time.Minute
					}
					if got := s.connects(from, by, v, timeout); got != want {
						s.Errorf("%s, %s by %s, IPv%d: reaches web: %v", when, from, by, 4+2*v, got)
					}
				})
			}
		}
	}

	wg.Wait()
}

// changePart acts on one part and checks that the tables of the others are unchanged.
func (s *testNode) changePart(what, part string, do func()) {
	s.Helper()
	read := func() map[string]*nft.Plan {
		all := map[string]*nft.Plan{}
		for table := range parts {
			if table != part {
				c, err := nft.Open(nft.Config{NetNS: s.hosts["node"].Path(), Table: table})
				s.must(err)
				all[table], err = c.Read(s.Context())
				c.Close()
				s.must(err)
			}
		}

		return all
	}

	before := read()
	do()
	for table, now := range read() {
		if (now == nil) != (before[table] == nil) {
			s.Errorf("%s %s made or removed %s", what, part, table)
		} else if now == nil {
			continue
		} else if d := nft.Diff(before[table], now); !d.Empty() {
			s.Errorf("%s %s changed %s:\n%s", what, part, table, d)
		}
	}

	s.checkConnectivity(what + " " + part)
}

// partProcess runs a part until it is killed or told to remove it.
type partProcess struct {
	cmd *exec.Cmd
	in  io.Closer
}

func (s *testNode) startPart(part string) *partProcess {
	s.Helper()
	ns := s.hosts["node"].Path()
	p := &partProcess{cmd: exec.Command(os.Args[0], "-test.run=^TestOneHost$")}
	p.cmd.Env = append(os.Environ(), "TOGETHER="+part,
		fmt.Sprintf("TOGETHER_NETNS=/proc/%d/fd/%s", os.Getpid(), filepath.Base(ns)))
	p.cmd.Stderr = os.Stderr
	in, err := p.cmd.StdinPipe()
	s.must(err)
	p.in = in
	out, err := p.cmd.StdoutPipe()
	s.must(err)
	s.must(p.cmd.Start())

	line := make([]byte, 6)
	if _, err := io.ReadFull(out, line); err != nil || string(line) != "ready\n" {
		s.Errorf("%s says %q, %v", part, line, err)
	}

	return p
}

// Proxy, policy and zones on one host, started, killed and removed in each order: a connection passes where all that
// are in force allow it and nowhere else, at any moment, and none touches the objects of another.
func TestOneHost(t *testing.T) {
	scale.Gate(t)

	if part := os.Getenv("TOGETHER"); part != "" {
		c, err := parts[part](t.Context(), os.Getenv("TOGETHER_NETNS"))
		if err != nil {
			t.Fatal(err)
		}

		fmt.Println("ready")
		_, _ = io.Copy(io.Discard, os.Stdin)
		if err := c.Close(); err != nil {
			t.Error(err)
		}

		return
	}

	a, b, c := nft.ProxyTable, nft.PolicyTable, nft.ZonesTable
	orders := [][]string{{a, b, c}, {a, c, b}, {b, a, c}, {b, c, a}, {c, a, b}, {c, b, a}}
	for seed := range scale.Seeds(t, 1) { // below scale 1, a random subset of the orders runs
		rand.New(rand.NewPCG(seed, 0)).Shuffle(len(orders), reflect.Swapper(orders))
	}

	for _, order := range orders[:min(scale.N(len(orders)), len(orders))] {
		t.Run(strings.ReplaceAll(strings.Join(order, ","), "clusterparts-", ""), func(t *testing.T) {
			leak.Check(t)
			s := newTestNode(t)
			s.checkConnectivity("before all")
			var wg sync.WaitGroup
			defer wg.Wait()

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			// flood tries one connection again and again, until its function is called.
			flood := func(from string, want bool, timeout time.Duration) (stop func()) {
				ctx, end := context.WithCancel(ctx)
				done := make(chan struct{})
				wg.Go(func() {
					defer close(done)
					for i := 0; ctx.Err() == nil; i++ {
						if got := s.connects(from, "address", i%2, timeout); got != want {
							t.Errorf("%s, at try %d: reaches web: %v", from, i, got)
							return
						}
					}
				})

				return func() { end(); <-done }
			}

			flood("client", true, time.Minute)
			running, floods := map[string]*partProcess{}, map[string]func(){}
			for _, part := range order {
				s.changePart("starting", part, func() {
					running[part] = s.startPart(part)
					s.inForce[part] = true
				})
				if from := map[string]string{nft.PolicyTable: "cron", nft.ZonesTable: "world"}[part]; from != "" {
					// Whom it alone forbids.
					floods[part] = flood(from, false, 5*time.Millisecond)
				}
			}

			for _, part := range slices.Concat(order[1:], order[:1]) {
				s.changePart("killing", part, func() {
					running[part].cmd.Process.Kill()
					running[part].cmd.Wait()
					running[part].in.Close()
				})
				s.changePart("starting again", part, func() { running[part] = s.startPart(part) })
			}

			for _, part := range order {
				if floods[part] != nil {
					floods[part]()
				}

				s.changePart("removing", part, func() {
					running[part].in.Close()
					if err := running[part].cmd.Wait(); err != nil {
						t.Errorf("%s ended with %v", part, err)
					}
					s.inForce[part] = false
				})
			}
		})
	}
}
