package service

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func newTestBalancers(t *testing.T, pools map[string][]string) *LoadBalancers {
	t.Helper()
	b := &LoadBalancers{Pools: map[string]*Pool{}}
	for class, ranges := range pools {
		var cfg PoolConfig
		for _, r := range ranges {
			cfg.Prefixes = append(cfg.Prefixes, netip.MustParsePrefix(r))
		}
		p, err := NewPool(cfg)
		if err != nil {
			t.Fatal(err)
		}
		b.Pools[class] = p
	}

	return b
}

func TestLoadBalancers(t *testing.T) {
	b := newTestBalancers(t, map[string][]string{
		"":                   {"192.0.2.0/24", "2001:db8::/64"},
		"example.com/inside": {"10.9.0.0/30"},
	})
	const inside, foreign = "example.com/inside", "example.com/foreign"

	is := func(s clusterparts.Service, want ...string) bool { // addresses, or prefixes for any of theirs
		return slices.EqualFunc(s.LoadBalancerIPs, want, func(a netip.Addr, want string) bool {
			p, err := netip.ParsePrefix(want)
			return a.String() == want || err == nil && p.Contains(a)
		})
	}

	web := clusterparts.Service{Namespace: "default", Name: "web", Type: clusterparts.TypeLoadBalancer}
	var last clusterparts.Service
	step := func(what string, f func(*clusterparts.Service), want ...string) {
		t.Helper()
		s := last
		f(&s)

		got, err := b.Assign(s)
		if err != nil || !is(got, want...) {
			t.Fatalf("%s: %v, %v, want %v", what, got.LoadBalancerIPs, err, want)
		}

		again, err := b.Assign(got)
		if err != nil || !slices.Equal(again.LoadBalancerIPs, got.LoadBalancerIPs) {
			t.Fatalf("%s: then %v, %v, want %v again", what, again.LoadBalancerIPs, err, got.LoadBalancerIPs)
		}

		held := 0
		for _, p := range b.Pools {
			held += p.Stats().Addrs
		}

		if got.LoadBalancerClass != foreign && held != len(want) {
			t.Fatalf("%s: %d addresses are held, want %d", what, held, len(want))
		}

		last = got
	}

	ask := func(s *clusterparts.Service, addrs ...string) {
		s.LoadBalancerIPs = nil
		for _, a := range addrs {
			s.LoadBalancerIPs = append(s.LoadBalancerIPs, netip.MustParseAddr(a))
		}
	}

	step("first", func(s *clusterparts.Service) { *s = web }, "192.0.2.0/24")
	step("another address", func(s *clusterparts.Service) { ask(s, "192.0.2.7") }, "192.0.2.7")
	step("the result was not kept", func(s *clusterparts.Service) { ask(s) }, "192.0.2.7")
	step("dual stack", func(s *clusterparts.Service) { s.FamilyPolicy = clusterparts.RequireDualStack }, "192.0.2.7",
		"2001:db8::/64")

	step("IPv6 first", func(s *clusterparts.Service) {
		s.Families = []clusterparts.Family{clusterparts.IPv6, clusterparts.IPv4}
		ask(s, "2001:db8::7")
	}, "2001:db8::7", "192.0.2.7")

	step("IPv6 alone", func(s *clusterparts.Service) { s.Families, s.FamilyPolicy = s.Families[:1], "" }, "2001:db8::7")
	step("as its VIP", func(s *clusterparts.Service) {
		s.Families, s.VIPs = nil, []netip.Addr{netip.MustParseAddr("10.96.0.1")}
	}, "192.0.2.0/24")

	step("another class, which has IPv4 only", func(s *clusterparts.Service) {
		s.LoadBalancerClass, s.FamilyPolicy = inside, clusterparts.PreferDualStack
	}, "10.9.0.0/30")

	step("no load balancer", func(s *clusterparts.Service) {
		s.Type, s.LoadBalancerClass = clusterparts.TypeClusterIP, ""
	})

	step("a class that is not ours", func(s *clusterparts.Service) {
		s.Type, s.LoadBalancerClass = clusterparts.TypeLoadBalancer, foreign
		ask(s, "192.0.2.9")
	}, "192.0.2.9")

	for class, p := range b.Pools {
		if n := p.Stats().Addrs; n != 0 {
			t.Errorf("pool %q still holds %d", class, n)
		}
	}

	// Requests that cannot be satisfied.
	other := web
	other.Name, other.LoadBalancerIPs = "other", []netip.Addr{netip.MustParseAddr("192.0.2.7")}
	if _, err := b.Assign(other); err != nil {
		t.Fatal(err)
	}

	have, err := b.Assign(web)
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		ask  string
		want error
	}{{"192.0.2.7", ErrTaken}, {"198.51.100.1", ErrOutside}} {
		s := have
		ask(&s, c.ask)
		got, err := b.Assign(s)
		if !errors.Is(err, c.want) || !slices.Equal(got.LoadBalancerIPs, have.LoadBalancerIPs) {
			t.Errorf("%s: %v, %v, want %v and what it had: %v",
				c.ask, got.LoadBalancerIPs, err, c.want, have.LoadBalancerIPs)
		}
	}

	need := web
	need.Name, need.LoadBalancerClass, need.FamilyPolicy = "need", inside, clusterparts.RequireDualStack
	if got, err := b.Assign(need); !errors.Is(err, ErrOutside) || len(got.LoadBalancerIPs) > 0 ||
		b.Pools[inside].Stats().Addrs != 0 {
		t.Errorf("both families of a pool with one: %v, %v", got.LoadBalancerIPs, err)
	}

	for _, key := range []string{"default/web", "default/other", "default/web"} {
		if err := b.Delete(key); err != nil {
			t.Error(err)
		}
	}

	if n := b.Pools[""].Stats().Addrs; n != 0 {
		t.Errorf("%d held after Delete", n)
	}
}

