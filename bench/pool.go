package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// commandTimes are those of one contender in one round, in ms.
type commandTimes struct {
	pooled  float64 // until the first output in a pod from a pool; the peer has no pools
	created float64 // the same in a pod that is started for the request
	running float64 // a whole command in a pod that the caller has already
	bare    float64 // the same by the runtime alone, in our container
}

// snapshotTimes are in ms, by the size of the image.
type snapshotTimes struct{ large, small float64 }

const takers = 64

var takenFleet = fleetSize{Servers: 1, Workers: 100, Pods: 10_000, Replicas: 10_000}

func poolRows() []row {
	peer := shareSeries(measureKubeCommands)
	snapshots := shareSeries(measureSnapshots)

	return slices.Concat(
		commandRows("crun", peer, ratioAtMost(0.03), ratioAtMost(0.15), ratioAtMost(0.3)),
		commandRows("runc", peer,
			ratioAtMost(0.11).asRegressionLimit(), target{}, ratioAtMost(0.74).asRegressionLimit()),
		fileRows(),
		[]row{
			{
				area:   "pool",
				work:   "64 callers take 10,000 pretended pods",
				unit:   "takes/s",
				peer:   "Kubernetes 1.34.3, etcd 3.4.16",
				target: ratioAtLeast(10),
				ours:   measureOurTakes(takenFleet.Pods),
				theirs: measureKubeClaims,
				once:   true,
			},
			{
				area: "pool",
				work: "the same while the pool starts replacements",
				unit: "takes/s",
				ours: measureOurTakes(2 * takenFleet.Pods),
				once: true,
			},
			{
				area:   "pool",
				work:   "a snapshot with 10 MB of changes, on an image of 1 GB",
				unit:   "ms",
				peer:   "ours on an image of 10 MB",
				target: ratioAtMost(1.5),
				both:   snapshots.both(func(t snapshotTimes) (float64, float64) { return t.large, t.small }),
			},
		})
}

func commandRows(ociRuntime string, peer *sharedRounds[commandTimes], fromPool, fromEmpty, inRunning target) []row {
	rounds := shareSeries(func(ctx context.Context) ([]commandTimes, error) {
		return measureOurCommands(ctx, ociRuntime)
	})

	newRow := func(work string, limit target, ours, theirs func(commandTimes) float64) row {
		return row{
			area:   "pool",
			work:   work + ", on " + ociRuntime,
			unit:   "ms",
			peer:   kubelet,
			target: limit,
			ours:   rounds.side(ours),
			theirs: peer.side(theirs),
		}
	}

	pooled := func(t commandTimes) float64 { return t.pooled }
	created := func(t commandTimes) float64 { return t.created }
	running := func(t commandTimes) float64 { return t.running }
	return []row{
		newRow("request to first output, from a pool", fromPool, pooled, created),
		newRow("request to first output, with an empty pool", fromEmpty, created, created),
		newRow("one command in a running pod on a worker", inRunning, running, running),
		{
			area: "pool",
			work: "the same command beside its limit, on " + ociRuntime,
			unit: "ms",
			peer: "a bare " + ociRuntime + " exec in the same container",
			both: rounds.both(func(t commandTimes) (float64, float64) { return t.running, t.bare }),
		},
	}
}

func fileRows() []row {
	cpu := func(millis float64) float64 { return millis }
	return []row{
		{
			area:   "pool",
			work:   "writing a file of 1 KB in a running pod on a worker: CPU, on runc",
			unit:   "ms",
			peer:   kubelet,
			target: ratioAtMost(0.1),
			ours:   shareSeries(measureOurWrites).side(cpu),
			theirs: shareSeries(measureKubeWrites).side(cpu),
		},
		{
			area:   "pool",
			work:   "1,000 small files, 50 at once, on busy CPUs: failed files and lapsed leases",
			unit:   "failures",
			target: figureAtMost(0),
			ours:   measureFileBurst,
			once:   true,
		},
	}
}

// takeFunc takes the i-th pod, and returns its name.
type takeFunc func(ctx context.Context, i int) (string, error)

// timeTakes returns takes a second, and the sorted names of the pods. The first takes, as many as there are callers, do
// not count, since they open the connections and fill the caches.
func timeTakes(ctx context.Context, pods int, take takeFunc) (rate float64, names []string, _ error) {
	names = make([]string, pods)
	if err := takeAtOnce(ctx, names[:takers], 0, take); err != nil {
		return 0, nil, err
	}

	began := time.Now()
	if err := takeAtOnce(ctx, names, takers, take); err != nil {
		return 0, nil, err
	}
	rate = float64(pods-takers) / time.Since(began).Seconds()

	slices.Sort(names)
	names = slices.Compact(names)
	if len(names) != pods {
		return 0, nil, fmt.Errorf("%d takes have got only %d different pods", pods, len(names))
	}

	return rate, names, nil
}

// takeAtOnce fills names, beginning at first.
func takeAtOnce(ctx context.Context, names []string, first int, take takeFunc) error {
	var begun atomic.Int64
	next := func() int { return first + int(begun.Add(1)) - 1 }

	callers, ctx := errgroup.WithContext(ctx)
	for range takers {
		callers.Go(func() (err error) {
			for i := next(); i < len(names) && err == nil; i = next() {
				names[i], err = take(ctx, i)
			}
			return err
		})
	}

	return callers.Wait()
}
