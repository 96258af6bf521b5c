package main

import "time"

// All watchers are at the leader. Those of etcd share the streams of eight gRPC clients, or use none in process.
// Latency counts from before the put, and a lost event fails the round. Etcd falls behind at 1,000 watchers, so its
// turns last until it has caught up.
var watchRows = []row{
	watchRow("1,000 watchers of one key, 100 puts/s: events, p99",
		"ms", etcdByGRPC, ratioAtMost(1), 1000, "watch-one", "watch-one"),
	watchRow("10,000 watchers of a prefix each, 1,000 puts/s: events, p99",
		"ms", etcdByGRPC, ratioAtMost(3), 10_000, "watch-many", "watch-many"),
	watchRow("1,000 watchers of one key, one client puts as it can",
		"events/s", etcdByGRPC, ratioAtLeast(5), 1000, "watch-rate", "watch-rate"),
	watchRow("1,000 watchers of one key, one client puts as it can",
		"events/s", etcdInProcess, ratioAtLeast(1.5), 1000, "watch-rate", "watch-rate-in-process"),
}

func watchRow(work, unit, peer string, t target, watchers int, ours, theirs string) row {
	return row{
		area:   "raftstore-watch",
		work:   work,
		unit:   unit,
		peer:   peer,
		target: t,
		both:   storeTurnsOf(ours, theirs, watchers, 2, time.Second),
	}
}
