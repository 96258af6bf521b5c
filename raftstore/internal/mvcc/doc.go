// Package mvcc is the replicated state of a store: keys with their history, leases, and the sessions of the nodes that
// write. It also defines the operations on that state, their encoding in log entries (entry.go) and the state's
// encoding in snapshots and backups (snapshot.go).
//
// The state is a deterministic function of the log. It must not depend on a clock, randomness or map order.
package mvcc
