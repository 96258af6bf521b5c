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
	disksArea    = "raftstore-disks"
	diskLoadStep = 1500 * time.Millisecond // for each load

	// syncCalls are the system calls with which the contenders sync. Only ours calls pwritev2, and always to sync.
	syncCalls = "fsync,fdatasync,pwritev2"
)

// plainWriters is no store. It shows what the machine's disk delivers.
var plainWriters = embeddedStore{"three plain writers on the same disk", "plain-writers"}

// diskRound has the figures of all contenders in one round, with one delay.
type diskRound map[embeddedStore]contender.Throughput

// diskRows compare the embedded stores on a disk that takes as long for a sync as those of a cloud.
var diskRows = slices.Concat(
	slowDiskRows(2*time.Millisecond, map[int]float64{1: 1.6, 64: 2.4, 512: 1.8}),
	slowDiskRows(10*time.Millisecond, map[int]float64{1: 2, 64: 2, 512: 1.6}),
)

// slowDiskRows returns the rows of one delay. smallLimits are the regression limits for small values, by the number of
// callers. Each peer's row has the same target, so the best peer decides.
func slowDiskRows(delay time.Duration, smallLimits map[int]float64) (all []row) {
	peers := []embeddedStore{dragonboatPebble, dragonboatTiny, dragonboatTan, hashicorpWithBolt, natsSyncAlways}

	// Ours runs next to its closest rivals, and each round goes the other way, because the machine's speed drifts.
	order := []embeddedStore{
		plainWriters, natsSyncAlways, dragonboatTiny, dragonboatPebble, ourDefaultStore, dragonboatTan,
		hashicorpWithBolt,
	}
	rounds := &sharedRounds[diskRound]{measure: func(ctx context.Context) (diskRound, error) {
		slices.Reverse(order)
		return measureDiskRound(ctx, order, delay)
	}}

	add := func(work, unit, peer string, goal target, figures func(diskRound) (ours, theirs float64)) {
		all = append(all, row{
			area: disksArea, work: fmt.Sprintf("sync %d ms: %s", delay.Milliseconds(), work), unit: unit, peer: peer,
			target: goal, both: rounds.both(figures), slow: true,
		})
	}
	puts := func(work string, l contender.Load, s embeddedStore, goal target) {
		add(work+l.String(), "puts/s", s.peer, goal, func(r diskRound) (float64, float64) {
			return r[ourDefaultStore].Puts[l.String()], r[s].Puts[l.String()]
		})
	}

	for _, l := range contender.Loads {
		goal := ratioAtLeast(2)
		if !l.HasLargeValues() {
			goal = ratioAtLeast(smallLimits[l.Callers]).asRegressionLimit()
		}

		for _, s := range peers {
			puts("put ", l, s, goal)
		}
		if l.HasLargeValues() {
			puts("the disk's cap for ", l, plainWriters, target{})
		}
	}

	add("goodput at 3 × the store's own capacity", "%", "the best of the five peers", figureAtLeast(80),
		func(r diskRound) (_, best float64) {
			for _, s := range peers {
				best = max(best, r[s].Goodput)
			}
			return 100 * r[ourDefaultStore].Goodput, 100 * best
		})

	return all
}

// delaySyncs returns a command line that runs a program, and delays the return of each of its syncs. The seccomp filter
// keeps the other system calls at full speed. With -D the program is the child, so that it can be killed.
func delaySyncs(delay time.Duration) []string {
	return []string{
		"strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", os.DevNull, "-e", "trace=" + syncCalls,
		"-e", fmt.Sprintf("inject=%s:delay_exit=%d", syncCalls, delay.Microseconds()),
	}
}

// measureDiskRound runs one contender at a time, so that the background work of one does not slow another.
func measureDiskRound(ctx context.Context, stores []embeddedStore, delay time.Duration) (diskRound, error) {
	wrapper := delaySyncs(delay)
	trial := exec.CommandContext(ctx, wrapper[0], append(wrapper[1:], "true")...)
	if text, err := trial.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%w: delaying syncs with strace: %w: %s", errUnjudged, err, outputTail(text))
	}

	r := diskRound{}
	for _, s := range stores {
		f, err := s.run(ctx, wrapper, s.work+"-loads", diskLoadStep)
		if err != nil {
			return nil, err
		}
		if err := checkDelayed(f.Throughput, delay); err != nil {
			return nil, prefixError(s.work, err)
		}
		r[s] = f.Throughput
	}

	return r, nil
}

// checkDelayed fails if a put took less than the delay on average. That contender syncs by other calls than syncCalls,
// or not at all.
func checkDelayed(t contender.Throughput, delay time.Duration) error {
	for _, l := range contender.Loads {
		if rate := t.Puts[l.String()]; rate > float64(l.Callers)/delay.Seconds() {
			return fmt.Errorf("%s: %.0f puts a second cannot each have waited %v for a sync", l, rate, delay)
		}
	}
	return nil
}
