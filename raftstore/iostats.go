package raftstore

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/latency"
)

// IOStats holds measurements of a node's disk and of its connections to peers, since Open.
type IOStats struct {
	// LogWrites holds the time that each append to the log took until it was durable or had failed. A single append
	// contains many entries.
	LogWrites Latencies
	// Peers has the other members of the cluster, by name.
	Peers map[string]PeerTraffic
}

// PeerTraffic is what a node has exchanged with one peer.
type PeerTraffic struct {
	SentBytes, ReceivedBytes uint64 // of entries, snapshots and calls, without what TCP and TLS add
	// Failures counts the heartbeats and appends that this node, as leader, could not deliver. Each retry counts.
	Failures uint64
	// RoundTrips has the time until the peer answered a message that needs no disk: a leader's heartbeat, or a
	// follower's report to its leader. Followers measure each other only while they know no leader.
	RoundTrips Latencies
}

// Latencies is a histogram of durations.
type Latencies struct {
	// Bounds has the upper bounds of the buckets, in ascending order: 125 µs, doubling up to 8.192 s.
	Bounds []time.Duration
	// Counts has the number of durations up to each bound and above the one before, and then the number above all.
	Counts []uint64
	Sum    time.Duration
}

// Histogram is [Latencies] with arrays, so that [Stats] can be compared.
type Histogram struct {
	Bounds [17]time.Duration
	Counts [18]uint64
	Sum    time.Duration
}

func readHistogram(from *latency.Histogram) (h Histogram) {
	h.Counts, h.Sum = from.Read()
	for i := range h.Bounds {
		h.Bounds[i] = latency.FirstBound << i
	}
	return h
}

func readLatencies(from *latency.Histogram) Latencies {
	h := readHistogram(from)
	return Latencies{Bounds: h.Bounds[:], Counts: h.Counts[:], Sum: h.Sum}
}

// IOStats returns a copy of the measurements of the node's disk and network.
func (s *Store) IOStats() IOStats {
	stats := IOStats{LogWrites: readLatencies(&s.node.logs.AppendTimes), Peers: map[string]PeerTraffic{}}
	for _, id := range s.node.OtherMembers() {
		t := s.node.rpc.TrafficWith(id)
		stats.Peers[id.Name()] = PeerTraffic{
			t.Sent.Load(), t.Received.Load(), t.Failures.Load(), readLatencies(&t.RoundTrips),
		}
	}
	return stats
}
