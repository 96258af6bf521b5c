package main

import (
	"context"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender/apiserver"
)

// The clients run in the process of the three nodes, as etcd's do, and call the leader over loopback. Ours has one
// connection, and etcd's have eight.
var clientRows = []row{
	{area: "raftstore-client", work: "put, 64 clients", unit: "puts/s", peer: etcdByGRPC, target: ratioAtLeast(4), both: storeRound("puts-client", "puts", 64)},
	{area: "raftstore-client", work: "put, 512 clients", unit: "puts/s", peer: etcdByGRPC, target: ratioAtLeast(5), both: storeRound("puts-client", "puts", 512)},
	{area: "raftstore-client", work: "linearizable get, 64 clients", unit: "gets/s", peer: etcdByGRPC, target: ratioAtLeast(8), both: storeRound("gets-client", "gets", 64)},
	{
		area:   "raftstore-client",
		work:   "1,000 watchers of one key, one client puts as it can",
		unit:   "events/s",
		peer:   etcdByGRPC,
		target: ratioAtLeast(5),
		both:   storeTurnsOf("watch-rate-client", "watch-rate", 1000, 2, time.Second),
	},
}

const emptyGRPCServer = "an empty gRPC server"

var etcdAPIRows = []row{
	etcdAPIRow("put, 64 clients", "puts/s", etcdByGRPC, ratioAtLeast(1.75).asRegressionLimit(), storeWork{
		"puts", 64, storeTurns, storeTurn,
	}),
	etcdAPIRow("put, 512 clients", "puts/s", etcdByGRPC, ratioAtLeast(1.75).asRegressionLimit(), storeWork{
		"puts", 512, storeTurns, storeTurn,
	}),
	etcdAPIRow("put, 512 clients", "puts/s", emptyGRPCServer, ratioAtLeast(0.6), storeWork{
		"puts", 512, storeTurns, storeTurn,
	}),
	etcdAPIRow("linearizable get, 64 clients",
		"gets/s", emptyGRPCServer, ratioAtLeast(0.8), storeWork{"gets", 64, storeTurns, storeTurn}),
	etcdAPIRow("linearizable get, 512 clients", "gets/s", emptyGRPCServer, ratioAtLeast(0.8), storeWork{
		"gets", 512, storeTurns, storeTurn,
	}),
	etcdAPIRow("1,000 watchers of one key, 50 puts/s: events, p99", "ms", emptyGRPCServer, ratioAtMost(5), storeWork{
		"watch-one-slowly", 1000, 2, time.Second,
	}),
	etcdAPIRow("1,000 watchers of one key, one client puts as it can",
		"events/s", emptyGRPCServer, ratioAtLeast(0.8), storeWork{"watch-rate", 1000, 2, time.Second}),
	etcdAPIRow("kube-apiserver 1.37 is ready on an empty store",
		"s", etcdByGRPC, ratioAtMost(1.2), storeWork{"apiserver", 1, 1, time.Second}),
	{
		area:   "raftstore-etcdapi",
		work:   "stripped binary of etcdkv",
		unit:   "MB",
		peer:   "etcd embed 3.7.3 (store only)",
		target: figureAtMost(20),
		both:   measureEtcdkvSize,
	},
}

func etcdAPIRow(title, unit, peer string, t target, work storeWork) row {
	return row{
		area:   "raftstore-etcdapi",
		work:   title,
		unit:   unit,
		peer:   peer,
		target: t,
		both: func(ctx context.Context) (float64, float64, error) {
			if _, err := os.Stat(apiserver.Path); err != nil && work.name == "apiserver" {
				return 0, 0, errNoPeer
			}

			ours, err := buildProgram(ctx, "./etcdapi")
			if err != nil {
				return 0, 0, err
			}
			if peer == emptyGRPCServer {
				return work.runInTurns(ctx, ours, ours, work.name+"-empty")
			}

			return work.runInTurns(ctx, ours, peerPath("etcd"), work.name)
		},
	}
}

func measureEtcdkvSize(ctx context.Context) (ours, theirs float64, err error) {
	path, err := buildProgram(ctx, "../raftstore/etcdapi/etcdkv")
	if err != nil {
		return 0, 0, err
	}
	ours, err = fileSizeMB(path)
	if err == nil {
		theirs, err = fileSizeMB(peerPath("etcd"))
	}
	return ours, theirs, err
}
