package clusterparts_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// parseEndpoint makes an endpoint from a line: "1 ready n1 @n1 #z1": last byte of the address, state, node, hints.
func parseEndpoint(line string) cp.Endpoint {
	var e cp.Endpoint
	for i, w := range strings.Fields(line) {
		switch {
		case i == 0:
			e.Addr = netip.MustParseAddr("10.0.0." + w)
		case w == "ready":
			e.Ready, e.Serving = true, true
		case w == "ending":
			e.Serving, e.Terminating = true, true
		case w == "down":
		case w == "dead":
			e.Terminating = true
		case w == "unready-ending": // as with publishNotReadyAddresses
			e.Ready, e.Terminating = true, true
		case w[0] == '@':
			e.ForNodes = append(e.ForNodes, w[1:])
		case w[0] == '#':
			e.ForZones = append(e.ForZones, w[1:])
		default:
			e.Node = w
		}
	}

	return e
}

func TestFor(t *testing.T) {
	const local, cluster = cp.PolicyLocal, cp.PolicyCluster
	for _, c := range []struct {
		name     string
		internal cp.TrafficPolicy
		external cp.TrafficPolicy
		from     cp.Origin
		eps      []string
		want     string
	}{
		{"none", "", "", cp.ToVIP, nil, "reject"},
		{"ready", "", "", cp.ToVIP, []string{"1 ready n1", "2 ready n2", "3 down n1"}, "1 2"},
		{"never mixed", "", "", cp.ToVIP, []string{"1 ready n2", "2 ending n1"}, "1"},
		{"last resort", "", "", cp.ToVIP, []string{"1 ending n1", "2 ending n2", "3 dead n1", "4 down n1"}, "1 2"},
		{"nothing serves", "", "", cp.ToVIP, []string{"1 dead n1", "2 down n1"}, "reject"},
		{"publish not ready", "", "", cp.ToVIP, []string{"1 unready-ending n1", "2 ending n1"}, "1"},
		{"local", local, cluster, cp.ToVIP, []string{"1 ready n1", "2 ready n2"}, "1"},
		{"local, another node could", local, cluster, cp.ToVIP, []string{"2 ready n2"}, "drop"},
		{"local, another node could at last", local, cluster, cp.ToVIP, []string{"2 ending n2", "1 down n1"}, "drop"},
		{"local, nobody can", local, cluster, cp.ToVIP, []string{"2 down n2", "1 dead n1"}, "reject"},
		{"local decides apart", local, cluster, cp.ToVIP, []string{"1 ending n1", "2 ready n2"}, "1"},
		{"local takes no hints", local, cluster, cp.ToVIP, []string{"1 ready n1 @n2 #z2", "2 ready n2 @n1 #z1"}, "1"},
		{"outside, local", cluster, local, cp.FromOutside, []string{"1 ready n1", "2 ready n2"}, "1"},
		{"outside, internal is local", local, cluster, cp.FromOutside, []string{"1 ready n1", "2 ready n2"}, "1 2"},
		{"inside is always cluster", local, local, cp.FromInside, []string{"1 ready n1", "2 ready n2"}, "1 2"},
		{"to the VIP, external is local", "", local, cp.ToVIP, []string{"1 ready n1", "2 ready n2"}, "1 2"},
		{"hint for the node", "", "", cp.ToVIP, []string{"1 ready n1 @n1 #z1", "2 ready n3 @n3 #z1"}, "1"},
		{"hints, one lacks its node", "", "", cp.ToVIP, []string{"1 ready n1 @n1 #z1", "2 ready n3 #z1", "3 ready n2 @n2 #z2"}, "1 2"},
		{"hints for other nodes, then zones", "", "", cp.ToVIP, []string{"1 ready n4 @n4 #z1", "2 ready n2 @n2 #z2"}, "1"},
		{"hints, one lacks all", "", "", cp.ToVIP, []string{"1 ready n1 @n1 #z1", "2 ready n2"}, "1 2"},
		{"hints for elsewhere only", "", "", cp.ToVIP, []string{"1 ready n2 @n2 #z2", "2 ready n3 @n3 #z3"}, "1 2"},
		{"hints of the unready do not count", "", "", cp.ToVIP, []string{"1 ready n1 #z1", "2 ready n2 #z2", "3 down n3", "4 ending n4"}, "1"},
		{"last resort takes no hints", "", "", cp.ToVIP, []string{"1 ending n1 @n1 #z1", "2 ending n2 @n2 #z2"}, "1 2"},
		{"an address twice: the one that stays", "", "", cp.ToVIP, []string{"1 ending n1", "1 ready n2", "1 ending n3"}, "1"},
		{"an address twice: down but staying", "", "", cp.ToVIP, []string{"1 ending n1", "1 down n1"}, "reject"},
	} {
		t.Run(c.name, func(t *testing.T) {
			sl := &cp.EndpointSlice{Ports: []cp.EndpointPort{{Name: "p", Port: 80}}}
			for _, line := range c.eps {
				sl.Endpoints = append(sl.Endpoints, parseEndpoint(line))
			}

			s := cp.Service{
				Ports:          []cp.ServicePort{{Name: "p", Port: 1}},
				InternalPolicy: c.internal,
				ExternalPolicy: c.external,
				Slices:         []*cp.EndpointSlice{sl},
			}

			use, none := s.For("p", false, "n1", "z1", c.from)
			if got := formatSelection(use, none); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func formatSelection(use []cp.Target, none cp.Verdict) string {
	switch none {
	case cp.Drop:
		return "drop"
	case cp.Reject:
		return "reject"
	}

	var s []string
	for _, t := range use {
		s = append(s, strings.TrimPrefix(t.Addr.String(), "10.0.0."))
	}

	return strings.Join(s, " ")
}

// Slices are selected by port, protocol and IP family. Two slices may resolve a port differently.
func TestForPicksSlices(t *testing.T) {
	slice := func(ipv6 bool, addr string, ports ...cp.EndpointPort) *cp.EndpointSlice {
		return &cp.EndpointSlice{
			IPv6:      ipv6,
			Ports:     ports,
			Endpoints: []cp.Endpoint{{Addr: netip.MustParseAddr(addr), Ready: true}},
		}
	}

	s := cp.Service{
		Ports: []cp.ServicePort{{Name: "a", Port: 1}, {Name: "b", Protocol: cp.UDP, Port: 1}},
		Slices: []*cp.EndpointSlice{
			slice(false, "10.0.0.1", cp.EndpointPort{Name: "a", Port: 80}, cp.EndpointPort{
				Name:     "b",
				Protocol: cp.UDP,
				Port:     53,
			}),
			slice(false, "10.0.0.2", cp.EndpointPort{Name: "a", Protocol: cp.TCP, Port: 81},
				cp.EndpointPort{Name: "b", Port: 53}),
			slice(false, "10.0.0.1", cp.EndpointPort{Name: "a", Port: 82}),
			slice(true, "fd00::1", cp.EndpointPort{Name: "a", Port: 80}),
			slice(false, "10.0.0.3", cp.EndpointPort{Name: "a"}),
			slice(false, "10.0.0.4"),
		},
	}

	for _, c := range []struct {
		port string
		ipv6 bool
		want string
	}{
		{"a", false, "10.0.0.1:80 10.0.0.2:81 10.0.0.1:82"},
		{"a", true, "[fd00::1]:80"},
		{"b", false, "10.0.0.1:53"}, // the second slice's b is TCP
		{"b", true, ""},
		{"c", false, ""},
	} {
		use, none := s.For(c.port, c.ipv6, "", "", cp.ToVIP)
		var got []string
		for _, u := range use {
			got = append(got, netip.AddrPortFrom(u.Addr, u.Port).String())
		}
		if strings.Join(got, " ") != c.want || (none == cp.Serve) != (c.want != "") {
			t.Errorf("%s, IPv6 %v: %v, verdict %d; want %s", c.port, c.ipv6, got, none, c.want)
		}
	}
}

// referenceFor is a naive implementation of For that follows the specification, one endpoint at a time.
func referenceFor(s cp.Service, port string, ipv6 bool, node, zone string, from cp.Origin) ([]string, cp.Verdict) {
	type one struct {
		cp.Endpoint
		port uint16
	}

	var all []one
	for _, sp := range s.Ports {
		for _, sl := range s.Slices {
			for _, p := range sl.Ports {
				same := p.Protocol == sp.Protocol || p.Protocol+sp.Protocol == cp.TCP
				if sp.Name != port || p.Name != port || !same || p.Port == 0 || sl.IPv6 != ipv6 {
					continue
				}
				for _, e := range sl.Endpoints {
					all = append(all, one{e, p.Port})
				}
			}
		}
	}

	rank := func(o one) int {
		r := 0
		if !o.Terminating {
			r += 2
		}
		if o.Ready {
			r++
		}
		return r
	}

	hidden := func(i int) bool { // superseded by an endpoint with the same address and port
		for j := range all {
			if j != i && all[j].Addr == all[i].Addr && all[j].port == all[i].port &&
				(rank(all[j]) > rank(all[i]) || rank(all[j]) == rank(all[i]) && j < i) {
				return true
			}
		}
		return false
	}

	var left []one
	for i := range all {
		if !hidden(i) {
			left = append(left, all[i])
		}
	}

	count := func(f func(one) bool) (n int) {
		for _, o := range left {
			if f(o) {
				n++
			}
		}
		return n
	}

	ready := func(o one) bool { return o.Ready }
	last := func(o one) bool { return !o.Ready && o.Serving && o.Terminating }
	here := func(o one) bool { return node != "" && o.Node == node }
	and := func(f, g func(one) bool) func(one) bool { return func(o one) bool { return f(o) && g(o) } }

	isLocal := from == cp.ToVIP && s.InternalPolicy == cp.PolicyLocal ||
		from == cp.FromOutside && s.ExternalPolicy == cp.PolicyLocal
	var used func(one) bool
	switch {
	case isLocal && count(and(ready, here)) > 0:
		used = and(ready, here)
	case isLocal:
		used = and(last, here)
	case count(ready) == 0:
		used = last
	default:
		byNode := func(o one) bool { return slices.Contains(o.ForNodes, node) }
		byZone := func(o one) bool { return slices.Contains(o.ForZones, zone) }
		noNode := func(o one) bool { return len(o.ForNodes) == 0 }

		noZone := func(o one) bool { return len(o.ForZones) == 0 }
		used = ready
		if count(and(ready, noNode)) == 0 && count(and(ready, byNode)) > 0 {
			used = and(ready, byNode)
		} else if count(and(ready, noZone)) == 0 && count(and(ready, byZone)) > 0 {
			used = and(ready, byZone)
		}
	}

	var use []string
	for _, o := range left {
		if used(o) {
			use = append(use, fmt.Sprint(o.Endpoint, o.port))
		}
	}

	switch {
	case len(use) > 0:
		return use, cp.Serve
	case isLocal && count(ready)+count(last) > 0:
		return nil, cp.Drop
	}

	return nil, cp.Reject
}

func randomService(rnd *rand.Rand) cp.Service {
	pick := func(ss ...string) string { return ss[rnd.IntN(len(ss))] }
	s := cp.Service{
		Ports: []cp.ServicePort{
			{Name: "a", Port: 1, Protocol: cp.Protocol(pick("", "TCP"))},
			{Name: "b", Port: 2, Protocol: cp.UDP},
		},
		InternalPolicy: cp.TrafficPolicy(pick("", "Cluster", "Local")),
		ExternalPolicy: cp.TrafficPolicy(pick("", "Cluster", "Local")),
	}

	hints := rnd.IntN(4) // none, few, most, all
	for range rnd.IntN(4) {
		sl := &cp.EndpointSlice{IPv6: rnd.IntN(4) == 0}
		for _, name := range []string{"a", "b"} {
			if rnd.IntN(5) > 0 {
				sl.Ports = append(sl.Ports, cp.EndpointPort{
					Name:     name,
					Port:     uint16(rnd.IntN(3)),
					Protocol: cp.Protocol(pick("", "TCP", "UDP")),
				})
			}
		}

		for range rnd.IntN(5) {
			e := cp.Endpoint{
				Addr:        netip.AddrFrom4([4]byte{10, 0, 0, byte(1 + rnd.IntN(8))}),
				Node:        pick("n1", "n2", "n3", ""),
				Zone:        pick("z1", "z2"),
				Ready:       rnd.IntN(2) == 0,
				Serving:     rnd.IntN(3) > 0,
				Terminating: rnd.IntN(3) == 0,
			}
			if rnd.IntN(3) < hints {
				e.ForNodes = []string{pick("n1", "n2", "n3")}
			}

			if rnd.IntN(3) < hints {
				e.ForZones = []string{pick("z1", "z2", "z3"), "z4"}
			}

			sl.Endpoints = append(sl.Endpoints, e)
		}

		s.Slices = append(s.Slices, sl)
	}

	return s
}

func TestForAgainstReference(t *testing.T) {
	verdicts := map[cp.Verdict]int{}
	for seed := range scale.Seeds(t, 20000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		s := randomService(rnd)
		for _, from := range []cp.Origin{cp.ToVIP, cp.FromOutside, cp.FromInside} {
			for _, port := range []string{"a", "b"} {
				for _, node := range []string{"n1", ""} {
					use, none := s.For(port, false, node, "z1", from)
					want, verdict := referenceFor(s, port, false, node, "z1", from)

					var got []string
					for _, u := range use {
						got = append(got, fmt.Sprint(u.Endpoint, u.Port))
					}

					slices.Sort(got)
					slices.Sort(want)
					if none != verdict || !slices.Equal(got, want) {
						t.Fatalf("%+v\nport %s node %q from %d: got %d %v\nwant %d %v",
							s, port, node, from, none, got, verdict, want)
					}

					verdicts[none]++
				}
			}
		}
	}

	for v := cp.Serve; v <= cp.Reject; v++ {
		if verdicts[v] < 10 {
			t.Errorf("verdict %d came %d times only", v, verdicts[v])
		}
	}
}

func BenchmarkFor(b *testing.B) {
	for _, n := range []int{3, 100, 1000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			s := cp.Service{Ports: []cp.ServicePort{{Name: "p", Port: 80}}}
			for i := range n {
				if i%100 == 0 {
					s.Slices = append(s.Slices, &cp.EndpointSlice{Ports: []cp.EndpointPort{{Name: "p", Port: 8080}}})
				}
				sl := s.Slices[len(s.Slices)-1]
				sl.Endpoints = append(sl.Endpoints, cp.Endpoint{
					Addr:    netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}),
					Ready:   true,
					Serving: true,
				})
			}

			b.ReportAllocs()
			for b.Loop() {
				if use, _ := s.For("p", false, "n", "z", cp.ToVIP); len(use) != n {
					b.Fatal(len(use))
				}
			}
		})
	}
}
