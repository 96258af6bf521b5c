package netpolicy

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// testEnd is a flow's source or destination in any world: a pod or an address.
type testEnd struct {
	pod  string
	addr netip.Addr
}

// address returns x's address in p's world, or false if x is absent or its plain address belongs to a pod.
func (x testEnd) address(p *Policies, v6 bool) (netip.Addr, bool) {
	if x.pod == "" {
		return x.addr, p.podKeyAt(x.addr) == "" && x.addr.Is6() == v6
	}

	pod, _ := snapshotOf(p).podByKey(x.pod)
	for _, a := range pod.Addrs {
		if a.Is6() == v6 && p.podKeyAt(a) == x.pod {
			return a, true
		}
	}

	return netip.Addr{}, false
}

func (x testEnd) isIn(e Ends) bool {
	if x.pod != "" {
		return slices.Contains(e.Pods(), x.pod)
	}
	return slices.ContainsFunc(e.Addresses(), func(r Range) bool {
		return r.First.Compare(x.addr) <= 0 && x.addr.Compare(r.Last) <= 0
	})
}

func (f Flows) containsFlow(from, to testEnd, v6 bool, proto clusterparts.Protocol, port uint16) bool {
	family := 4
	if v6 {
		family = 6
	}

	return (f.Family == 0 || f.Family == family) && from.isIn(f.From) && to.isIn(f.To) &&
		slices.ContainsFunc(f.Ports, func(q Port) bool {
			if q.Protocol == otherProtocols {
				return proto == "ICMP"
			}
			return q.Protocol == proto && (q.Port == 0 || q.Port <= port && port <= max(q.Port, q.EndPort))
		})
}

// policiesWithNames are policies in a world where addresses have these domain names.
func policiesWithNames(t *testing.T, w World, o Objects, names map[domainAddr]bool) *Policies {
	t.Helper()
	p, err := New(w, o)
	if err != nil {
		t.Fatal(err)
	}
	return p.withOverlay(nil, names)
}

// Diff agrees with Allowed on each flow, across two policy sets and two worlds. An iteration takes about 3 ms.
func TestDiffAgainstAllowed(t *testing.T) {
	opens, closes, seeds := 0, 0, scale.N(500)
	for seed := range scale.Seeds(t, 500) {
		g := newGenerator(seed)
		w, o, names := g.world(), g.objects(), g.resolved()
		old := policiesWithNames(t, w, o, names)
		was := describeInput(w, o)

		switch {
		case g.chance(30) && len(o.Policies) > 0:
			o.Policies[0] = g.policy(9)
		case g.chance(30) && len(o.ClusterPolicies) > 0:
			o.ClusterPolicies[0] = g.clusterPolicy(9)
		case g.chance(80):
			o = g.objects()
		default:
			names = g.resolved()
		}

		if g.chance(40) {
			w = g.world()
		}

		now := policiesWithNames(t, w, o, names)
		if g.chance(10) {
			old = nil
		}

		ends := []testEnd{}
		for _, a := range slices.Concat(addrs4, addrs6) {
			ends = append(ends, testEnd{addr: a})
		}

		for _, p := range []*Policies{old, now} {
			for i := range g.pods {
				for _, n := range []string{"n1", "n2", "n3"} {
					key := n + "/" + g.pod(i).Name
					if x := (testEnd{pod: key}); p != nil && !slices.Contains(ends, x) {
						if _, there := snapshotOf(p).podByKey(key); there {
							ends = append(ends, x)
						}
					}
				}
			}
		}

		opened, closed := Diff(old, now)
		for range 200 {
			from, to, v6 := ends[g.IntN(len(ends))], ends[g.IntN(len(ends))], g.chance(40)
			if g.chance(80) {
				to = ends[len(addrs4)+len(addrs6)+g.IntN(len(ends)-len(addrs4)-len(addrs6))]
			}

			f := g.flow()
			// asked reports whether the flow is possible in p, whether it is allowed, and whether Diff covers it.
			asked := func(p *Policies) (can, allow, told bool) {
				if p == nil {
					return false, false, true
				}

				src, ok := from.address(p, v6)
				dst, also := to.address(p, v6)
				if !ok || !also { // an address that belongs to a pod in either world is not a separate end
					return false, false, (from.pod != "" || p.podKeyAt(from.addr) == "") &&
						(to.pod != "" || p.podKeyAt(to.addr) == "")
				}

				d := p.Allowed(Flow{
					Src:   netip.AddrPortFrom(src, 1),
					Dst:   netip.AddrPortFrom(dst, f.Dst.Port()),
					Proto: f.Proto,
				})

				return true, d.Allow, d.Ingress.Why != Self && d.Ingress.Why != LocalNode &&
					(from.pod != "" || to.pod != "")
			}

			could, before, a := asked(old)
			can, after, b := asked(now)
			if !a || !b {
				continue
			}

			count := func(sets []Flows, can bool) (n int) {
				for _, s := range sets {
					if can && s.containsFlow(from, to, v6, f.Proto, f.Dst.Port()) {
						n++
					}
				}
				return n
			}

			open, shut := 0, 0
			if after && !before {
				open = 1
				opens++
			}

			if before && !after {
				shut = 1
				closes++
			}

			if count(opened, can) != open || count(closed, could) != shut {
				t.Fatalf("seed %d: %v > %v %d/%s, IPv6 %v: was %v, is %v\nopened %v\nclosed %v\nold %s\nnew %s",
					seed, from, to, f.Dst.Port(), f.Proto, v6, before, after, opened, closed, was, describeInput(w, o))
			}
		}
	}

	if opens < coverageFloor(2*seeds) || closes < coverageFloor(2*seeds) {
		t.Errorf("%d opened, %d closed: the generator covers too little", opens, closes)
	}
}
