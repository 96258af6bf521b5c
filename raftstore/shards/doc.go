// Package shards spreads work over the replicas or clients of a [raftstore.Store], with one owner for each shard.
//
// Each process opens the [Group], and [Group.Run] makes it a member. The member's function runs once for each shard
// that the member owns. It can load the shard's state, pass a handler to [Held.Serve], and save the state afterwards.
// [Group.Handler] brings each HTTP request to that handler, from any process. [Group.Owner] finds the owner of a key
// without a call to the store. The guide is docs/parts/raftstore-shards.md.
//
// # Guarantees
//
//   - At most one owner of a shard can write with [Held.Fence], under crashes, pauses and partitions. A fence belongs
//     to one tenure, and never holds again, unless a backup is restored.
//   - In a planned move, the old function returns before the new one starts, unless it outlasts Member.StopTimeout.
//     After a pause or a partition the two can overlap, so fence every write.
//   - Every shard has an owner while a member lives and the store has a quorum, except during a move, until a crashed
//     member's Member.TTL is over, during Member.KeepFor, and beyond the members' MaxShards. A store that is over
//     its quota accepts no new owner.
//   - The counts of the members below their MaxShards differ by at most one, and only the shards that must move do.
//   - A request is never served twice. Through Handler, a planned move without KeepFor fails no request that ends
//     within half of Member.StopTimeout, and each change that was acknowledged precedes the return of Serve.
//
// # Limits
//
// A group has 1 to 65,536 shards, and that number never changes. The names of groups and members have up to 253
// bytes, and an address up to 1,024. All keys of a group begin with "/shards/", its name and "/".
package shards
