package podnet

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) { nstest.Main(m) }

var crossSubnet = state.VXLAN{Mode: state.VXLANCrossSubnet, Port: 4789}

// statusOf makes the first three nodes servers, and the first 200 neighbours.
func statusOf(i int) state.NodeStatus {
	s := state.NodeStatus{State: state.Up, Worker: i >= 3, VXLAN: crossSubnet, Prefixes: []netip.Prefix{
		netip.MustParsePrefix(fmt.Sprintf("10.%d.%d.0/24", 128+i>>8, i&255)),
		netip.MustParsePrefix(fmt.Sprintf("fd00:1::%x:0/120", i)),
	}}
	s.Addrs = []netip.Addr{
		netip.AddrFrom4([4]byte{192, 168, byte(i / 200), byte(1 + i%200)}),
		netip.MustParseAddr(fmt.Sprintf("fd00:2:%d::%d", i/200, 1+i%200)),
	}
	return s
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openAmong returns the network of n0, which knows so many nodes.
func openAmong(t testing.TB, nodes int) *Network {
	hosts := nstest.New(t)
	host := hosts.Host("n0")
	hosts.Link(hosts.Switch("switch"), host, "192.168.0.1/24", "fd00:2::1/64")
	network, err := state.PodNetwork{
		Mode: state.Namespaces, VXLAN: crossSubnet, NetNS: host.Path(), Network: host,
		Pods: []netip.Prefix{netip.MustParsePrefix("10.128.0.0/9"), netip.MustParsePrefix("fd00:1::/96")},
	}.Complete()
	check(t, err)
	n, err := Open(Config{
		PodNetwork: network,
		Node:       "n0",
		NodeAddr:   statusOf(0).Addrs[0],
		ResolvConf: filepath.Join(t.TempDir(), "resolv.conf"),
		Logger:     slog.New(slog.DiscardHandler),
	})

	check(t, err)
	t.Cleanup(func() { check(t, n.Close()) })

	for i := range nodes {
		n.SetNode(fmt.Sprint("n", i), statusOf(i))
	}

	n.Sync()
	check(t, n.namespaces.updateKernel(true))
	return n
}

func describeWays(t *testing.T, p *podNamespaces) (lines []string) {
	check(t, p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		routes, err := listOwnRoutes(c)
		check(t, err)
		for _, r := range routes {
			lines = append(lines, fmt.Sprint(r))
		}

		neighbours, err := listCompletely(c.Neighbours)
		for _, n := range neighbours {
			if n.Permanent {
				lines = append(lines, fmt.Sprint(n))
			}
		}

		return err
	}))

	rules, err := p.rules.Conn.Read(t.Context())
	check(t, err)
	for _, set := range rules.Sets {
		for _, e := range set.Elements {
			lines = append(lines, fmt.Sprintf("%s %x", set.Name, e.Key))
		}
	}

	slices.Sort(lines)
	return lines
}

// Workers come, go and claim any address. That needs no full reconciliation, has the same result as one, and leaves all
// others alone.
func TestWorkersChangeOnlyTheirOwnWays(t *testing.T) {
	const steady = 210
	n, random := openAmong(t, steady), rand.New(rand.NewPCG(1, 2))
	p, first := n.namespaces, describeWays(t, n.namespaces)

	claims := []netip.Addr{{}}
	for _, text := range []string{
		"0.0.0.0", "127.0.0.1", "192.168.0.255", "224.0.0.1", "10.128.1.5", "10.96.0.1", "::ffff:192.168.0.2",
		"fe80::1%lo", "fd00:2::",
	} {
		claims = append(claims, netip.MustParseAddr(text))
	}

	for _, i := range []int{0, 1, 5, 6, 205, 300, 301} {
		claims = append(claims, statusOf(i).Addrs...)
	}

	for range 30 {
		for kept := p.layout; random.IntN(10) > 0; {
			i := steady + random.IntN(5)
			s := statusOf(i)
			s.Addrs = nil
			for range random.IntN(5) {
				s.Addrs = append(s.Addrs, claims[random.IntN(len(claims))])
			}

			s.VXLAN = []state.VXLAN{{}, crossSubnet, {Mode: state.VXLANAlways, Port: 4789}}[random.IntN(3)]
			if random.IntN(5) == 0 {
				s = state.NodeStatus{}
			}

			n.SetNode(fmt.Sprint("n", i), s)
			n.Sync()
			if p.layout != kept {
				t.Fatalf("everything is reconciled for %+v: %v", s, p.updateKernel(true))
			}
		}

		got := describeWays(t, p)
		check(t, p.updateKernel(true))
		if want := describeWays(t, p); !slices.Equal(got, want) {
			t.Fatalf("missing %q, left over %q", without(want, got), without(got, want))
		}

		lost, direct := without(first, got), p.layout.rules.direct.inFamily("", nft.IPv4).Elements
		if len(lost) > 0 || len(direct) != 3 {
			t.Fatalf("the others have lost %q; %d addresses are exempt from translation", lost, len(direct))
		}
	}
}

func without(lines, sorted []string) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		_, found := slices.BinarySearch(sorted, line)
		return found
	})
}

func TestLostNeighbourIsRepaired(t *testing.T) {
	p := openAmong(t, 201).namespaces
	want := describeWays(t, p)
	check(t, p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		return c.DeleteNeighbour(p.layout.vxlan, tunnelGateway("n200", statusOf(200).Prefixes[1]))
	}))

	lost := without(want, describeWays(t, p))
	check(t, p.updateKernel(true))
	if len(lost) != 1 || !slices.Equal(describeWays(t, p), want) {
		t.Errorf("%q stays lost", lost)
	}
}

func TestEachNodeProbesFewAndIsProbed(t *testing.T) {
	const nodes = 300
	n, probers := &Network{nodes: map[string]knownNode{}}, map[string]int{}
	for i := range nodes {
		n.SetNode(fmt.Sprint("n", i), statusOf(i))
	}

	n.Sync()
	for name := range n.nodes {
		n.cfg.Node, n.reached, n.chosen = name, nil, false
		for range 5 {
			for prefix, to := range n.takeDueProbes() {
				n.recordReach(prefix, false)
				if to.Port() == 0 {
					t.Fatalf("%v is probed", to)
				}
			}
		}

		for i, other := range n.Unreachable() {
			probers[other]++
			if i >= reachFanOut+3 {
				t.Fatalf("%s probes %q", name, n.Unreachable())
			}
		}
	}

	for name, node := range n.nodes {
		if count := probers[name]; count < reachFanOut || node.Worker && count > reachFanOut+3 {
			t.Errorf("%s is probed by %d nodes", name, count)
		}
	}
}

// BenchmarkRoutes has nodes of both families behind VXLAN. A change is a worker that joins or goes; a repair finds
// nothing to do.
func BenchmarkRoutes(b *testing.B) {
	cpuTime := func() time.Duration {
		var u unix.Rusage
		check(b, unix.Getrusage(unix.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}

	for _, nodes := range []int{300, 10_000} {
		n := openAmong(b, nodes)
		measure := func(name string, step func(int)) {
			b.Run(fmt.Sprint(name, "/", nodes), func(b *testing.B) {
				start := cpuTime()
				for i := 0; b.Loop(); i++ {
					step(i)
				}
				b.ReportMetric(float64(cpuTime()-start)/1e6/float64(b.N), "cpu-ms/op")
			})
		}

		measure("change", func(i int) { n.SetNode("new", []state.NodeStatus{statusOf(nodes), {}}[i%2]); n.Sync() })
		measure("repair", func(int) { check(b, n.namespaces.updateKernel(true)) })
	}
}
