package netpolicy

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func describeInput(w World, o Objects) string {
	var b strings.Builder
	for _, n := range w.Namespaces {
		fmt.Fprintf(&b, "%+v\n", n)
	}

	for _, p := range w.Pods {
		fmt.Fprintf(&b, "%+v\n", p)
	}

	for _, n := range w.Nodes {
		fmt.Fprintf(&b, "%+v\n", n)
	}

	for _, p := range o.Policies {
		data, _ := json.Marshal(p)
		fmt.Fprintf(&b, "%s\n", data)
	}

	for _, p := range o.ClusterPolicies {
		data, _ := json.Marshal(p)
		fmt.Fprintf(&b, "%s\n", data)
	}

	return b.String()
}

// generator makes random worlds with frequent matches: few labels, few names and adjacent addresses.
type generator struct {
	*rand.Rand
	pods int
}

func newGenerator(seed uint64) *generator { return &generator{rand.New(rand.NewPCG(seed, 1)), 10} }

func pick[T any](g *generator, list ...T) T { return list[g.IntN(len(list))] }

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

func (g *generator) labels() clusterparts.Labels {
	l := clusterparts.Labels{}
	for _, k := range []string{"app", "tier", "k"} {
		if g.chance(60) {
			l[k] = pick(g, "a", "b", "c", "")
		}
	}
	return l
}

func (g *generator) selector() *clusterparts.Selector {
	s := []string{}
	for range g.IntN(3) {
		k, v := pick(g, "app", "tier", "k"), pick(g, "a", "b", "c")
		s = append(s, pick(g, k+"="+v, k+"!="+v, k, "!"+k, k+" in (a,b)", k+" notin (b,)", k+"=", k+"="))
	}

	v, err := clusterparts.ParseSelector(strings.Join(s, ","))
	if err != nil {
		panic(err)
	}

	return v
}

func (g *generator) namespace() string { return pick(g, "n1", "n2", "n3") }

func (g *generator) spaceSelector() *clusterparts.Selector {
	if g.chance(30) {
		s, _ := clusterparts.ParseSelector("kubernetes.io/metadata.name " + pick(g, "in", "notin") + " (n1)")
		return s
	}
	return g.selector()
}

func (g *generator) pod(i int) clusterparts.Pod {
	p := clusterparts.Pod{
		Namespace: g.namespace(),
		Name:      fmt.Sprintf("p%d", i),
		Labels:    g.labels(),
		Node:      pick(g, "node1", "node2"),
	}

	at := i
	if g.chance(5) {
		at = g.IntN(g.pods)
	}
	if g.chance(90) {
		p.Addrs = append(p.Addrs, netip.AddrFrom4([4]byte{10, 0, 0, byte(16 + at)}))
	}
	if g.chance(60) {
		p.Addrs = append(p.Addrs, netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(16 + at)}))
	}

	for range g.IntN(3) {
		p.Ports = append(p.Ports, clusterparts.PodPort{
			Name:     pick(g, "http", "dns", "x"),
			Protocol: pick(g, clusterparts.TCP, clusterparts.UDP, ""),
			Port:     pick[uint16](g, 80, 81, 53),
		})
	}

	p.HostNetwork = g.chance(4)
	p.Finished = g.chance(4)
	p.Terminating = g.chance(8)
	return p
}

func (g *generator) node(i int) clusterparts.Node {
	return clusterparts.Node{
		Name:   fmt.Sprintf("node%d", i),
		Labels: g.labels(),
		Addrs: []netip.Addr{
			netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}),
			netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(i)}),
		},
	}
}

func (g *generator) space(name string) clusterparts.Namespace {
	return clusterparts.Namespace{Name: name, Labels: g.labels()}
}

func (g *generator) world() World {
	var w World
	for _, n := range []string{"n1", "n2", "n3"} {
		if g.chance(90) {
			w.Namespaces = append(w.Namespaces, g.space(n))
		}
	}

	for i := range 1 + g.IntN(g.pods) {
		w.Pods = append(w.Pods, g.pod(i))
	}

	for i := range 2 {
		w.Nodes = append(w.Nodes, g.node(i+1))
	}

	return w
}

