// Package consistency detects a node whose copy of the state has diverged from that of its peers, through a fault in
// its memory, disk or program.
//
// The leader periodically appends a hash check to the log. Every node freezes its state at that index, hashes it in the
// background and broadcasts the hash. A node whose hash differs from that of a majority of the voters stops itself. If
// no hash has a majority, the faulty node cannot be identified, and the nodes only log an error.
package consistency
