package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

func addrRanges(t *testing.T, texts ...string) (all []AddrRange) {
	t.Helper()
	for _, text := range texts {
		r, err := ParseAddrRange(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, r)
	}
	return all
}

func poolOfRanges(t *testing.T, cfg PoolConfig) *Pool {
	t.Helper()
	p, err := NewPool(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPoolGivesEachAddressOfARange(t *testing.T) {
	for text, size := range map[string]int{
		"192.0.2.100-192.0.2.250":         151,
		"192.0.2.7 - 192.0.2.7":           1,
		"127.255.255.250-128.0.0.5":       12,
		"255.255.255.253-255.255.255.255": 3,
		"2001:db8::fff0-2001:db8::1:10":   33,
	} {
		ranges := addrRanges(t, text)
		p, r := poolOfRanges(t, PoolConfig{Ranges: ranges}), ranges[0]
		for _, outside := range []netip.Addr{r.First.Prev(), r.Last.Next()} {
			if err := p.TakeAddr("outside", outside); outside.IsValid() && !errors.Is(err, ErrOutside) {
				t.Errorf("%s: taking %v: %v", text, outside, err)
			}
		}

		var taken []netip.Addr
		for i := range size {
			a, err := p.Take(fmt.Sprint("owner-", i))
			if err != nil {
				t.Fatalf("%s: address %d: %v", text, i, err)
			}
			taken = append(taken, a)
		}
		if _, err := p.Take("late"); !errors.Is(err, ErrExhausted) {
			t.Errorf("%s: a full pool: %v", text, err)
		}
		if size > 16 && taken[size-16] != r.First {
			t.Errorf("%s: the static band is not used last: %v", text, taken)
		}

		slices.SortFunc(taken, netip.Addr.Compare)
		if len(slices.Compact(taken)) != size || taken[0] != r.First || taken[size-1] != r.Last {
			t.Errorf("%s gives %v", text, taken)
		}

		retired := poolOfRanges(t, PoolConfig{RetiredRanges: ranges})
		if _, err := retired.Take("new"); !errors.Is(err, ErrOutside) {
			t.Errorf("%s, retired: %v", text, err)
		}
		if err := retired.Restore(p.Snapshot()); err != nil {
			t.Errorf("%s, retired: %v", text, err)
		}
	}
}

func TestPoolOfHugeRanges(t *testing.T) {
	const allOfIPv6 = "::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"
	for _, r := range addrRanges(t, "0.0.0.0-255.255.255.255", allOfIPv6, "fd00::5-fd01::") {
		p := poolOfRanges(t, PoolConfig{Ranges: []AddrRange{r}})
		a, err := p.Take("any")
		if err := errors.Join(err, p.TakeAddr("last", r.Last)); err != nil || !r.contains(a) {
			t.Errorf("%v gives %v, %v", r, a, err)
		}
	}
}

func TestPoolRejectsBadRanges(t *testing.T) {
	for _, text := range []string{
		"", "10.0.0.1", "10.0.0.0/24", "10.0.0.9-10.0.0.1", "10.0.0.1-fd00::1", "10.0.0.1-9",
	} {
		if r, err := ParseAddrRange(text); err == nil {
			t.Errorf("%q parses as %v", text, r)
		}
	}

	lan := addrRanges(t, "192.0.2.100-192.0.2.250")
	for path, cfg := range map[string]PoolConfig{
		"Ranges[0]":        {Ranges: []AddrRange{{}}},
		"RetiredRanges[0]": {RetiredRanges: []AddrRange{{lan[0].Last, lan[0].First}}},
		"PrefixBits":       {Ranges: lan, PrefixBits: 30},
	} {
		_, err := NewPool(cfg)
		if field, _ := errors.AsType[*clusterparts.FieldError](err); field == nil || field.Path != path {
			t.Errorf("%s: %v", path, err)
		}
	}

	others := poolOfRanges(t, PoolConfig{Ranges: lan}).Ranges("the LAN")
	adjacent := addrRanges(t, "192.0.2.1-192.0.2.99", "192.0.2.251-192.0.2.254")
	poolOfRanges(t, PoolConfig{Ranges: adjacent, Others: others})
	for i, cfg := range []PoolConfig{
		{Ranges: addrRanges(t, "192.0.2.1-192.0.2.100"), Others: others},
		{Ranges: addrRanges(t, "192.0.2.250-192.0.2.254"), RetiredRanges: lan},
		{Ranges: lan, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.0.2.248/29")}},
	} {
		_, err := NewPool(cfg)
		if _, overlaps := errors.AsType[*OverlapError](err); !overlaps {
			t.Errorf("config %d: %v", i, err)
		}
	}
}

func TestAddrRangeInJSON(t *testing.T) {
	const text = `["192.0.2.100-192.0.2.250",""]`
	var ranges []AddrRange
	if err := json.Unmarshal([]byte(text), &ranges); err != nil {
		t.Fatal(err)
	}
	if again, err := json.Marshal(ranges); err != nil || string(again) != text {
		t.Errorf("%s, %v", again, err)
	}
}

func TestPoolsKeepNoArgument(t *testing.T) {
	cfg := PoolConfig{
		Prefixes: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/24")},
		Retired:  []netip.Prefix{netip.MustParsePrefix("10.97.0.0/24")},
		Ranges:   addrRanges(t, "192.0.2.100-192.0.2.250"),
		Others:   []Range{{"pods", netip.MustParsePrefix("10.244.0.0/16")}},
		Ports:    [2]uint16{30000, 30100},
	}
	pool := poolOfRanges(t, cfg)
	claims := []Claim{{Owner: "a", Addr: cfg.Ranges[0].First}}
	if err := pool.Restore(claims); err != nil {
		t.Fatal(err)
	}

	s := aliastest.Fill(clusterparts.Service{
		Namespace: "a", Name: "b", Type: clusterparts.TypeLoadBalancer, Ports: []clusterparts.ServicePort{{Port: 80}},
		VIPs:            []netip.Addr{netip.MustParseAddr("10.96.0.5")},
		Families:        []clusterparts.Family{clusterparts.IPv4},
		LoadBalancerIPs: []netip.Addr{cfg.Ranges[0].Last},
		Annotations:     map[string]string{AnnotationAllowSharedIP: "shared"},
	}, 1, clusterparts.Service.Validate)
	balancers := &LoadBalancers{Pools: map[string]*Pool{"": pool}}
	assigned, err := balancers.Assign(s)
	if err != nil {
		t.Fatal(err)
	}

	for _, value := range []any{cfg, claims, s, assigned, pool.Snapshot(), pool.Held("a"), pool.Ranges("a")} {
		if paths := aliastest.Shared(balancers, value); len(paths) > 0 {
			t.Errorf("%T is shared: %v", value, paths)
		}
	}
}

func TestAllocationSharesNothingWithItsArgument(t *testing.T) {
	pool := poolOfRanges(t, PoolConfig{Ranges: addrRanges(t, "10.96.0.5-10.96.0.9"), Ports: [2]uint16{30000, 30100}})
	allocator := Allocator{ClusterIPs: pool}
	s := clusterparts.Service{
		Namespace: "a", Name: "b", Type: clusterparts.TypeNodePort, Ports: []clusterparts.ServicePort{{Port: 80}},
		Labels: clusterparts.Labels{"a": "b"}, Selector: clusterparts.Labels{"a": "b"},
	}

	created, err := allocator.Create(s)
	if err != nil {
		t.Fatal(err)
	}
	created.Commit()

	updated, err := allocator.Update(created.Service, s)
	if err != nil {
		t.Fatal(err)
	}

	paths := slices.Concat(aliastest.Shared([]any{created, updated}, s),
		aliastest.Shared([]any{updated, allocator.Delete(created.Service)}, created.Service))
	if len(paths) > 0 {
		t.Errorf("shared: %v", paths)
	}
}