func (g *generator) block() *Block {
	b := &Block{}
	if g.chance(70) {
		b.CIDR = netip.PrefixFrom(netip.AddrFrom4([4]byte{pick[byte](g, 10, 10, 10, 255), 0, 0, byte(g.IntN(32))}),
			pick(g, 0, 8, 24, 27, 28, 30, 32)).Masked()
	} else {
		b.CIDR = netip.PrefixFrom(netip.AddrFrom16([16]byte{0: pick[byte](g, 0xfd, 0xff), 15: byte(g.IntN(32))}),
			pick(g, 0, 7, 64, 123, 124, 126, 128)).Masked()
	}

	for range g.IntN(4) {
		bits := b.CIDR.Bits() + 1 + g.IntN(8)
		if bits > b.CIDR.Addr().BitLen() {
			continue
		}

		a := b.CIDR.Addr().AsSlice()
		a[len(a)-1] |= byte(g.IntN(32)) &^ byte(0xff<<max(0, len(a)*8-b.CIDR.Bits())) // stay inside
		if b.CIDR.Bits() < 8 {
			a[0] = pick[byte](g, 10, 0xfd)
		}

		addr, _ := netip.AddrFromSlice(a)
		if e := netip.PrefixFrom(addr, bits).Masked(); b.CIDR.Contains(e.Addr()) {
			b.Except = append(b.Except, e)
		}
	}

	return b
}

func (g *generator) rule() Rule {
	var r Rule
	for range g.IntN(3) {
		q := Port{Protocol: pick(g, "", clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP)}
		switch g.IntN(5) {
		case 0, 1:
			q.Port = pick[uint16](g, 80, 81, 53)
		case 2:
			q.Port = pick[uint16](g, 1, 53, 80)
			q.EndPort = q.Port + pick[uint16](g, 0, 1, 100)
		case 3:
			q.Name = pick(g, "http", "dns", "x")
		}

		r.Ports = append(r.Ports, q)
	}

	for range g.IntN(4) {
		var q Peer
		switch g.IntN(5) {
		case 0:
			q.Pods = g.selector()
		case 1:
			q.Namespaces = g.spaceSelector()
		case 2:
			q.Pods, q.Namespaces = g.selector(), g.spaceSelector()
		default:
			q.Block = g.block()
		}

		r.Peers = append(r.Peers, q)
	}

	r.Limit = g.limit()
	return r
}

// limit occasionally returns a rate limit, too high for any test to reach.
func (g *generator) limit() uint32 {
	if g.chance(20) {
		return 1e6 + uint32(g.IntN(3))
	}
	return 0
}

func (g *generator) policy(i int) NetworkPolicy {
	p := NetworkPolicy{Namespace: g.namespace(), Name: fmt.Sprintf("policy%d", i), PodSelector: g.selector()}
	for range g.IntN(3) {
		p.Ingress = append(p.Ingress, g.rule())
	}

	for range g.IntN(3) {
		p.Egress = append(p.Egress, g.rule())
	}

	if len(p.Egress) == 0 && g.chance(50) {
		p.Ingress, p.Egress = append([]Rule{}, p.Ingress...), []Rule{} // empty, not nil: no difference
	}

	p.Types = pick(g, nil, []Direction{Ingress}, []Direction{Egress}, []Direction{Ingress, Egress})
	return p
}

func (g *generator) clusterPolicy(i int) ClusterPolicy {
	p := ClusterPolicy{
		Name:     fmt.Sprintf("cluster%d", i),
		Tier:     pick(g, Admin, Baseline),
		Priority: g.IntN(3),
		Subject:  g.clusterPods(),
	}
	if g.chance(50) {
		p.Subject = ClusterPeer{Namespaces: new(clusterparts.Selector)}
	}

	for range g.IntN(4) {
		p.Ingress = append(p.Ingress, g.clusterRule(Ingress))
	}

	for range g.IntN(4) {
		p.Egress = append(p.Egress, g.clusterRule(Egress))
	}

	return p
}