// No two services ever share an address, and the pools hold exactly the assigned addresses.
func TestLoadBalancersRandom(t *testing.T) {
	for seed := range scale.Seeds(t, 1) {
		checkRandomAssignments(t, rand.New(rand.NewPCG(7, seed)))
	}
}

func checkRandomAssignments(t *testing.T, rng *rand.Rand) {
	b := newTestBalancers(t, map[string][]string{"": {"192.0.2.0/28", "2001:db8::/124"}, "x": {"10.9.0.0/29"}})
	have := map[string]clusterparts.Service{}
	for step := range min(20000, scale.N(20000)) {
		s := clusterparts.Service{Namespace: "n", Name: fmt.Sprint(rng.IntN(20))}
		if rng.IntN(4) == 0 {
			b.Delete(s.Key())
			delete(have, s.Key())
			continue
		}

		if old, ok := have[s.Key()]; ok && rng.IntN(2) == 0 {
			s.LoadBalancerIPs = old.LoadBalancerIPs
		} else if rng.IntN(2) == 0 {
			s.LoadBalancerIPs = []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(rng.IntN(16))})}
		}

		s.Type = clusterparts.TypeLoadBalancer
		s.LoadBalancerClass = []string{"", "", "x"}[rng.IntN(3)]
		s.FamilyPolicy = []clusterparts.FamilyPolicy{
			"", clusterparts.PreferDualStack, clusterparts.RequireDualStack,
		}[rng.IntN(3)]
		have[s.Key()], _ = b.Assign(s)

		owner := map[netip.Addr]string{}
		for key, s := range have {
			for _, a := range s.LoadBalancerIPs {
				if owner[a] != "" {
					t.Fatalf("step %d: %s and %s have %s", step, owner[a], key, a)
				}
				owner[a] = key
			}
		}

		held := 0
		for _, p := range b.Pools {
			for _, c := range p.Snapshot() {
				held++
				if owner[c.Addr] != c.Owner {
					t.Fatalf("step %d: %s is held by %s, and %q has it", step, c.Addr, c.Owner, owner[c.Addr])
				}
			}
		}

		if held != len(owner) {
			t.Fatalf("step %d: %d held, services have %d", step, held, len(owner))
		}
	}
}

