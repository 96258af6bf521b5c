//go:build ignore

// Generate writes the JSON files of this directory into the current directory. See README.md.
package main

import (
	"encoding/json"
	"net/netip"
	"os"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
)

func main() {
	p := must(service.NewPool(service.PoolConfig{Seed: 1, Ports: [2]uint16{30000, 32767},
		Prefixes: prefixes("10.96.0.0/16", "fd96::/64"), Retired: prefixes("10.95.0.0/24")}))
	must(p.Take("shop/web"))
	must(p.TakeFamily("shop/web", true))
	must(p.TakePort("shop/web"))
	must(0, p.TakeClaim(service.Claim{Owner: "shop/web", Port: 30000}))
	must(0, p.TakeAddr("kube-system/dns", netip.MustParseAddr("10.96.0.10")))
	must(0, p.TakeAddr("shop/retired", netip.MustParseAddr("10.95.0.7")))
	must(0, p.SetClaim(service.Claim{Owner: `"committed" <é>`, Addr: netip.MustParseAddr("fd96::ffff:ffff:ffff:ffff")}))
	writeSnapshot("addresses", p)

	p = must(service.NewPool(service.PoolConfig{Seed: 1, Ports: [2]uint16{1, 65535}}))
	must(p.TakePort("any"))
	must(0, p.TakeClaim(service.Claim{Owner: "first", Port: 1}))
	must(0, p.TakeClaim(service.Claim{Owner: "last", Port: 65535}))
	writeSnapshot("ports", p)

	for name, cfg := range map[string]service.PoolConfig{
		"prefixes4": {Seed: 1, Prefixes: prefixes("10.244.0.0/16"), PrefixBits: 24},
		"prefixes6": {Seed: 1, Prefixes: prefixes("fd00::/16"), PrefixBits: 64},
	} {
		p = must(service.NewPool(cfg))
		must(p.TakePrefix("node-1"))
		must(0, p.TakeClaim(service.Claim{
			Owner:  "node-2",
			Prefix: netip.PrefixFrom(cfg.Prefixes[0].Addr(), cfg.PrefixBits),
		}))
		writeSnapshot(name, p)
	}

	p = must(service.NewPool(service.PoolConfig{Seed: 1, Prefixes: prefixes("203.0.113.7/32", "2001:db8::/127")}))
	writeSnapshot("empty", p)
	balancers := service.LoadBalancers{Pools: map[string]*service.Pool{"": p}}
	must(balancers.Assign(clusterparts.Service{Namespace: "shop", Name: "web", Type: clusterparts.TypeLoadBalancer,
		FamilyPolicy: clusterparts.RequireDualStack}))
	writeSnapshot("loadbalancers", p)
}

func writeSnapshot(name string, p *service.Pool) {
	must(0, os.WriteFile(name+".json", append(must(json.Marshal(p.Snapshot())), '\n'), 0o644))
}

func prefixes(all ...string) (parsed []netip.Prefix) {
	for _, s := range all {
		parsed = append(parsed, netip.MustParsePrefix(s))
	}
	return parsed
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