func (g *generator) clusterPods() ClusterPeer {
	q := ClusterPeer{Namespaces: g.spaceSelector()}
	if g.chance(60) {
		q.Pods = g.selector()
	}
	return q
}

func (g *generator) clusterRule(d Direction) ClusterRule {
	r := ClusterRule{Action: pick(g, Accept, Deny, Pass)}
	pods := true
	for range 1 + g.IntN(2) {
		q := g.clusterPods()
		if d == Egress && g.chance(50) {
			pods, q = false, ClusterPeer{}
			switch {
			case r.Action == Accept && g.chance(50):
				q.DomainNames = []string{pick(g, "*.a.example", "a.example", "b.a.example", "ba.example")}
			case g.chance(30):
				q.Nodes = g.selector()
			default:
				q.Networks = []netip.Prefix{g.block().CIDR}
			}
		}

		r.Peers = append(r.Peers, q)
	}

	for range g.IntN(3) {
		q := Port{
			Protocol: pick(g, "", clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP),
			Port:     pick[uint16](g, 1, 53, 80, 81),
		}
		switch {
		case pods && g.chance(40):
			q = Port{Name: pick(g, "http", "dns", "x")}
		case g.chance(30):
			q.EndPort = q.Port + pick[uint16](g, 1, 100, 65535-81)
		}

		r.Ports = append(r.Ports, q)
	}

	if r.Action == Accept {
		r.Limit = g.limit()
	}

	return r
}

// resolved gives some addresses domain names, also those of pods and nodes.
func (g *generator) resolved() map[domainAddr]bool {
	names := map[domainAddr]bool{}
	for range g.IntN(20) {
		names[domainAddr{
			pick(g, "a.example", "b.a.example", "c.b.a.example", "ba.example", "example"),
			pick(g, addrs4, addrs6)[g.IntN(32)],
		}] = true
	}
	return names
}

func (g *generator) objects() Objects {
	var o Objects
	for i := range g.IntN(7) {
		o.Policies = append(o.Policies, g.policy(i))
	}
	for i := range g.IntN(6) {
		o.ClusterPolicies = append(o.ClusterPolicies, g.clusterPolicy(i))
	}
	return o
}

var (
	addrs4 = func() (list []netip.Addr) {
		for i := range 32 {
			list = append(list, netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}))
		}
		return append(list, netip.MustParseAddr("0.0.0.0"), netip.MustParseAddr("255.255.255.255"),
			netip.MustParseAddr("9.255.255.255"), netip.MustParseAddr("11.0.0.0"), netip.MustParseAddr("255.0.0.7"))
	}()
	addrs6 = func() (list []netip.Addr) {
		for i := range 32 {
			list = append(list, netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(i)}))
		}
		return append(list, netip.MustParseAddr("::"), netip.MustParseAddr("ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"),
			netip.MustParseAddr("fc00::"), netip.MustParseAddr("fe00::"))
	}()
)

func (g *generator) flow() Flow {
	list := addrs4
	if g.chance(40) {
		list = addrs6
	}

	f := Flow{
		Src:   netip.AddrPortFrom(list[g.IntN(len(list))], 40000),
		Dst:   netip.AddrPortFrom(list[g.IntN(len(list))], pick[uint16](g, 1, 53, 80, 81, 82, 180, 65535)),
		Proto: pick(g, clusterparts.TCP, clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP, "ICMP"),
	}

	f.Service = g.chance(50)
	if g.chance(60) { // mostly pods
		f.Src = netip.AddrPortFrom(list[16+g.IntN(g.pods)], 40000)
	}
	if g.chance(60) {
		f.Dst = netip.AddrPortFrom(list[16+g.IntN(g.pods)], f.Dst.Port())
	}

	return f
}

// coverageFloor returns how many interesting cases a random test must meet: n at full scale, and fewer in the small
// samples below it, which vary much more.
func coverageFloor(n int) int {
	if scale.Factor() < 1 {
		return n / 4
	}
	return n
}
