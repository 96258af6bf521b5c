package main

import (
	"context"
	"errors"
	"strconv"
	"time"
)

const (
	storeTurns = 6 // per contender and round
	storeTurn  = 500 * time.Millisecond
)

const (
	etcdByGRPC    = "etcd 3.7.3 by gRPC"
	etcdInProcess = "etcd 3.7.3 in process"
)

// Three nodes in one process over loopback TCP, each with fsync on the same disk, 256-byte values. Ours and etcd run in
// separate processes and take turns. Etcd is called through its gRPC client, as most users do, and in process, as an
// embedder would.
var raftstoreRows = []row{
	putRow("put at the leader, 512 clients", etcdByGRPC, 512, 6, "puts", "puts"),
	putRow("put at the leader, 512 clients", etcdInProcess, 512, 3, "puts", "puts-in-process"),
	putRow("put at the leader, 64 clients", etcdByGRPC, 64, 4.5, "puts", "puts"),
	putRow("put at the leader, 64 clients", etcdInProcess, 64, 2.2, "puts", "puts-in-process"),
	putRow("put at the leader, 1 client", etcdByGRPC, 1, 1.3, "puts", "puts"),
	putRow("put at the leader, 1 client", etcdInProcess, 1, 1, "puts", "puts-in-process"),
	putRow("put through a follower, 512 clients", etcdByGRPC, 512, 8, "puts-follower", "puts-follower"),
	putRow("put through a follower, 64 clients", etcdByGRPC, 64, 5, "puts-follower", "puts-follower"),
	getRow("linearizable get at the leader, 64 clients", etcdByGRPC, 15, "gets", "gets"),
	getRow("linearizable get at the leader, 64 clients", etcdInProcess, 3, "gets", "gets-in-process"),
	getRow("linearizable get through a follower, 64 clients", etcdByGRPC, 10, "gets-follower", "gets-follower"),
	// From the return of a put at the leader until a watcher on a follower receives it, in an idle cluster.
	{
		area:   "raftstore",
		work:   "idle: a follower has a put of the leader's, p50",
		unit:   "ms",
		peer:   "etcd 3.7.3 in process",
		target: ratioAtMost(1.5),
		both:   storeRound("seen-p50", "seen-p50", 1),
	},
	{
		area:   "raftstore",
		work:   "idle: a follower has a put of the leader's, p99",
		unit:   "ms",
		peer:   "etcd 3.7.3 in process",
		target: ratioAtMost(1.5),
		both:   storeRound("seen-p99", "seen-p99", 1),
	},
}

func putRow(work, peer string, clients int, least float64, ours, theirs string) row {
	return row{
		area:   "raftstore",
		work:   work,
		unit:   "puts/s",
		peer:   peer,
		target: ratioAtLeast(least),
		both:   storeRound(ours, theirs, clients),
	}
}

func getRow(work, peer string, least float64, ours, theirs string) row {
	return row{
		area:   "raftstore",
		work:   work,
		unit:   "gets/s",
		peer:   peer,
		target: ratioAtLeast(least),
		both:   storeRound(ours, theirs, 64),
	}
}

// storeRound runs a workload in both programs alternately and returns the means of their figures.
func storeRound(ourWork, theirWork string, clients int) measurePairFunc {
	return storeTurnsOf(ourWork, theirWork, clients, storeTurns, storeTurn)
}

// storeTurnsOf is storeRound with a given number and length of turns.
func storeTurnsOf(ourWork, theirWork string, clients, turns int, turn time.Duration) measurePairFunc {
	return func(ctx context.Context) (ours, theirs float64, err error) {
		path, err := buildProgram(ctx, "./embedded/store")
		if err != nil {
			return 0, 0, err
		}
		return storeWork{ourWork, clients, turns, turn}.runInTurns(ctx, path, peerPath("etcd"), theirWork)
	}
}

// storeWork is a workload of our program.
type storeWork struct {
	name           string
	clients, turns int
	turn           time.Duration
}

func (w storeWork) runInTurns(
	ctx context.Context, ourPath, theirPath, theirWork string,
) (ours, theirs float64, err error) {
	a, err := startWorker(ctx, ourPath, w.name, strconv.Itoa(w.clients), w.turn.String())
	if err != nil {
		return 0, 0, prefixError("ours", err)
	}
	defer func() { err = errors.Join(err, prefixError("ours", a.close())) }()

	b, err := startWorker(ctx, theirPath, theirWork, strconv.Itoa(w.clients), w.turn.String())
	if err != nil {
		return 0, 0, prefixError("peer", err)
	}
	defer func() { err = errors.Join(err, prefixError("peer", b.close())) }()

	for range w.turns {
		o, err := a.runTurn()
		if err != nil {
			return 0, 0, err
		}
		t, err := b.runTurn()
		if err != nil {
			return 0, 0, err
		}
		ours, theirs = ours+o/float64(w.turns), theirs+t/float64(w.turns)
	}

	return ours, theirs, nil
}
