package service_test

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
)

// A Tracker computes a service's endpoints from the pods that it selects.
func ExampleTracker() {
	tracker, err := service.NewTracker(service.TrackerConfig{})
	if err != nil {
		panic(err)
	}

	tracker.SetService(clusterparts.Service{
		Namespace: "shop", Name: "web",
		Selector: clusterparts.Labels{"app": "web"},
		VIPs:     []netip.Addr{netip.MustParseAddr("10.96.0.10")},
		Ports:    []clusterparts.ServicePort{{Port: 80, TargetPort: 8080}},
	})

	for i, ready := range []bool{true, true, false} {
		tracker.SetPod(clusterparts.Pod{
			Namespace: "shop", Name: fmt.Sprintf("web-%d", i), Node: "n1", Ready: ready,
			Labels: clusterparts.Labels{"app": "web"},
			Addrs:  []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})},
		})
	}

	tracker.Sync(0) // the input is complete; the watches start to publish

	all, err := clusterparts.Collect(context.Background(), tracker.Watch)
	if err != nil {
		panic(err)
	}
	use, _ := all["shop/web"].For("", false, "n1", "", clusterparts.ToVIP)
	for _, t := range use {
		fmt.Println(t.Pod, netip.AddrPortFrom(t.Addr, t.Port))
	}
	// Output:
	// web-0 10.0.0.1:8080
	// web-1 10.0.0.2:8080
}

// A pool allocates an address to each service, and finds leaks.
func ExamplePool() {
	pool, err := service.NewPool(service.PoolConfig{
		Prefixes: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/24")},
		Ports:    [2]uint16{30000, 32767},
		Seed:     1, // makes the example deterministic
	})
	if err != nil {
		panic(err)
	}

	if err := pool.TakeAddr("kube-system/dns", netip.MustParseAddr("10.96.0.10")); err != nil { // in the static band
		panic(err)
	}

	vip, err := pool.Take("shop/web")
	if err != nil {
		panic(err)
	}

	again, _ := pool.Take("shop/web")
	fmt.Println(vip == again, vip.Compare(netip.MustParseAddr("10.96.0.16")) > 0)
	fmt.Println(pool.TakeAddr("shop/other", netip.MustParseAddr("10.96.0.10")))

	live := []service.Claim{{Owner: "kube-system/dns", Addr: netip.MustParseAddr("10.96.0.10")}}
	for range 3 {
		fmt.Println(len(pool.Repair(live)), "leak")
	}
	fmt.Println(len(pool.Held("shop/web")), "held")
	// Output:
	// true true
	// service: 10.96.0.10 for shop/other: 10.96.0.10 is held by kube-system/dns
	// 1 leak
	// 1 leak
	// 1 leak
	// 0 held
}

// Load-balancer addresses come from the pool of a service's class; service/announce answers for them on the network.
func ExampleLoadBalancers() {
	pool := func(prefix string) *service.Pool {
		p, err := service.NewPool(service.PoolConfig{Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}})
		if err != nil {
			panic(err)
		}
		return p
	}

	balancers := service.LoadBalancers{Pools: map[string]*service.Pool{
		"":                   pool("203.0.113.0/30"), // two addresses
		"example.com/inside": pool("10.9.0.0/24"),
	}}
	web := clusterparts.Service{
		Namespace: "shop", Name: "web", Type: clusterparts.TypeLoadBalancer,
		LoadBalancerIPs: []netip.Addr{netip.MustParseAddr("203.0.113.2")}, // requested, or held before a restart
	}
	web, err := balancers.Assign(web)
	fmt.Println(web.LoadBalancerIPs, err)
	api, err := balancers.Assign(clusterparts.Service{
		Namespace: "shop",
		Name:      "api",
		Type:      clusterparts.TypeLoadBalancer,
	})

	fmt.Println(api.LoadBalancerIPs, err)
	// Output:
	// [203.0.113.2] <nil>
	// [203.0.113.1] <nil>
}

func ExampleAllocator() {
	pool, err := service.NewPool(service.PoolConfig{
		Prefixes: []netip.Prefix{netip.MustParsePrefix("10.96.0.1/32")},
		Ports:    [2]uint16{30080, 30080},
	})
	if err != nil {
		panic(err)
	}

	allocator := service.Allocator{ClusterIPs: pool}
	web := clusterparts.Service{
		Namespace: "shop",
		Name:      "web",
		Type:      clusterparts.TypeNodePort,
		Ports:     []clusterparts.ServicePort{{Port: 80}},
	}

	created, err := allocator.Create(web)
	if err != nil {
		panic(err)
	}
	defer created.Rollback()

	stored := created.Service // write it to the store here
	created.Commit()
	fmt.Println(stored.Families, stored.VIPs, stored.Ports[0].NodePort)

	web.VIPs = []netip.Addr{netip.MustParseAddr("10.96.0.2")}
	_, err = allocator.Update(stored, web)
	fmt.Println(err)
	// Output:
	// [IPv4] [10.96.0.1] 30080
	// Service shop/web: spec.clusterIPs[0]: must stay 10.96.0.1
}
