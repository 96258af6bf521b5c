package proxy

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

func TestPlan(t *testing.T) {
	goldentest.Text(t, "testdata/empty.golden", rules.Table(nft.ProxyTable, nil, rules.Options{}).String())
	a, b, c := endpoint("10.0.0.1"), endpoint("10.0.0.2"), endpoint("fd00::1")
	a.Weight, b.Weight, a.Node, b.Node, c.Node = 10, 20, "here", "there", "here"
	p := buildRuleset(nft.ProxyTable, tableSettings{inside: podNetworks}, mustFrontends(t, "here", "", web(a, b, c)),
		noSlots).buildPlan()
	if err := p.Validate(); err != nil {
		t.Fatal(err)
	}
	goldentest.Text(t, "testdata/web.golden", p.String())
}

// checkVIPs runs a plan's rules in the interpreter and compares the results with Service.For.
func checkVIPs(t *testing.T, seed uint64, p *nft.Plan, node, zone string, all []clusterparts.Service) {
	t.Helper()
	for i := range all {
		s := &all[i]
		checkPublished(t, seed, p, node, zone, s)
		for _, vip := range s.VIPs {
			for _, port := range s.Ports {
				proto := ipProtocolNumber(port.Protocol)
				if port.Protocol == "" {
					proto = 6
				}

				use, none := s.For(port.Name, vip.Is6(), node, zone, clusterparts.ToVIP)
				want := map[string]int{}
				total := 0

				for _, u := range use {
					want[netip.AddrPortFrom(u.Addr, u.Port).String()] = int(max(1, u.Weight))
				}

				for _, n := range want {
					total += n
				}

				for _, chain := range []string{"prerouting", "output"} {
					got := outcomes(p, chain, proto, netip.AddrPortFrom(vip, port.Port))
					draws := 0
					for _, n := range got {
						draws += n
					}

					switch {
					case len(want) == 0 && none == clusterparts.Drop:
						want["drop"], total = 1, 1
					case len(want) == 0 && proto == 6:
						want["reset"], total = 1, 1
					case len(want) == 0:
						want["unreachable"], total = 1, 1
					}

					for to, n := range want {
						if got[to]*total != n*draws {
							t.Fatalf("seed %d: %v %v: got %v, want shares %v\n%v", seed, vip, port, got, want, p)
						}
					}

					if len(got) != len(want) {
						t.Fatalf("seed %d: %v %v: got %v, want shares %v", seed, vip, port, got, want)
					}
				}
			}

			// No other port, no other protocol.
			for _, other := range []struct {
				proto uint8
				want  string
			}{{6, "reset"}, {17, "unreachable"}, {1, "unreachable"}} {
				got := outcomes(p, "prerouting", other.proto, netip.AddrPortFrom(vip, 9))
				if !maps.Equal(got, map[string]int{other.want: 1}) {
					t.Fatalf("seed %d: %v, port 9: %v", seed, vip, got)
				}
			}
		}
	}

	for _, a := range []string{"10.96.1.1:80", "[fd97::1]:80"} {
		if got := outcomes(p, "prerouting", 6, netip.MustParseAddrPort(a)); !maps.Equal(got, map[string]int{"": 1}) {
			t.Fatalf("seed %d: a packet to nobody's address: %v", seed, got)
		}
	}
}

