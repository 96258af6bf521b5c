package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const (
	embeddedArea = "raftstore-embedded"
	seriesStep   = 2 * time.Second // for each load of a series
)

// embeddedStore is a store in one configuration.
type embeddedStore struct {
	peer string // empty for ours
	work string // in its program
}

var (
	ourDefaultStore   = embeddedStore{"", "series"}
	ourLeastHistory   = embeddedStore{"", "series-least-history"}
	dragonboatPebble  = embeddedStore{"dragonboat v4 with Pebble", "pebble"}
	dragonboatTiny    = embeddedStore{"dragonboat v4 with its smallest Pebble", "pebble-tiny"}
	dragonboatTan     = embeddedStore{"dragonboat v4 with Tan", "tan"}
	hashicorpWithBolt = embeddedStore{"hashicorp/raft 1.7.3 with bolt", "hashicorp"}
	natsSyncAlways    = embeddedStore{"NATS 2.15.3 with sync_always", "nats"}
)

// embeddedRound has the figures of all stores in one round.
type embeddedRound struct {
	series             map[embeddedStore]contender.Series
	floor, sharedFloor float64 // see measureFloor; for one writer, and for three
}

// embeddedStoreRows compare the store with those that a Go program could embed instead. Each peer's row has the same
// target, so the best peer decides.
func embeddedStoreRows() (all []row) {
	// Ours runs next to its closest rivals, and each round goes the other way, because the machine's speed drifts.
	order := []embeddedStore{
		natsSyncAlways, dragonboatTiny, dragonboatPebble, ourDefaultStore, dragonboatTan, ourLeastHistory,
		hashicorpWithBolt,
	}
	rounds := &sharedRounds[embeddedRound]{measure: func(ctx context.Context) (embeddedRound, error) {
		slices.Reverse(order)
		return measureEmbeddedRound(ctx, order)
	}}

	add := func(work, unit, peer string, goal target, figures func(embeddedRound) (ours, theirs float64)) {
		both := rounds.both(figures)
		all = append(all, row{area: embeddedArea, work: work, unit: unit, peer: peer, target: goal, both: both})
	}

	puts := func(work string, callers int, goal target) {
		peers := []embeddedStore{dragonboatPebble, dragonboatTiny, dragonboatTan, hashicorpWithBolt, natsSyncAlways}
		for _, s := range peers {
			limit := goal
			if callers == 512 && (s == dragonboatPebble || s == dragonboatTan) {
				limit = ratioAtLeast(1.4).asRegressionLimit()
			}

			add(work, "puts/s", s.peer, limit, func(r embeddedRound) (float64, float64) {
				return r.series[ourDefaultStore].Puts[callers], r.series[s].Puts[callers]
			})
		}
	}
	puts("put, 512 callers", 512, ratioAtLeast(2))
	puts("put, 64 callers", 64, ratioAtLeast(2))
	puts("put, 1 caller", 1, ratioAtLeast(1.5))

	add("time of a put, 1 caller", "µs", "one round trip and one fsync", target{},
		func(r embeddedRound) (float64, float64) { return 1e6 / r.series[ourDefaultStore].Puts[1], r.floor })
	add("time of a put, 1 caller", "µs", "three of those at once, on one disk", target{},
		func(r embeddedRound) (float64, float64) {
			return 1e6 / r.series[ourDefaultStore].Puts[1], r.sharedFloor
		})

	gets := func(work string, s embeddedStore, goal target) {
		add(work, "gets/s", s.peer, goal, func(r embeddedRound) (float64, float64) {
			return r.series[ourDefaultStore].Gets, r.series[s].Gets
		})
	}
	for _, s := range []embeddedStore{dragonboatPebble, dragonboatTiny, dragonboatTan} {
		gets("linearizable get, 64 callers", s, ratioAtLeast(5.2))
	}
	gets("get, 64 callers; only ours is linearizable", hashicorpWithBolt, target{})
	gets("get, 64 callers; only ours is linearizable", natsSyncAlways, target{})

	memory := func(s embeddedStore, goal target) {
		add("memory of three nodes, least history", "MB", s.peer, goal, func(r embeddedRound) (float64, float64) {
			return r.series[ourLeastHistory].MemoryMB, r.series[s].MemoryMB
		})
	}
	memory(dragonboatPebble, ratioAtMost(1))
	for _, s := range []embeddedStore{dragonboatTiny, dragonboatTan, hashicorpWithBolt, natsSyncAlways} {
		memory(s, target{})
	}
	add("memory of three nodes, default history", "MB", "ours with the least history", target{},
		func(r embeddedRound) (float64, float64) {
			return r.series[ourDefaultStore].MemoryMB, r.series[ourLeastHistory].MemoryMB
		})

	return all
}

// measureEmbeddedRound runs one store at a time, so that the background work of one does not slow another.
func measureEmbeddedRound(ctx context.Context, stores []embeddedStore) (r embeddedRound, err error) {
	r.series = map[embeddedStore]contender.Series{}
	for _, s := range stores {
		r.series[s], err = s.runSeries(ctx)
		if err != nil {
			return r, err
		}
	}

	r.floor, err = measureFloor(1)
	if err != nil {
		return r, err
	}
	r.sharedFloor, err = measureFloor(3)
	return r, err
}

func (s embeddedStore) runSeries(ctx context.Context) (contender.Series, error) {
	f, err := s.run(ctx, nil, s.work, seriesStep)
	if err == nil && f.Series.MemoryMB == 0 {
		err = fmt.Errorf("%w: only Linux reports the resident memory", errUnjudged)
	}
	return f.Series, err
}

// run runs a workload of the store's program in a fresh directory, as runWrappedWork does.
func (s embeddedStore) run(
	ctx context.Context, wrapper []string, work string, step time.Duration,
) (f contender.Figures, err error) {
	path := peerPath("stores")
	if s.peer == "" || s == plainWriters {
		path, err = buildProgram(ctx, "./embedded/store")
		if err != nil {
			return f, err
		}
	}

	dir, err := scratchDir()
	if err != nil {
		return f, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // best-effort cleanup

	return runWrappedWork(ctx, wrapper, path, work, step.String(), dir)
}
