// Package service provides service discovery: it tracks the endpoints of services and allocates addresses.
//
// A [Tracker] takes services, pods and nodes as input and publishes services with their endpoint slices. Data planes
// (service/proxy) and package dns follow the tracker's Watch. A change to a pod touches only the services that select
// it, and rewrites one slice of at most 100 endpoints in each. [Tracker.Apply] takes many changes at once, and writes
// each slice at most once.
//
//	tracker, err := service.NewTracker(service.TrackerConfig{})
//	...
//	go clusterparts.Follow(ctx, tracker.Sync,
//		clusterparts.In(services.Watch, tracker.SetService, tracker.DeleteService),
//		clusterparts.In(pods.Watch, tracker.SetPod, tracker.DeletePod))
//	for ev, err := range tracker.Watch(ctx) { ... }
//
// For load balancing, pass the tracker's Watch to package [github.com/clusterparts/clusterparts/service/proxy]. Go
// clients use its Dialer or Transport, and other clients use the virtual IPs of its Proxy, which is built on
// google/nftables. To route HTTP by host and path, use package [github.com/clusterparts/clusterparts/service/gateway].
//
// The tracker's rules are those of Kubernetes' endpoint slice controller, and tests compare the two. DESIGN.md lists
// the few differences. The main differences: a pod on an unknown node is included unless TrackerConfig.NeedNode is set,
// a service that loses its selector also loses the slices written for it, and the topology-mode annotation yields hints
// only after [Tracker.SetZoneCapacity].
//
// For fast failover, [Tracker.SetSuspects] steers traffic away from nodes that may be down, long before their pods are
// evicted.
//
// A [Pool] allocates addresses, ports or prefixes: virtual IPs, node ports, a pod network for each node. A Pool records
// the owner of each allocation, survives restarts through Snapshot and Restore, and finds leaks with Repair. Several
// pools can share a store: Take proposes, a conditional write to the store decides, and every pool follows the
// committed claims. For raftstore, [github.com/clusterparts/clusterparts/cluster/glue.Pool] does all of that.
//
// An [Allocator] completes a service before it is stored, as the API server does: families, cluster IPs and node ports,
// all or nothing. The Allocator also decides what an update may change.
//
// [LoadBalancers] assigns addresses to services of type LoadBalancer, from the pool of their class. LoadBalancers
// honours spec.loadBalancerIP and MetalLB's annotations for addresses, pools and sharing.
//
// None of these types uses a goroutine or I/O, and only SetSuspects uses a clock. Only [HostRoutes] queries the
// operating system, for the ranges that a pool must not overlap.
package service