func TestLoadBalancersHonourRequests(t *testing.T) {
	const ips, pool = "metadata.annotations[metallb.io/loadBalancerIPs]",
		"metadata.annotations[metallb.io/address-pool]"
	for _, c := range []struct{ annotations, spec, want string }{
		{"", `,"loadBalancerIP":"192.0.2.50"`, "[192.0.2.50]"},
		{"", `,"loadBalancerIP":"2001:db8::5"`, "[2001:db8::5]"},
		{"", `,"loadBalancerIP":"10.9.0.1"`, "[10.9.0.1]"},
		{"", `,"loadBalancerIP":"10.0.0.1"`, "spec.loadBalancerIP"},
		{"", `,"loadBalancerIP":"x"`, "spec.loadBalancerIP"},
		{"", `,"loadBalancerIP":"2001:db8::5","clusterIP":"10.96.0.1"`, "spec.loadBalancerIP"},
		{`"metallb.universe.tf/loadBalancerIPs":"192.0.2.50"`, "", "[192.0.2.50]"},
		{`"metallb.io/loadBalancerIPs":"192.0.2.50, 2001:db8::5"`, `,"ipFamilyPolicy":"RequireDualStack"`, "[192.0.2.50 2001:db8::5]"},
		{`"metallb.io/loadBalancerIPs":"192.0.2.50,fd00::5"`, `,"ipFamilyPolicy":"PreferDualStack"`, ips},
		{`"metallb.io/loadBalancerIPs":"192.0.2.50,192.0.2.51"`, "", ips},
		{`"metallb.io/loadBalancerIPs":"192.0.2.50"`, `,"loadBalancerIP":"192.0.2.50"`, ips},
		{`"metallb.io/address-pool":"inside"`, "", "[10.9.0.1]"},
		{`"metallb.io/address-pool":"other"`, "", pool},
	} {
		b := newTestBalancers(t, map[string][]string{"": {"192.0.2.0/24", "2001:db8::/64"}})
		b.NamedPools = map[string]*Pool{"inside": newTestPool(t, "10.9.0.1/32")}
		s := decodeService(t, "web", c.annotations, localBalancer+c.spec)
		s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("192.0.2.9")}
		s, err := b.Assign(s)

		got := fmt.Sprint(s.LoadBalancerIPs)
		if err != nil && got == "[192.0.2.9]" { // a rejected request leaves the present address
			got = rejectedPath(err)
		}

		held := b.Pools[""].Stats().Addrs + b.NamedPools["inside"].Stats().Addrs
		if got != c.want || held != len(s.LoadBalancerIPs) {
			t.Errorf("%s%s: %s with %d claims, want %s (%v)", c.annotations, c.spec, got, held, c.want, err)
		}
	}
}

func TestLoadBalancersShareAddress(t *testing.T) {
	b := newTestBalancers(t, map[string][]string{"": {"192.0.2.0/24"}})
	const tcp, udp, fixed = `"ports":[{"port":53}]`, `"ports":[{"port":53,"protocol":"UDP"}]`,
		`,"loadBalancerIP":"192.0.2.3"`

	assign := func(name, key, spec string, wantErr error, wantShared bool) {
		t.Helper()
		s, err := b.Assign(decodeService(t, name, `"metallb.io/allow-shared-ip":"`+key+`"`,
			`"type":"LoadBalancer",`+spec))
		if !errors.Is(err, wantErr) || (fmt.Sprint(s.LoadBalancerIPs) == "[192.0.2.3]") != wantShared {
			t.Fatalf("%s with key %q: %v, %v", name, key, s.LoadBalancerIPs, err)
		}
	}

	assign("tcp", "", tcp+fixed, nil, true)
	assign("udp", "dns", udp+fixed, ErrTaken, false)
	assign("tcp", "dns", tcp+fixed, nil, true)
	assign("udp", "other", udp+fixed, ErrTaken, false)
	assign("udp", "dns", udp+fixed+`,"externalTrafficPolicy":"Local"`, ErrTaken, false)
	assign("udp", "dns", udp, nil, true)
	assign("twin", "dns", tcp+fixed, ErrTaken, false)
	assign("udp", "", udp+fixed, ErrTaken, true)

	b = &LoadBalancers{Pools: b.Pools} // a restart that keeps the claims
	assign("udp", "dns", udp+fixed, nil, true)
	assign("tcp", "dns", tcp+fixed, nil, true)
	assign("twin", "dns", tcp, nil, false)
	must(t, b.Delete("default/tcp"))
	assign("web", "", httpPort+fixed, ErrTaken, false)
	assign("udp", "", udp+fixed, nil, true)
	must(t, errors.Join(b.Delete("default/udp"), b.Delete("default/twin")))
	if left := b.Pools[""].Snapshot(); len(left) > 0 {
		t.Errorf("claims are left: %v", left)
	}
}
