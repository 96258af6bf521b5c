// Package etcdapi serves etcd's v3 API for a [raftstore.Store], so that etcdctl, kube-apiserver and etcd's clients in any language
// can use it. Every node serves, learners too.
//
//	s, err := etcdapi.Open(etcdapi.Config{Store: store, Listen: "127.0.0.1:2379"})
//	defer s.Close()
//
// One port has gRPC and the JSON gateway, with /health, /livez, /readyz and /version. The services are KV, Watch, Lease, Cluster,
// Maintenance and gRPC's health service. Errors have etcd's codes and texts. The keys are the store's own, so Go programs can use
// them beside, in process or through package client. The command etcdkv is such a node, and moves keys in and out.
//
// As in etcd, a node serves no keys before it has reached a leader once, and the response to a range or transaction is built in
// memory, however large it is.
//
// This is a module of its own, so that gRPC stays out of the programs that do not need it.
//
// # Differences from etcd 3.7
//
// Requests:
//
//   - A key has at most 4,096 bytes, and a request 1 MiB instead of 1.5. A transaction has at most 8 levels, and 4,096
//     comparisons and operations in all.
//   - A transaction that puts a key and may also delete it is always refused. etcd overlooks that for a range without an end, and
//     for a nested transaction that deletes what an earlier one puts.
//   - A comparison with an unknown target or result is refused, where etcd ignores it. In a transaction, a negative revision reads
//     the current one, as it does outside. Compacting at revision 0 is refused on a new store too.
//   - A transaction that only reads needs a leader, even if its ranges are serializable.
//   - RangeStream with a sort target and no order sorts the whole range, and sends one message. etcd sorts each part, and skips keys.
//   - A lease lives at least six of the store's heartbeat timeouts: by default 3 s instead of 2.
//
// Watches:
//
//   - The events of one revision are sorted by key, not in the order of the transaction's operations.
//   - The store compacts by itself beyond raftstore.Config.HistoryBytes. It does not cancel a watch whose keys were not touched.
//   - A watch that compaction has canceled frees its ID at once. The JSON gateway has no WebSockets.
//
// Operations:
//
//   - Users are the common names of certificates, and [Config.Permissions] has their rights. There are no passwords, tokens or roles.
//     Listing leases needs the permission to read all keys.
//   - MemberAdd and MemberUpdate are refused, because nodes join and move by themselves. MemberPromote only waits for the store
//     to promote. MemberRemove needs a reachable majority of the others, but not that they have been so for 5 s. A member's ID is
//     derived from its name.
//   - NOSPACE lasts exactly as long as puts are refused, and cannot be disarmed. Defragment does nothing.
//   - Hashes are equal on all nodes, but differ from etcd's, and cover no history.
//   - Snapshot and Downgrade are refused with the reason: use [raftstore.Store.Backup], or etcdkv copy.
//   - There are no services for locks and elections; etcdctl and clientv3's concurrency package do not use them. There is no
//     /metrics: see module prom for [Server.Stats] and the store's.
package etcdapi
