// Package raftstore is an embeddable key-value store that Raft replicates, with distributed locks and leader election.
// It makes a program highly available with no database beside it. Every node holds all data and serves every call.
// The guides call a node a replica; the two words mean the same.
//
// Consensus is that of hashicorp/raft, unforked. This package adds the write-ahead log, the transport, the key-value
// state machine, and the forming of a cluster and the management of its voters. The transport also works around some of
// that library's defects; internal/transport/DESIGN.md lists them.
//
// To start a cluster, run this on three nodes. Give each its own name and address, and all the same secret file:
//
//	tlsConfig, err := raftstore.LoadSecret("n1", "/etc/app/secret", slog.Default()) // openssl rand -base64 32
//	if err != nil {
//		return err
//	}
//	store, err := raftstore.Open(raftstore.Config{
//		Name:     "n1",
//		Dir:      "/var/lib/app",
//		Listen:   "10.0.0.1:7001",
//		Founders: []string{"n1", "n2", "n3"}, // clear this once the cluster exists
//		Join:     []string{"10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"},
//		TLS:      tlsConfig,
//		Logger:   slog.Default(),
//	})
//	if err != nil {
//		return err
//	}
//	defer store.Close()
//
//	err = store.WaitReady(ctx)
//	rev, err := store.Put(ctx, "greeting", []byte("hello"))
//	kv, err := store.Get(ctx, "greeting")
//
// Give each call a deadline, because a call waits for as long as there is no quorum.
//
// # Common tasks
//
//   - To change values atomically, use [Store.Update]. For a counter, use [Store.Add].
//   - For leader election, use [Store.Lead], and for a distributed lock, [Store.Lock]. Make the holder's writes
//     conditional on [Held.Fence].
//   - To store Go values, use package [github.com/clusterparts/clusterparts/raftstore/table].
//   - As a readiness probe, use [Store.CheckReady]. For a graceful shutdown, call [Store.GracefulStop].
//   - For disaster recovery after a lost quorum, set [Config.RecoverFrom].
//
// Programs that are not nodes use package client, or etcd's API through package etcdapi. For sessions, rate limits,
// work queues and cron jobs, see the Examples of [github.com/clusterparts/clusterparts/examples/recipes].
//
// # Data model
//
// Keys are ordered strings and values are bytes. Each transaction that changes something gets the next revision, and
// each key records the revisions that created and last changed it. Old revisions can be read and watched until they are
// compacted, which happens automatically.
//
//   - [Store.Get], [Store.Range], [Store.Count] and [Store.Query] (etcd's Range) read. [Local], [AtRevision] and
//     [MinRevision] select the consistency. [Store.Children] lists a prefix like a directory.
//   - [Store.Put], [Store.Delete] and [Store.DeleteRange] write. [If], [IfRevision] and [IfAbsent] add conditions.
//   - [TTL] makes a key expire, and [Store.Touch] extends or clears its expiry. [Store.Add] increments a counter.
//   - [Store.Txn] runs several operations atomically. [Store.Update] is a serializable read-modify-write, whose
//     conflicting callers take turns.
//   - [Store.Watch] mirrors a range, like every watch in clusterparts. [Store.History] reports each change since a
//     revision.
//   - [Store.Grant] creates a lease that the store renews, and [Store.GrantLease] a lease that the caller renews.
//   - [Store.Lock], [Store.TryLock], [Store.Campaign] and [Store.Lead] provide locks and elections. [Held.Fence] guards
//     the holder's writes, and [Held.Lease] ties keys to the lock. [Store.LeaderOf] reports the holder, and
//     [Store.Observe] follows it.
//   - [Store.Register] keeps a key for as long as its process lives. Package shards builds on it to give each piece of
//     work one owner.
//
// # Guarantees
//
// Writes and reads are linearizable on every node; only [Local] and [MinRevision] reads may be stale. An acknowledged
// write is on the disks of a quorum. No write is applied twice: the store sends a write again only once the first
// attempt is known to be lost. If ctx ends or the store stops before the outcome is known, the error is
// [ErrUnknownOutcome] joined with the reason. Any other error means that the write was not, and will not be, applied. A
// lease expires late rather than early. A key's [TTL] holds across elections and restarts, and assumes that the wall
// clocks of most voters are right.
//
// Everything except local reads and running watches needs a quorum of the voters. A node whose disk fails stops with
// [ErrStorage] (see [Store.Done]), while its process and the other nodes keep running. After the disk is repaired, Open
// the node again. A leader whose disk hangs gives up leadership after four heartbeat timeouts, and follows when the
// disk returns. A node whose directory was set back to an older copy stops with [ErrRolledBack] if the leader knew its
// log to be longer. A cluster's only voter survives a full disk: it serves reads, and rejects writes with [ErrDiskFull]
// until there is space.
//
// # Membership
//
// A node is identified by its name and its directory. [Config.Founders] names the nodes that form the cluster. If the
// names are not known in advance, or there is only one node, set [Config.BootstrapExpect] instead. [Config.Join] and
// [Store.Discover] find the cluster. A new node joins as a learner and becomes a voter after keeping up for 10 s, if
// [Config.Voters] allows; otherwise it stands by. A node may change its address. A node that lost its directory rejoins
// as a learner, and once it votes, the unreachable node that it replaces is removed. Otherwise a voter is removed only
// if Discover reports it as Gone, by [Store.Retire] or [Store.Forget], or after [Config.DeadAfter]. No removal costs
// the cluster its quorum.
//
// A node that joins while another with its name is running is not a replacement. Both nodes report the conflict
// ([NoticeNameConflict]), and the later node never votes. To replace a node, stop it first, and then start its
// successor with an empty directory.
//
// A node with [Config.Learner] is a read replica. A learner serves all calls, but does not vote or count toward the
// quorum. A cluster can have many learners. A learner that is unreachable for 10 min is removed until it returns.
//
// # Operations
//
// [Config.Notify] reports new leaders, unreachable peers, snapshots, and slow or failed disks. [Store.Stats] has the
// counters, [Store.IOStats] the latencies of disk and peers, and [Config.Logger] receives the log.
//
// The nodes compare their states every ten minutes, and a node that differs from most voters stops with [ErrCorrupt].
// [Store.Hash] allows a manual comparison. Two versions can run in one cluster; new features are used once all nodes
// support them.
//
// [Store.Backup] copies a running store, and [Restore] creates a new cluster from the copy. If the quorum is lost for
// good, restart the nodes with [Config.RecoverFrom]. To work on stopped nodes instead, [Inspect] finds the most
// up-to-date survivor and [Recover] creates a new cluster from its directory. If the only copy has a damaged log,
// [RecoverWith] keeps the entries before the damage. Restore and Recover skip the revisions that may have been lost,
// for the sake of clients that remember these revisions.
//
// # Security
//
// With [Config.TLS], both sides of each connection present a certificate for their node name. [LoadSecret] and
// [SecretTLS] derive the certificates from one shared secret, which is the recommended way. [LoadTLS] loads those of
// your own CA from files, and reloads them when they change. With a CA, [Permissions] restrict the keys that nodes may
// write, and that clients may read and write.
//
// Peers with a wrong secret or a bad certificate, from another cluster or without a common version are rejected:
// [Store.WaitReady] returns [ErrCertificate], [ErrCluster] or [ErrVersion], and [Store.Stats] counts the rejections.
//
// # Limits
//
// An oversized request has no effect. The request fails with [ErrTooLarge], or with a *clusterparts.FieldError that
// names the field.
//
//	key                     1 to 4,096 bytes
//	encoded transaction     1 MiB, so a value is slightly less; up to 16 MiB with Store.RaiseTxnLimit; ErrTooLarge
//	transaction size        4,096 conditions and operations, including nested ones; 8 levels of nesting
//	transaction's ranges    if there are more than 32: together 10 million keys, or 32 times the store's keys if
//	                        that is more; ErrTooLarge. Conditions and both branches count, whatever their Limit, and
//	                        so do reads with Op.At. Sorting a key, or comparing a long value, counts as several keys
//	transaction's result    beside its largest read, 128 MiB, or Stats.Size if that is more, with 128 bytes for each
//	                        key; ErrResultTooLarge, which comes after the writes
//	operations in flight    per node, what its disks and links deliver: 256 KiB to 8 MiB, or one larger operation;
//	                        further calls block, and canceled calls are freed
//	leader's queue          256 batches; further batches are retried after a pause
//	history                 Config.HistoryBytes; the oldest is compacted
//	store size              Config.Quota; ErrQuota until keys are deleted
//	connections             4,096 of nodes, 65,536 of clients, and 256 that are unidentified; the last two are also
//	                        limited to 3/4 and 1/8 of the process's file descriptors
//	watches                 unlimited; each costs a goroutine
//	leases                  Config.Quota; each costs about 100 bytes on each node
//	node and cluster name   63 bytes each
//
// DESIGN.md explains the implementation and the rejected alternatives.
package raftstore
