// Package client uses a raftstore cluster from a program that is not one of its nodes. The nodes need no setup: a
// client uses the port and the TLS configuration that the nodes already have.
//
//	tlsConfig, err := raftstore.LoadSecret("billing", "/etc/app/secret", slog.Default()) // the nodes' secret
//	if err != nil {
//		return err
//	}
//	c, err := client.Open(client.Config{Servers: []string{"10.0.0.1:7001"}, TLS: tlsConfig})
//	…
//	defer c.Close()
//	rev, err := c.Put(ctx, "greeting", []byte("hello"))
//	rooms := table.NewOn[Room](c, "/rooms/")
//
// A [Client] has the calls of a [raftstore.Store], with the same types, options and errors; [raftstore.Remote] lists
// them.
//
// # Servers
//
// One connection carries a client's calls; a renewal that is held up there opens another. The client learns the
// cluster's nodes from any node, and uses the nearest node that has a leader. The client moves to another server
// immediately if its connection breaks or its server shuts down, and within about [Config.Timeout] if the server is
// unreachable or cut off from the others. If no server has a leader, the client stays with one server for local reads
// and watches.
//
// A call waits for a server until its context ends, and the error then says why each server has failed. A client that
// has never been served fails immediately, if all servers reject it: ErrCertificate, ErrCluster, ErrDenied or
// ErrVersion.
//
// A client stays with the first cluster that it has reached. A cluster that was restored or recovered has another ID,
// and needs a new client. While all of [Config.Servers] answer for another cluster and no learned node serves, all
// calls and watches end with ErrCluster.
//
// # Guarantees
//
// A client has the guarantees of the store, with these differences:
//
//   - If the server is lost while a write is under way, the client resolves the outcome through another node: the write
//     is applied once, and the call returns its result. As on a node, ErrUnknownOutcome remains for a context that ends
//     first. ErrUnknownOutcome is also returned if the store has not kept the result: the store keeps 2 MiB of keys and
//     values that a client's running transactions have read, and 16 MiB for all clients.
//   - A write whose context ends waits up to 100 ms more, to hear whether the write was proposed.
//   - Reads, ranges, watches, leases and locks continue with the next server. A watch loses and repeats no event,
//     unless the history has been compacted meanwhile: see [raftstore.Remote.Watch].
//   - [raftstore.Local] reads the server's replica, but never an older revision than the client has seen, so after a
//     move the read may wait for the new server to catch up.
//   - Reads are shed too, with ErrOverloaded, if their replies are more than the link carries.
//   - Each read inside Update is a round trip.
//
// # Security
//
// A client with the cluster's shared secret has full access. To give it less, use your own CA and [raftstore.LoadTLS].
// The names in the client's certificate then select its [raftstore.Permissions], which cover reads too. Mark the names
// ClientOnly; otherwise the holder of the certificate can join the cluster as a learner, and read its replica.
//
// # Limits
//
// A node serves 65,536 clients, or fewer if they would take over three quarters of its file descriptors.
// An idle client costs the node a goroutine, a 16 KiB buffer and two small calls a
// second. A client may have 65,536 calls running, with 8 MiB of writes; further calls wait. A request has at most 4
// MiB, even if the node allows more. A client's watches of the same range share one stream from the server.
package client