// checkPublished is checkVIPs for externally reachable addresses, with internal, external and disallowed clients.
func checkPublished(t *testing.T, seed uint64, p *nft.Plan, node, zone string, s *clusterparts.Service) {
	t.Helper()
	cfg := nodeConfig(node, zone)
	for _, port := range s.Ports {
		proto := max(ipProtocolNumber(port.Protocol), 6)
		try := func(a netip.Addr, number uint16, ranges []netip.Prefix) {
			t.Helper()
			dst := netip.AddrPortFrom(a, number)
			for _, c := range []struct {
				from clusterparts.Origin
				src  []string
			}{
				{clusterparts.FromInside, []string{"10.9.9.9", "fd09::9"}},
				{clusterparts.FromOutside, []string{"192.0.2.77", "192.0.2.200", "2001:db8:2::2", "2001:db8:3::3"}},
			} {
				use, none := s.For(port.Name, a.Is6(), node, zone, c.from)
				for _, from := range c.src {
					src := netip.MustParseAddr(from)
					if src.Is6() != a.Is6() {
						continue
					}

					isListed := slices.ContainsFunc(ranges, func(p netip.Prefix) bool {
						return p.Addr().Is6() == src.Is6()
					})
					allowsAll := slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Bits() == 0 })
					may := len(ranges) == 0 || allowsAll && !isListed || inAnyPrefix(ranges, src)

					got, want := outcomesFrom(src, p, "prerouting", proto, dst), map[string]bool{}
					for _, u := range use {
						want[netip.AddrPortFrom(u.Addr, u.Port).String()] = true
					}

					switch {
					case !may:
						want = map[string]bool{"drop": true}
					case len(want) > 0:
					case none == clusterparts.Drop:
						want["drop"] = true
					case proto == 6:
						want["reset"] = true
					default:
						want["unreachable"] = true
					}

					if !maps.EqualFunc(got, want, func(int, bool) bool { return true }) {
						t.Fatalf("seed %d: %v to %v %v, for %v: got %v, want %v\n%v",
							seed, src, dst, port.Protocol, ranges, got, want, p)
					}
				}
			}
		}

		for _, a := range s.LoadBalancerIPs {
			try(a, port.Port, s.SourceRanges)
		}

		for _, a := range s.ExternalIPs {
			if inAnyPrefix(cfg.External, a) {
				try(a, port.Port, nil)
			}
		}

		for _, a := range cfg.NodeAddrs {
			if port.NodePort != 0 {
				try(a, port.NodePort, nil)
			}
		}
	}
}

// affinityClients connect to services with affinity after each change, and record their last endpoints.
type affinityClients struct {
	kept map[string]string // the kernel's affinity maps
	last map[string]string // expected endpoint by client and frontend
}

// check reconnects each client. It must reach its previous endpoint if that is still eligible, or else any eligible
// one.
func (c *affinityClients) check(t *testing.T, seed uint64, p *nft.Plan, node, zone string, s *clusterparts.Service) {
	t.Helper()
	if s.Affinity == 0 {
		return
	}

	open := *p // allow all sources; checkPublished tests source ranges
	open.Sets = slices.Clone(p.Sets)
	for _, f := range []*rules.Family{rules.V4, rules.V6} {
		open.Set("ranged" + f.Suffix).Elements = nil
	}

	p = &open
	try := func(src string, a netip.Addr, port clusterparts.ServicePort, from clusterparts.Origin) {
		t.Helper()
		use, _ := s.For(port.Name, a.Is6(), node, zone, from)
		may := map[string]bool{}
		for _, u := range use {
			may[netip.AddrPortFrom(u.Addr, u.Port).String()] = true
		}

		if len(may) == 0 {
			return
		}

		proto, asked := max(ipProtocolNumber(port.Protocol), 6), netip.AddrPortFrom(a, port.Port)
		front := fmt.Sprint(src, proto, asked)
		if last := c.last[front]; may[last] {
			may = map[string]bool{last: true}
		}

		packet := func(i uint32, kept map[string]string) *machine {
			return &machine{
				plan:   p,
				v6:     a.Is6(),
				src:    netip.MustParseAddr(src),
				asked:  asked,
				dst:    asked,
				proto:  proto,
				kept:   kept,
				random: func(n uint32) uint32 { return i % n },
			}
		}

		got := map[string]bool{}
		for i := range uint32(30) {
			m := packet(i, maps.Clone(c.kept))
			m.run("prerouting")
			got[m.nat.String()] = true
		}

		for to := range got {
			if !may[to] || len(may) == 1 && len(got) > 1 {
				t.Fatalf("seed %d: %s to %v, was at %q: got %v, want %v\n%v",
					seed, src, asked, c.last[front], got, may, p)
			}
		}

		m := packet(7, c.kept)
		m.run("prerouting")
		after := packet(0, c.kept)
		after.dst = m.nat
		after.run("remember")
		c.last[front] = m.nat.String()
	}

	for _, port := range s.Ports {
		for _, a := range s.VIPs {
			try(map[bool]string{false: "10.9.9.9", true: "fd09::9"}[a.Is6()], a, port, clusterparts.ToVIP)
		}
		for _, a := range s.LoadBalancerIPs {
			try(map[bool]string{false: "10.9.9.9", true: "fd09::9"}[a.Is6()], a, port, clusterparts.FromInside)
			try(map[bool]string{false: "192.0.2.77", true: "2001:db8:3::3"}[a.Is6()], a, port, clusterparts.FromOutside)
		}
	}
}

