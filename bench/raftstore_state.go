package main

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/clusterparts/clusterparts/bench/contender"
)

// Rows for a store with a million keys of 256 bytes. Each contender fills a directory once. In each round one process
// opens three nodes there and takes all measurements, which the rows share. Etcd is called through its gRPC client.
var raftstoreStateRows = []row{
	stateRow("1 M keys: start to the first linearizable get", "ms", ratioAtMost(0.2), func(s contender.State) float64 {
		return s.RestartMS
	}),
	stateRow("1 M keys: memory of a node, resident", "MB", ratioAtMost(1), func(s contender.State) float64 {
		return s.ResidentMB
	}),
	stateRow("1 M keys: live heap of a node", "MB", figureAtMost(64), func(s contender.State) float64 {
		return s.HeapMB
	}),
	stateRow("1 M keys: CPU of one collection after random puts, a node",
		"ms", ratioAtMost(0.05), func(s contender.State) float64 { return s.CollectMS }),
	stateRow("pages of 1,000 out of 1 M keys, 64 clients", "keys/s", ratioAtLeast(10), func(s contender.State) float64 {
		return s.Pages
	}),
	stateRow("ranges of 100 with an end out of 1 M keys, 64 clients",
		"keys/s", ratioAtLeast(5), func(s contender.State) float64 { return s.Ranges }),
	// Ours saves the state of all three nodes at once; etcd's is a backup of one.
	stateRow("put p99 of 64 clients during a snapshot of 1 M keys, to that without",
		"×", figureAtMost(2), func(s contender.State) float64 { return s.SnapshotP99 }),
	// Etcd's space is reclaimed by compaction and defragmentation, ours by itself after compaction.
	stateRow("longest gap between puts while space is reclaimed",
		"ms", ratioAtMost(0.018), func(s contender.State) float64 { return s.GapMS }),
}

func stateRow(work, unit string, t target, figure func(contender.State) float64) row {
	from := func(of *stateRounds) measureFunc {
		round := 0
		return func(ctx context.Context) (float64, error) {
			s, err := of.resultOfRound(ctx, round)
			round++
			return figure(s), err
		}
	}

	return row{
		area:   "raftstore-state",
		work:   work,
		unit:   unit,
		peer:   etcdByGRPC,
		target: t,
		ours:   from(&ourState),
		theirs: from(&etcdState),
	}
}

// stateRounds is a contender's rounds so far.
type stateRounds struct {
	path func(context.Context) (string, error)
	dir  string
	done []contender.State
}

var (
	ourState = stateRounds{path: func(ctx context.Context) (string, error) {
		return buildProgram(ctx, "./embedded/store")
	}}
	etcdState = stateRounds{path: func(context.Context) (string, error) { return peerPath("etcd"), nil }}
)

func (r *stateRounds) resultOfRound(ctx context.Context, round int) (contender.State, error) {
	path, err := r.path(ctx)
	if err != nil {
		return contender.State{}, err
	}

	if r.dir == "" {
		r.dir, err = scratchDir()
		if err != nil {
			return contender.State{}, err
		}
		if _, err := runState(ctx, path, "fill", r.dir); err != nil {
			return contender.State{}, fmt.Errorf("filling: %w", err)
		}
	}

	for len(r.done) <= round {
		s, err := runState(ctx, path, "state", r.dir)
		if err != nil {
			return contender.State{}, err
		}
		r.done = append(r.done, s)
	}

	return r.done[round], nil
}

func runState(ctx context.Context, path, work, dir string) (contender.State, error) {
	f, err := runWork(ctx, path, work, filepath.Join(dir, "data"))
	return f.State, err
}
