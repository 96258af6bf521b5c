package netpolicy_test

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// shop has a database, two web servers and a job, under a policy for the database.
func shop(clients string) *netpolicy.Policies {
	world := netpolicy.World{Namespaces: []clusterparts.Namespace{{Name: "shop"}}}
	for i, name := range []string{"db-0", "web-0", "web-1", "cron-0"} {
		app, _, _ := strings.Cut(name, "-")
		world.Pods = append(world.Pods, clusterparts.Pod{
			Namespace: "shop",
			Name:      name,
			Labels:    clusterparts.Labels{"app": app},
			Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})},
		})
	}

	objects, err := netpolicy.Decode(strings.NewReader(`{
		"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "db", "namespace": "shop"},
		"spec": {
			"podSelector": {"matchLabels": {"app": "db"}},
			"ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "` + clients + `"}}}], "ports": [{"port": 5432}]}]
		}}`))
	if err != nil {
		panic(err)
	}

	policies, err := netpolicy.New(world, objects)
	if err != nil {
		panic(err)
	}

	return policies
}

// Diff shows which connections a change would allow or deny, before you apply it.
func ExampleDiff() {
	opened, closed := netpolicy.Diff(shop("web"), shop("cron"))
	fmt.Println("opened", opened)
	fmt.Println("closed", closed)
	// Output:
	// opened [shop/cron-0 > shop/db-0: 5432/TCP]
	// closed [shop/web-0, shop/web-1 > shop/db-0: 5432/TCP]
}

func ExamplePolicies_Matrix() {
	fmt.Print(shop("web").Matrix())
	// Output:
	//   1 2 3 4
	// 1 . - + +  shop/cron-0
	// 2 + . + +  shop/db-0
	// 3 + a + +  shop/web-0, shop/web-1
	// 4 + - + .  all addresses
	//
	// - no port
	// + every port
	// . not for policies to say
	// a 5432/TCP
}

// Lint finds policies that are valid but probably wrong, such as one with a misspelled label.
func ExamplePolicies_Lint() {
	for _, finding := range shop("wbe").Lint() {
		fmt.Println(finding)
	}
	// Output: NetworkPolicy shop/db ingress[0]: chooses nobody (namespace shop pods app=wbe)
}

// Diff shows the kernel updates that a policy change needs. Only set elements change, never rules.
func ExamplePlan_Diff() {
	before, after := shop("web").Compile(netpolicy.Target{}), shop("cron").Compile(netpolicy.Target{})
	fmt.Print(before.Diff(after))
	fmt.Printf("%q\n", after.Diff(after))
	// Output:
	// - identity4 10.0.0.2 : 0 . 0 . 2055211378
	// - identity4 10.0.0.3 : 0 . 0 . 2055211378
	// - identity4 10.0.0.4 : 0 . 0 . 1553988978
	// + identity4 10.0.0.2 : 0 . 0 . 1553988978
	// + identity4 10.0.0.3 : 0 . 0 . 1553988978
	// + identity4 10.0.0.4 : 0 . 0 . 144193729
	// - pairs 2055211378 . 3232123697 : 0 . 0 . 509146525
	// + pairs 144193729 . 3232123697 : 0 . 0 . 509146525
	// ""
}
