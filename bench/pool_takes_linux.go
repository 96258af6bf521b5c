package main

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// measureOurTakes fills a pool on pretended workers, and takes that many pods. maxPods is the pool's bound, which
// decides whether taken pods are replaced.
func measureOurTakes(maxPods int) measureFunc {
	return func(ctx context.Context) (rate float64, _ error) {
		server, err := buildProgram(ctx, benchpool)
		if err != nil {
			return 0, err
		}

		workers, err := buildProgram(ctx, "../cluster/internal/testing/benchfleet")
		if err != nil {
			return 0, err
		}

		cluster := admittedCluster{name: "takes", fleetSize: takenFleet}
		cluster.Pods = maxPods // for which the workers have room
		cluster.Workers = takenFleet.Workers * maxPods / takenFleet.Pods
		err = cluster.runOnNewMachine(ctx, "ours", func(ctx context.Context, r *admittedRun) error {
			if err := r.startBenchpool(ctx, server, "fleet", fleetServer); err != nil {
				return err
			}

			token, err := os.ReadFile(r.dir + "/worker.token")
			if err != nil {
				return err
			}

			stopWorkers, err := r.startOurWorkers(ctx, workers, string(token))
			if err != nil {
				return err
			}
			defer stopWorkers()

			rate, err = r.takeOurPods(ctx)
			return err
		})

		return rate, err
	}
}

func (r *admittedRun) takeOurPods(ctx context.Context) (float64, error) {
	c, err := r.openOurClient(ctx, fleetServer)
	if err != nil {
		return 0, err
	}
	defer c.Close()

	const set = "team0/app"
	err = fillPool(ctx, c, set, workload.Pool{Buffer: workload.Amount(takenFleet.Pods), Max: r.Pods}, workload.Pod{
		Labels:   clusterparts.Labels{"app": "app"},
		Command:  []string{"/bin/web", "-port", "8080"},
		Ports:    []clusterparts.PodPort{{Name: "http", Port: 8080}},
		Requests: map[string]int64{"cpu": 100, "memory": 128 << 20},
	})
	if err != nil {
		return 0, err
	}

	retry.Sleep(ctx, settleDelay)
	take := takeFrom(c, set)
	rate, given, err := timeTakes(ctx, takenFleet.Pods, func(ctx context.Context, _ int) (string, error) {
		return take(ctx)
	})
	if err != nil {
		return 0, err
	}
	r.report("%.0f takes a second; %d replacements are ready", rate, int(r.ready.Load())-takenFleet.Pods)

	stored, err := c.Sets.Taken(ctx, set)
	if err != nil {
		return 0, err
	}

	isSame := func(pod workload.Pod, key string) bool { return pod.Key() == key && pod.Status.Ready }
	if !slices.EqualFunc(stored, given, isSame) {
		return 0, fmt.Errorf("the server's %d taken pods are not the callers' %d ready pods", len(stored), len(given))
	}

	return rate, nil
}
