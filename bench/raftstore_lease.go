package main

import "fmt"

// leaseRows have 64 clients renew 10,000 leases one at a time, like etcd's KeepAliveOnce. In process, etcd does the
// same work without a stream per call. An etcd client can also renew over a long-lived stream, which is cheaper: one
// message per lease every third of the TTL. Our Grant renews as often, with one message for all leases of a node.
func leaseRows() (rows []row) {
	for _, r := range []struct {
		at, peer, ours, theirs string
		goal                   target
	}{
		{"at the leader", etcdByGRPC, "keepalives", "keepalives", ratioAtLeast(8).asRegressionLimit()},
		{"at the leader", etcdInProcess, "keepalives", "keepalives-in-process", ratioAtLeast(2)},
		{"through a follower", etcdByGRPC, "keepalives-follower", "keepalives-follower", ratioAtLeast(10)},
	} {
		rows = append(rows, row{
			area:   "raftstore-watch",
			work:   fmt.Sprintf("keep one of 10,000 leases alive %s, 64 clients", r.at),
			unit:   "keep-alives/s",
			peer:   r.peer,
			target: r.goal,
			both:   storeRound(r.ours, r.theirs, 64),
		})
	}

	return rows
}