// After each random change the rules agree with Service.For, and the incrementally written elements match a freshly
// built plan.
func TestPlanAgainstFor(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(50, 10)) {
		r := rand.New(rand.NewPCG(3, seed))
		node, zone := []string{"node-9", "node-0"}[r.IntN(2)], []string{"", "zone-1"}[r.IntN(2)]

		in := tableSettings{inside: podNetworks}
		if r.IntN(2) == 0 {
			in.virtual = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/24"), netip.MustParsePrefix("fd96::/112")}
		}

		rules := newRuleset("t", in)
		kernel := mapsOf(t, rules.buildPlan())
		tab := newServiceTable()

		have := map[int]clusterparts.Service{}
		crowd := affinityClients{map[string]string{}, map[string]string{}}
		for range 12 {
			i := r.IntN(5)
			s := randomService(r, i)
			var fs []frontend
			if r.IntN(5) == 0 {
				delete(have, i)
			} else {
				have[i] = s
				fs = mustFrontends(t, node, zone, s)
			}

			tab.putService(s.Key(), fs, false)
			c := tab.pendingChange()
			st := rules.prepareUpdate(c)
			kernel.apply(t, seed, st.delta)
			want := c.all()
			whole := rules.withUpdate(st).buildPlan()
			rules.commitUpdate(st)
			tab.markApplied()

			got := tab.allFrontends()
			if !slices.EqualFunc(got, want, func(a, b frontend) bool { return a.equal(&b) }) {
				t.Fatalf("seed %d: whole says %v, then there is %v", seed, want, got)
			}

			p := rules.buildPlan()
			if err := p.Validate(); err != nil {
				t.Fatal(seed, err)
			}

			kernel.equal(t, seed, p)
			if a, b := p.String(), whole.String(); a != b {
				t.Fatalf("seed %d: the plan for a new generation is\n%s\nwant\n%s", seed, b, a)
			}

			checkVIPs(t, seed, p, node, zone, slices.Collect(maps.Values(have)))
			for _, a := range in.virtual { // the last address of the range is unused
				got := outcomes(p, "output", 6, netip.AddrPortFrom(lastAddrOf(a), 80))
				if !maps.Equal(got, map[string]int{"reset": 1}) {
					t.Fatalf("seed %d: a packet to an address that no service has: %v", seed, got)
				}
			}

			for _, s := range have {
				crowd.check(t, seed, p, node, zone, &s)
			}

			// A fresh plan differs only in slot order and unused chains.
			fresh := buildRuleset("t", in, tab.allFrontends(), func(k frontendKey) []netip.AddrPort {
				return rules.frontends[k].slots
			})

			fresh.keepClasses(rules)
			if a, b := p.String(), fresh.buildPlan().String(); a != b {
				t.Fatalf("seed %d: step by step\n%s\nat once\n%s", seed, a, b)
			}

			if rules.slots != fresh.slots {
				t.Fatalf("seed %d: %d slots counted, want %d", seed, rules.slots, fresh.slots)
			}

			// Decoding the plan yields the same slots.
			left := decodeSlots(p)
			for k, l := range rules.frontends {
				if !slices.Equal(left[k], l.slots) {
					t.Fatalf("seed %d: slots of %v read back as %v, want %v", seed, k, left[k], l.slots)
				}
			}
		}
	}
}

// elements models the kernel's contents of each set.
type elements map[string]map[string]nft.Element

// sameElement also compares verdicts, which are pointers, by value.
func sameElement(a, b nft.Element) bool { return a == b || reflect.DeepEqual(a, b) }

func mapsOf(t *testing.T, p *nft.Plan) elements {
	m := elements{}
	for _, s := range p.Sets {
		m[s.Name] = map[string]nft.Element{}
		for _, e := range s.Elements {
			m[s.Name][e.Key] = e
		}
	}
	return m
}

