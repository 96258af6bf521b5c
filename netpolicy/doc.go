// Package netpolicy decides which pods may talk to each other, explains why, and enforces the result with nftables.
//
// The package takes Kubernetes' NetworkPolicy (networking.k8s.io/v1) and ClusterNetworkPolicy
// (policy.networking.k8s.io/v1alpha2) unchanged and needs no other component. Use the package on a cluster, on one
// host, or to check manifests in a repository.
//
// Enforcement is built on google/nftables, which encodes rules for the kernel. This package adds the evaluation of
// policies, their compilation to rules, and the incremental updates and repair of those rules.
//
// # Decide
//
// A policy isolates the pods that it selects, for ingress, egress or both, except for the flows that its rules allow. A
// pod that no policy selects is open. Both the source's egress and the destination's ingress must allow a flow:
//
//	tracker, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
//	err = tracker.SetNamespace(namespace) // each namespace that has pods
//	err = tracker.SetPod(pod)
//	err = tracker.SetPolicy(policy)
//	err = tracker.Sync(0) // the input is complete
//
//	policies := tracker.Policies()
//	d := policies.Allowed(netpolicy.Flow{Src: client, Dst: server})
//	d.Allow                // true or false
//	d.Ingress              // the rule that allowed it, or the policies that isolate the server
//	policies.Explain(flow) // the same in words
//
// A [ClusterPolicy] applies across namespaces, either before the NetworkPolicies (Admin) or when none of them isolates
// the pod in that direction (Baseline). The first matching rule of the policy accepts, denies, or passes the flow to
// the next tier.
//
// A [Rule] can also limit new connections per second.
//
// [Policies] is immutable. A [Tracker] follows changing objects incrementally, and returns Policies as snapshots. For a
// fixed set of objects, as in a check of manifests, [New] makes Policies without a Tracker.
//
// # Review
//
// [Diff] finds exactly which flows a change opens and closes, as sets of pods, addresses and ports. [Policies.Matrix]
// is a connectivity table, and [Policies.Lint] finds likely mistakes:
//
//	opened, closed := netpolicy.Diff(before, after)
//	fmt.Println(opened[0]) // shop/web-0, shop/web-1 > shop/db-0: 5432/TCP
//
// # Enforce
//
// [Policies.Compile] builds an nftables table with a constant number of rules; policies only add set elements. An
// [Enforcer] keeps that table up to date in a network namespace:
//
//	e, err := netpolicy.Open(netpolicy.Config{
//		Node:        "n1",
//		PodPrefixes: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}, // drops unknown addresses in this range
//		PodLinks:    []string{"pod*"},                                     // the names of your pods' links
//		Logger:      slog.Default(),                                       // logs the problems of the host
//	})
//	g.Go(func() error { return e.Follow(ctx, tracker) })
//
// Call [Enforcer.Add] for a new pod before its link comes up, so that its first packet is already filtered.
//
// During a change each packet sees the old policies or the new policies, never a mixture. To detect a concurrent
// change, the rules store the table's epoch in the priority (SO_PRIORITY) of a connection's first packets, and reset it
// to 0 on accepting them.
//
// On the links of Config.PodLinks, a pod can use only its listed addresses: no link-local or other ones, and it hears
// no broadcast or multicast. A link that cannot be filtered gives a [LinkError]. A pod that gets the address of another
// does not get its connections, and an open connection carries no data while the policies forbid it.
//
// Traffic of macvlan and ipvlan bypasses the node's forward hook. Such pods give a LinkError if the node routes to them
// by their parent link, and count in Stats.Unprotected. Guard them inside their own network namespaces instead, before
// their links come up:
//
//	e, err := netpolicy.Open(netpolicy.Config{NetNS: "/run/netns/web", Pods: []string{"shop/web-0"}})
//
// There the node is recognized by the addresses of its Node object, so include the addresses that the node's pods see,
// such as the bridge's address. A service's address counts as its backend pod only if it is translated inside the
// namespace too. A process that may open packet sockets can bypass the rules.
//
// Config.DryRun lets everything pass, and counts and logs the packets that would have been denied.
//
// A ClusterPolicy can allow egress to domain names. The pods' resolver must pass each answer to [Enforcer.Resolved]
// before sending it. With package dns, set Config.Answered:
//
//	Answered: func(ctx context.Context, _ netip.Addr, name string, addrs []netip.Addr, ttl time.Duration) error {
//		return e.Resolved(ctx, name, addrs, ttl)
//	},
//
// A pod can still send any text to the world, as a name in a query. ClusterPolicy.RestrictDNS prevents that, if the
// resolver asks [Tracker.Names] for each client:
//
//	View: func(client netip.Addr) *dns.View {
//		if names := tracker.Names(client, podPrefixes); names != nil {
//			return &dns.View{Forwards: names.Allows, Shows: names.AllowsNamespace}
//		}
//		return nil
//	},
//
// Without permission for nftables, a userspace proxy can check connections with [Policies.Admit] or [Tracker.Admit].
// [AdmitFunc] connects Tracker.Admit to service/proxy.
//
// # The host
//
// Enforcing needs Linux 5.7 or later. Open has the kernel check the table's rules, and fails if the kernel lacks a
// feature. The following problems are logged and listed in Stats.HostWarnings, at Open and as the machine changes:
// forwarding that is off for a family of the pods, another nftables chain that drops forwarded packets (Docker,
// firewalld), links that are not filtered, a conntrack table that is 90% full, and an older kernel. Stats.Guarded says
// how many pods the rules cover, and Stats.UnreadLabels how many of these pods a policy may miss.
//
// # Semantics
//
// Policies see the first packet of a connection, after DNAT and before masquerading. A node always reaches its own
// pods. A pod always reaches itself, unless it goes through a service and a ClusterPolicy denies that.
//
// Kubernetes leaves host-network pods and ICMP undefined. Here a host-network pod counts as its node, so only networks
// and node selectors match it. Rules without ports allow ICMP. Neighbour discovery, and ICMP errors that belong to
// a connection, always pass. With Config.AllowDHCP, so does DHCP on a pod's link. A peer is on the link if Config.NetNS
// has a direct route to it there. A route for more than a /8, such as a default route, does not count.
package netpolicy
