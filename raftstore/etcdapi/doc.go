// Package etcdapi serves etcd's v3 API for a [raftstore.Store], so that etcdctl, kube-apiserver and etcd's clients in
// any language can use it. Every node serves, learners too.
//
//	s, err := etcdapi.Open(etcdapi.Config{Store: store, Listen: "127.0.0.1:2379"})
//	defer s.Close()
//
// One port serves gRPC and the JSON gateway, with /metrics, /health, /livez, /readyz and /version; [Config.Listeners]
// adds further ports. The services are KV, Watch, Lease, Lock, Election, Auth, Cluster, Maintenance and gRPC's health
// service. Errors have etcd's codes and texts. The keys are the store's own, so Go programs can use the same keys at
// the same time, in process or through package client. The command etcdkv is such a node, takes etcd's flags, and
// imports and exports keys.
//
// Beyond loopback a port needs [Config.TLS], and its clients a certificate or a login, unless [Config.Insecure] is set.
//
// Users, roles and passwords are managed as in etcd. Authentication guards this API, but not the store's Go API,
// through which the row with the users and roles can be read and deleted. Nor does authentication guard the store's own
// port, unless the store is opened with [CheckStoreClients], as etcdkv's is.
//
// As in etcd, a node serves no keys before it has reached a leader once, and the response to a range or transaction is
// built in memory, however large it is.
//
// A key that a Go program has given a [raftstore.TTL] appears without a lease, and its expiry as a deletion. A put
// without a lease keeps the expiry if it has ignore_lease or ignore_value, or if its transaction compares the key. Any
// other put clears it. Snapshots include expiries, but a copy of the keys through this API never expires. A counter of
// [raftstore.Store.Add] is a decimal value.
//
// The package is a module of its own, so that gRPC stays out of the programs that do not need it.
//
// # Differences from etcd 3.7
//
// Requests:
//
//   - A key has at most 4,096 bytes. A transaction has at most 8 levels, and 4,090 comparisons and operations in all.
//     Keys that begin with 64 bytes 0xff are reserved for the server: such keys cannot be put, and no range includes
//     them.
//   - Package raftstore limits the ranges and the result of a transaction. With too many keys in its ranges, a
//     transaction is too large a request. With too large a result it is applied, and fails with ResourceExhausted.
//   - A transaction that puts a key and may also delete it is refused, unless the puts directly follow a deletion
//     without an end. Then a key that existed is overwritten: it keeps its revision of creation, and has no event for
//     the deletion. etcd also overlooks other orders with such a range, and a nested transaction that deletes what an
//     earlier nested transaction puts.
//   - A comparison with an unknown target or result is refused, where etcd ignores it. In a transaction, a negative
//     revision reads the current revision, as it does outside. Compacting at revision 0 is refused on a new store too.
//   - Under overload, a write that could not finish before its deadline, or within [Config.RequestTimeout], fails with
//     ResourceExhausted, "too many requests". So does a large write while 128 MiB of others are in progress. Both also
//     happen to a write without a deadline. The write was not applied, and it is safe to retry immediately.
//   - A transaction that has only comparisons needs a leader.
//   - RangeStream with a sort target and no order sorts the whole range, and sends one message. etcd sorts each part,
//     and skips keys.
//   - A lease lives at least six of the store's heartbeat timeouts: by default 3 s instead of 2.
//
// Watches:
//
//   - The store compacts by itself beyond raftstore.Config.HistoryBytes. That compaction does not cancel a watch whose
//     keys were not touched.
//   - A watch that compaction has canceled frees its ID at once. The JSON gateway has no WebSockets.
//
// Operations:
//
//   - A change of users or roles, and MemberAdd, raise the revision, and are refused under NOSPACE. Users and roles
//     together have the size of at most one request.
//   - A stream whose client loses a permission ends with Unavailable; etcd lets its watches run on. Tokens are signed,
//     and are not JWTs. A certificate's common name is a user in the JSON gateway too.
//   - Nodes join and move by themselves. MemberAdd only lists the member until it has joined, and its ID stays valid
//     beside the ID that is derived from the member's name. MemberUpdate accepts only the present address. The store
//     promotes learners by itself, while that keeps the voters odd, and MemberPromote waits for the promotion.
//     MemberRemove needs a reachable majority of the others, but does not require that they have been reachable for 5
//     s.
//   - A learner serves everything, so /readyz leaves out the check non_learner.
//   - NOSPACE lasts exactly as long as puts are refused, and cannot be disarmed. Defragment does nothing.
//   - Hashes are equal on all nodes, but differ from etcd's, and cover no history.
//   - A snapshot has a backup of the store, which etcdutl cannot read: see [BackupInSnapshot]. Downgrade is refused.
//   - /metrics has the metrics that etcd's dashboard and alerts read, except etcd_disk_backend_commit_duration_seconds:
//     no database stands behind the log. etcdkv's README says what each metric measures. /metrics also has the Stats of
//     the store and the server, as raftstore_* and etcdapi_*.
package etcdapi