func (m elements) apply(t *testing.T, seed uint64, d *nft.Delta) {
	t.Helper()
	for _, x := range d.Elements {
		for _, e := range x.Del {
			if old, ok := m[x.Set.Name][e.Key]; !ok || !sameElement(old, e) {
				t.Fatalf("seed %d: %s does not have %+v but %+v", seed, x.Set.Name, e, old)
			}
			delete(m[x.Set.Name], e.Key)
		}

		for _, e := range x.Add {
			if _, ok := m[x.Set.Name][e.Key]; ok {
				t.Fatalf("seed %d: %s has %+v already", seed, x.Set.Name, e)
			}
			m[x.Set.Name][e.Key] = e
		}
	}
}

func (m elements) equal(t *testing.T, seed uint64, p *nft.Plan) {
	t.Helper()
	for name, want := range mapsOf(t, p) {
		if !maps.EqualFunc(m[name], want, sameElement) {
			t.Fatalf("seed %d: set %s has\n%v\nwant\n%v", seed, name, m[name], want)
		}
	}
}

// Without a node name every endpoint counts as local, regardless of traffic policy.
func TestNodeUnknown(t *testing.T) {
	s := web(endpoint("10.0.0.1"))
	s.InternalPolicy = clusterparts.PolicyLocal
	s.ExternalPolicy = clusterparts.PolicyLocal

	s.ExternalIPs = []netip.Addr{netip.MustParseAddr("198.51.100.7")}
	s.Slices[0].Endpoints[0].Node = "there"
	for _, f := range mustFrontends(t, "", "", s) {
		if f.addr.Addr().Is4() && len(f.targets) != 1 {
			t.Errorf("%v has %v", f.frontendKey, f.targets)
		}
	}
}

// The size of a delta is proportional to the change.
func TestDeltaIsSmall(t *testing.T) {
	es := make([]clusterparts.Endpoint, 100)
	for i := range es {
		es[i] = endpoint(fmt.Sprintf("10.0.0.%d", i+1))
	}

	s := func(es []clusterparts.Endpoint) []frontend {
		s := web(es...)
		s.Ports = s.Ports[:1]
		for i := range s.Slices[0].Endpoints {
			s.Slices[0].Endpoints[i].Node = "here"
		}
		return mustFrontends(t, "here", "", s)[:1]
	}

	rules := buildRuleset("t", tableSettings{}, s(es), noSlots)
	for _, c := range []struct {
		name     string
		to       []clusterparts.Endpoint
		elements int // deleted and added
	}{
		{"one less in the middle", append(slices.Clone(es[:50]), es[51:]...), 2 + 1 + 2 + 1}, // class, a slot goes, the last moves; and the class's element
		{"one more again", es, 2 + 1},
		{"one replaced", append(slices.Clone(es[:99]), endpoint("10.0.1.1")), 2},
		{"nothing", append(slices.Clone(es[:99]), endpoint("10.0.1.1")), 0},
	} {
		st := rules.prepareUpdate(change{set: s(c.to)})
		n := 0
		for _, e := range st.delta.Elements {
			if e.Set.Name != "hairpin4" {
				n += len(e.Del) + len(e.Add)
			}
		}

		if n != c.elements {
			t.Errorf("%s: %d elements, want %d:\n%v", c.name, n, c.elements, st.delta)
		}

		rules.commitUpdate(st)
	}
}

// A table without the guards and the exemption of other proxies, and with masquerading for a family without pod
// networks, still takes changes at once.
func TestAdoptsTableOfEarlierRelease(t *testing.T) {
	old := rules.Table(nft.ProxyTable, podNetworks, rules.Options{})
	old.Chains = slices.DeleteFunc(old.Chains, func(c nft.Chain) bool {
		return c.Name == rules.InvalidInputChain || c.Name == "invalid-reset"
	})

	old.Sets = slices.DeleteFunc(old.Sets, func(s nft.Set) bool { return s.Name == "foreign4" || s.Name == "foreign6" })
	for i, c := range old.Chains {
		old.Chains[i].Rules = slices.DeleteFunc(c.Rules, func(r nft.Rule) bool {
			return r.ID == "foreign4" || r.ID == "foreign6"
		})
	}

	if !newRuleset(nft.ProxyTable, tableSettings{inside: podNetworks[:1]}).adoptTable(old) {
		t.Error("it counts as another layout")
	}
}
