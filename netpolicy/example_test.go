package netpolicy_test

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// This example loads a NetworkPolicy manifest and checks which pods may connect to the database.
func Example() {
	objects, err := netpolicy.Decode(strings.NewReader(`{
		"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
		"metadata": {"name": "db", "namespace": "shop"},
		"spec": {
			"podSelector": {"matchLabels": {"app": "db"}},
			"ingress": [{
				"from":  [{"podSelector": {"matchLabels": {"app": "web"}}}],
				"ports": [{"port": "sql"}]
			}]
		}}`))

	if err != nil {
		fmt.Println(err)
		return
	}

	addr := func(s string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(s)} }
	policies, err := netpolicy.New(netpolicy.World{
		Namespaces: []clusterparts.Namespace{{Name: "shop"}},
		Pods: []clusterparts.Pod{
			{Namespace: "shop", Name: "db-0", Labels: clusterparts.Labels{"app": "db"}, Addrs: addr("10.0.0.1"),
				Ports: []clusterparts.PodPort{{Name: "sql", Port: 5432}}},
			{Namespace: "shop", Name: "web-0", Labels: clusterparts.Labels{"app": "web"}, Addrs: addr("10.0.0.2")},
			{Namespace: "shop", Name: "cron-0", Labels: clusterparts.Labels{"app": "cron"}, Addrs: addr("10.0.0.3")},
		},
	}, objects)

	if err != nil {
		fmt.Println(err)
		return
	}

	for _, client := range []string{"10.0.0.2:40000", "10.0.0.3:40000"} {
		flow := netpolicy.Flow{Src: netip.MustParseAddrPort(client), Dst: netip.MustParseAddrPort("10.0.0.1:5432")}
		fmt.Println(policies.Allowed(flow).Allow)
		fmt.Print(policies.Explain(flow))
	}
	// Output:
	// true
	// TCP from pod shop/web-0 (10.0.0.2) to pod shop/db-0 (10.0.0.1:5432): allowed
	//   egress: allowed: no policy isolates the source in this direction
	//   ingress: allowed by NetworkPolicy shop/db ingress[0]
	// false
	// TCP from pod shop/cron-0 (10.0.0.3) to pod shop/db-0 (10.0.0.1:5432): denied
	//   egress: allowed: no policy isolates the source in this direction
	//   ingress: denied: the destination is isolated by NetworkPolicy shop/db, and no rule fits
}

// A Tracker takes incremental updates and provides snapshots of the policies.
func ExampleTracker() {
	tracker, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
	if err != nil {
		fmt.Println(err)
		return
	}

	pod := clusterparts.Pod{Namespace: "shop", Name: "web-0", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}}
	everything, _ := clusterparts.ParseSelector("")
	_ = tracker.SetNamespace(clusterparts.Namespace{Name: "shop"})
	_ = tracker.SetPod(pod)
	_ = tracker.Sync(1)
	before := tracker.Policies()
	_ = tracker.SetPolicy(netpolicy.NetworkPolicy{Namespace: "shop", Name: "closed", PodSelector: everything})
	_ = tracker.Sync(2)

	flow := netpolicy.Flow{Src: netip.MustParseAddrPort("8.8.8.8:1234"), Dst: netip.MustParseAddrPort("10.0.0.2:80")}
	fmt.Println(before.Revision(), before.Allowed(flow).Ingress)
	fmt.Println(tracker.Policies().Revision(), tracker.Policies().Allowed(flow).Ingress)
	// Output:
	// 1 not isolated
	// 2 isolated (NetworkPolicy shop/closed)
}

// A ClusterPolicy restricts an app's egress to one domain name. Your DNS resolver reports the name's addresses by
// calling Resolved.
func ExampleTracker_Resolved() {
	objects, err := netpolicy.Decode(strings.NewReader(`{
		"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy",
		"metadata": {"name": "mail"},
		"spec": {
			"tier": "Admin", "priority": 10,
			"subject": {"pods": {"podSelector": {"matchLabels": {"app": "mail"}}}},
			"egress": [
				{"action": "Accept", "to": [{"domainNames": ["*.example.org"]}]},
				{"action": "Deny", "to": [{"networks": ["0.0.0.0/0", "::/0"]}]}
			]
		}}`))

	if err != nil {
		fmt.Println(err)
		return
	}

	tracker, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
	if err != nil {
		fmt.Println(err)
		return
	}

	_ = tracker.SetNamespace(clusterparts.Namespace{Name: "shop"})
	_ = tracker.SetPod(clusterparts.Pod{
		Namespace: "shop",
		Name:      "mail-0",
		Labels:    clusterparts.Labels{"app": "mail"},
		Addrs:     []netip.Addr{netip.MustParseAddr("10.0.0.2")},
	})

	_ = tracker.SetClusterPolicy(objects.ClusterPolicies[0])

	flow := netpolicy.Flow{Src: netip.MustParseAddrPort("10.0.0.2:1234"), Dst: netip.MustParseAddrPort("192.0.2.7:25")}
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	fmt.Println(tracker.Policies().Allowed(flow).Egress)
	_ = tracker.Resolved(noon, "mx.example.org.", []netip.Addr{netip.MustParseAddr("192.0.2.7")}, time.Minute)
	fmt.Println(tracker.Policies().Allowed(flow).Egress)
	tracker.Expire(noon.Add(time.Minute))
	fmt.Println(tracker.Policies().Allowed(flow).Egress)
	// Output:
	// denied by rule (Admin ClusterNetworkPolicy mail egress[1])
	// rule (Admin ClusterNetworkPolicy mail egress[0])
	// denied by rule (Admin ClusterNetworkPolicy mail egress[1])
}

// Compile lets you inspect the rules before you apply them. Their number is the same for one policy as for ten
// thousand.
func ExamplePolicies_Compile() {
	policies, err := netpolicy.New(netpolicy.World{}, netpolicy.Objects{})
	if err != nil {
		fmt.Println(err)
		return
	}
	plan := policies.Compile(netpolicy.Target{Node: "n1"})
	// Every plan has these two elements.
	fmt.Println(plan.Elements(), strings.Contains(plan.String(), "chain forward: filter forward 0"))
	// Output: 2 true
}
