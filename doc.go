// Package clusterparts defines the types and the watch contract that the parts of the library share. The library gives
// a Go application high availability, leader election, service discovery and load balancing, without any other server.
//
// # The parts
//
// The library has six parts. Each part is a package that works alone, imports no other part, and starts with one call.
// A part logs only if it is given a logger, and releases its goroutines and sockets when it is closed:
//
//   - raftstore is a replicated key-value store with watches, transactions, leases and elections; raftstore/table adds
//     typed tables
//   - membership discovers members and detects their failures
//   - scheduler places pods on nodes, and explains why a pod does not fit; scheduler/loop drives it from watches
//   - service computes endpoints from services and pods; service/proxy serves them at virtual addresses, in the kernel
//     or in user space; service/gateway takes HTTP and other traffic to them from outside
//   - dns serves the names of services, and forwards other queries
//   - netpolicy evaluates and enforces network policies, and names the rule behind each decision
//
// The parts are built on established libraries. raftstore adds a log, a transport and a key-value store to
// hashicorp/raft. membership adds attributes, TLS and the handling of restarts to hashicorp/memberlist. dns adds live
// zones, a fast path and a caching forwarder to miekg/dns. service/proxy and netpolicy add the rules, their incremental
// updates and their repair to google/nftables. The scheduler and the HTTP gateway are the project's own.
//
// An application links the parts that it needs and passes changes from one part to the next. Package cluster connects
// all six parts, and adds the controllers of cluster/workload: start there to run pods.
//
// # Changes
//
// Desired state enters a part through functions such as SetPod(Pod) error and DeletePod(key string) error. These
// functions are idempotent: setting the same value again or deleting a missing key changes nothing. A part publishes
// changes through a method that is a [Watch]: a Put for every existing key, one Synced, then every change in order, and
// finally an error. [Follow] connects the watch of one part to the functions of another:
//
//	g, ctx := errgroup.WithContext(ctx)
//	g.Go(func() error {
//		return clusterparts.Follow(ctx, tracker.Sync,
//			clusterparts.In(services.Watch, tracker.SetService, tracker.DeleteService),
//			clusterparts.In(clusterparts.Map(pods.Watch, netPod), tracker.SetPod, tracker.DeletePod))
//	})
//	g.Go(func() error { return zone.Follow(ctx, tracker.Watch) }) // names follow endpoints
//	g.Go(func() error { return vips.Follow(ctx, tracker.Watch) }) // so does the kernel
//	return g.Wait()
//
// There is no other coupling between parts. [Map], [Merge] and [Join] transform watches, [Of] makes a watch of fixed
// values, and [Collect] takes a snapshot.
//
// Three rules make this safe:
//
//   - A part is unsynced until it has a complete snapshot of its inputs. Until then no data plane removes anything, so
//     a restart interrupts no traffic.
//   - An invalid value is rejected with a [*FieldError]. The part continues, and keeps the last valid value.
//   - Revisions order changes across watches. Synced and Progress carry the store revision up to which everything has
//     been sent. Each part passes that revision on, and its WaitRevision method waits for a given revision.
//
// # Shared types
//
// Types that several parts use are defined here: [Labels] and [Selector]; the network's view of a [Namespace], [Node]
// and [Pod]; and [Service] with [EndpointSlice]. [Service.For] selects endpoints for all data planes. These types are
// flat structs. Their JSON form is that of Kubernetes 1.37, decoded strictly and with the API server's defaults, so the
// manifests of an existing cluster are valid input:
//
//	kubectl get services,endpointslices -A -o json
//
// A node or a running pod exists even if its manifest is invalid, so unknown or invalid fields in such a manifest are
// not an error. Decoding ignores these fields, and lists them in Node.Unread and Pod.Unread.
//
// Methods of plain values are safe for concurrent use as long as the value is not modified. Other types are safe for
// concurrent use unless their documentation says otherwise.
package clusterparts
