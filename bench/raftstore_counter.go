package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const (
	counterArea  = "raftstore-counter"
	counterTurns = 6 // per contender and round
	counterTurn  = 300 * time.Millisecond
)

// counterRows measure adds, contended Updates and TTLs. results/raftstore.md describes the method.
func counterRows() []row { return slices.Concat(addAndTTLRows(), keyBytesRows(), updateRows()) }

// counterPeer is a workload of a peer's program.
type counterPeer struct {
	name, work string
	program    func(context.Context) (path string, _ error)
}

func addAndTTLRows() []row {
	plainPuts := counterPeer{"our plain puts", "puts-spread", buildStore}
	etcdSTM := counterPeer{"etcd 3.7.3's STM in process", "increments", prebuiltPeer("etcd")}
	natsCAS := counterPeer{"NATS 2.15.3's compare-and-set", "nats-increments", prebuiltPeer("stores")}
	valkeyIncr := counterPeer{"Valkey's INCR with WAITAOF", "increments", buildValkeyDriver}
	valkeySet := counterPeer{"Valkey's SET with WAITAOF", "ttl-puts", buildValkeyDriver}

	const add = "add to one counter, 64 callers on three nodes"
	return []row{
		plainPuts.row(add, "writes/s", "adds", ratioAtLeast(0.8)),
		etcdSTM.row(add, "adds/s", "adds", ratioAtLeast(20)),
		natsCAS.row(add, "adds/s", "adds", ratioAtLeast(20)),
		valkeyIncr.row("add to one counter over TCP, 64 callers", "adds/s", "adds-client", ratioAtLeast(1)),
		valkeyIncr.row("add to one counter over TCP, 64 connections", "adds/s", "adds-clients", target{}),
		plainPuts.row("put with a TTL, 64 callers on three nodes", "puts/s", "ttl-puts", ratioAtLeast(0.8)),
		valkeySet.row("put with a TTL over TCP, 64 callers", "puts/s", "ttl-puts-client", ratioAtLeast(1)),
	}
}

func (p counterPeer) row(title, unit, ourWork string, goal target) row {
	both := func(ctx context.Context) (float64, float64, error) {
		theirs, err := p.program(ctx)
		if err != nil {
			return 0, 0, err
		}
		ours, err := buildStore(ctx)
		if err != nil {
			return 0, 0, err
		}
		return storeWork{ourWork, 64, counterTurns, counterTurn}.runInTurns(ctx, ours, theirs, p.work)
	}

	return row{area: counterArea, work: title, unit: unit, peer: p.name, target: goal, both: both}
}

func buildStore(ctx context.Context) (string, error) { return buildProgram(ctx, "./embedded/store") }

func prebuiltPeer(name string) func(context.Context) (string, error) {
	return func(context.Context) (string, error) { return peerPath(name), nil }
}

func buildValkeyDriver(ctx context.Context) (string, error) {
	if _, err := exec.LookPath("valkey-server"); err != nil {
		return "", fmt.Errorf("%w: valkey-server is not on PATH", errUnjudged)
	}
	return buildProgram(ctx, "./embedded/valkey")
}

// keyBytes is a node's memory for one key.
type keyBytes struct{ withTTL, plain float64 }

func keyBytesRows() []row {
	rounds := &sharedRounds[keyBytes]{measure: func(ctx context.Context) (keyBytes, error) {
		plain, err := runStoreWork(ctx, "key-bytes", 0)
		if err != nil {
			return keyBytes{}, err
		}
		withTTL, err := runStoreWork(ctx, "key-bytes", contender.LongTTL)
		return keyBytes{withTTL.KeyBytes, plain.KeyBytes}, err
	}}

	return []row{
		{
			area: counterArea, work: "memory of a small key with a TTL", unit: "B", peer: "ours without a TTL",
			once: true, both: rounds.both(func(b keyBytes) (float64, float64) { return b.withTTL, b.plain }),
		},
		{
			area: counterArea, work: "memory that a TTL adds to a key", unit: "B", target: figureAtMost(48),
			once: true, ours: rounds.side(func(b keyBytes) float64 { return b.withTTL - b.plain }),
		},
	}
}

func updateRows() []row {
	const work = "Update of one key, 64 callers on three nodes"
	type result = contender.Contention

	rounds := &sharedRounds[result]{measure: func(ctx context.Context) (result, error) {
		f, err := runStoreWork(ctx, "updates", 2*time.Second)
		return f.Contention, err
	}}
	rate := func(peer string, goal target, alone func(result) float64) row {
		both := rounds.both(func(r result) (float64, float64) { return r.Rate, alone(r) })
		return row{area: counterArea, work: work, unit: "updates/s", peer: peer, target: goal, both: both}
	}
	detail := func(what, unit string, figure func(result) float64) row {
		return row{area: counterArea, work: work + ": " + what, unit: unit, ours: rounds.side(figure)}
	}

	failures := detail("failures", "calls", func(r result) float64 { return float64(r.Failures) })
	failures.target = figureAtMost(0)
	failures.total = func(float64, float64) (string, error) { return "all rounds", nil }

	return []row{
		rate("ours, one caller at the leader", ratioAtLeast(0.7).asRegressionLimit(),
			func(r result) float64 { return r.AloneAtLeader }),
		rate("ours, one caller at a follower", target{}, func(r result) float64 { return r.AloneAtFollower }),
		failures,
		detail("the leader's share", "%", func(r result) float64 { return r.Shares[0] }),
		detail("the faster follower's share", "%", func(r result) float64 { return slices.Max(r.Shares[1:]) }),
		detail("the slower follower's share", "%", func(r result) float64 { return slices.Min(r.Shares[1:]) }),
		detail("p99", "ms", func(r result) float64 { return r.P99MS }),
	}
}

// runStoreWork runs a workload of our program whose arguments are a duration and a new directory.
func runStoreWork(ctx context.Context, work string, d time.Duration) (contender.Figures, error) {
	path, err := buildStore(ctx)
	if err != nil {
		return contender.Figures{}, err
	}

	dir, err := scratchDir()
	if err != nil {
		return contender.Figures{}, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // best-effort cleanup

	return runWork(ctx, path, work, d.String(), dir)
}
