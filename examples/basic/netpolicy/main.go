// This program lets only the web pods reach a database, and asks which connections that policy allows. It sends no
// packet. To enforce the decisions with nftables, which needs privileges, see [netpolicy.Enforcer].
package main

import (
	"fmt"
	"log"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

var podAddrs = map[string]netip.Addr{
	"web":   netip.MustParseAddr("10.1.0.2"),
	"batch": netip.MustParseAddr("10.1.0.3"),
	"db":    netip.MustParseAddr("10.1.0.4"),
}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	tracker, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
	if err != nil {
		return err
	}

	// Set every namespace that has pods, or else rules that need its labels fail closed for those pods.
	if err := tracker.SetNamespace(clusterparts.Namespace{Name: "shop"}); err != nil {
		return fmt.Errorf("adding the namespace: %w", err)
	}

	for name, addr := range podAddrs {
		err := tracker.SetPod(clusterparts.Pod{
			Namespace: "shop",
			Name:      name,
			Labels:    clusterparts.Labels{"app": name},
			Addrs:     []netip.Addr{addr},
		})
		if err != nil {
			return fmt.Errorf("adding pod %s: %w", name, err)
		}
	}

	if err := protectDatabase(tracker); err != nil {
		return fmt.Errorf("adding the policy: %w", err)
	}

	// Sync says that the tracker's input is complete.
	if err := tracker.Sync(0); err != nil {
		return err
	}

	// Policies.Explain would also name the rule that decides.
	policies := tracker.Policies()
	for _, client := range []string{"web", "batch"} {
		flow := netpolicy.Flow{
			Src: netip.AddrPortFrom(podAddrs[client], 0),
			Dst: netip.AddrPortFrom(podAddrs["db"], 5432),
		}
		fmt.Println(client, "may connect to db:", policies.Allowed(flow).Allow)
	}

	return nil
}

// protectDatabase isolates the database: once a policy selects a pod, the pod accepts only what some policy allows.
func protectDatabase(tracker *netpolicy.Tracker) error {
	dbPods, err := clusterparts.ParseSelector("app=db")
	if err != nil {
		return err
	}

	webPods, err := clusterparts.ParseSelector("app=web")
	if err != nil {
		return err
	}

	return tracker.SetPolicy(netpolicy.NetworkPolicy{
		Namespace:   "shop",
		Name:        "db",
		PodSelector: dbPods,
		Ingress: []netpolicy.Rule{{
			Peers: []netpolicy.Peer{{Pods: webPods}},
			Ports: []netpolicy.Port{{Port: 5432}},
		}},
	})
}
