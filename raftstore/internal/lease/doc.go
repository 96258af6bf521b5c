// Package lease times leases. On the leader, [Leader] and [Clock] decide when a lease expires or is checkpointed. On
// the holder, [Renewer] decides when to renew it and until when it is valid. [Router] carries requests between the two.
// The package starts no goroutine, and only Router reads the clock: all other methods take the time as an argument.
//
// A lease must never expire early. The holder counts from when it sent a keep-alive. The leader counts from when it has
// confirmed its leadership, which is later, and adds a grace period. A new leader gives each lease the remaining TTL
// that the log records, counted from when it applied its first entry. That record is an upper bound: checkpoints lower
// it, and another entry resets it before a checkpointed lease is renewed. So only long leases are checkpointed, and
// ordinary keep-alives write nothing to the log.
package lease
