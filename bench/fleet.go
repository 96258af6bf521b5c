package main

import (
	"cmp"
	"context"
	"flag"
	"slices"
	"strings"
	"time"
)

// fleetSettings has the sizes of the area fleet. A row appends its own to its description, so a record always says
// them.
type fleetSettings struct {
	workers, agents, middleWorkers, mostPods, peerNodes, peerPods int
	flags, profiles                                               string // for benchfleet

	// These are for the area fleet-admitted, whose sizes they divide. A divisor of 0 leaves the choice to each row.
	divisor, quickDivisor int
	churn                 time.Duration
}

var (
	fullFleet = fleetSettings{
		workers:       10_000,
		middleWorkers: 1000,
		mostPods:      1_000_000,
		peerNodes:     1000,
		peerPods:      10_000,
		quickDivisor:  1,
		churn:         5 * time.Minute, // long enough for a snapshot of the store
	}
	quickFleet = fleetSettings{
		workers:       1000,
		middleWorkers: 300,
		mostPods:      100_000,
		peerNodes:     100,
		peerPods:      1000,
		quickDivisor:  10,
		churn:         30 * time.Second,
	}
)

// defineFleetFlags returns what gives the settings once the flags are parsed.
func defineFleetFlags() func(quick bool) fleetSettings {
	workers := flag.Int("fleet-workers", 0,
		"workers of the largest cluster, each with 30 pods (default 10000, with -quick 1000)")
	agents := flag.Int("fleet-agents", 0,
		"the most workers with the real agent, at least 20, if memory is short; the others are pretended (default all)")
	mostPods := flag.Int("fleet-pods", 0, "pods on one server, 100 a worker (default 1000000, with -quick 100000)")
	peerNodes := flag.Int("fleet-peer-nodes", 0,
		"nodes in the comparison with Kubernetes (default 1000, with -quick 100)")
	peerPods := flag.Int("fleet-peer-pods", 0, "pods in that comparison (default 10 a node)")

	divisor := flag.Int("fleet-divisor", 0,
		"in fleet-admitted, divide workers and pods by this number (default 1, with -quick 10 but for the rows of memory)")
	churn := flag.Duration("fleet-churn", 0, "in fleet-admitted, how long pods come and go (default 5m, with -quick 30s)")

	flags := flag.String("fleet-flags", "", "more `flags` for cluster/internal/testing/benchfleet, such as '-limit 10m'")
	profiles := flag.String("fleet-profiles", "",
		"keep the logs and the CPU and heap profiles of servers and workers in this `directory`")
	return func(quick bool) fleetSettings {
		s := fullFleet
		if quick {
			s = quickFleet
		}

		s.workers = cmp.Or(*workers, s.workers)
		s.mostPods = cmp.Or(*mostPods, s.mostPods)
		s.peerNodes = cmp.Or(*peerNodes, s.peerNodes)
		s.peerPods = cmp.Or(*peerPods, 10*s.peerNodes)
		s.divisor = max(*divisor, 0)
		s.churn = cmp.Or(max(*churn, 0), s.churn)
		s.flags = *flags
		s.profiles = *profiles
		if *agents != 0 {
			s.agents = max(*agents, 20)
		}

		return s
	}
}

// fleetArea has the clusters that its rows share.
type fleetArea struct {
	small, middle, large, sparse, crowded, chart, compared fleetRun

	kube    fleetFigures // nil until it has run
	kubeErr error
}

var fleet = newFleetArea(fullFleet)

func newFleetArea(s fleetSettings) *fleetArea {
	run := func(size fleetSize) fleetRun {
		return fleetRun{fleetSize: size, flags: strings.Fields(s.flags), profiles: s.profiles}
	}

	withAgents := func(workers int) fleetRun {
		return run(fleetSize{
			Servers:   3,
			Workers:   workers,
			Pods:      30 * workers,
			Replicas:  10,
			Pretended: max(0, workers-cmp.Or(s.agents, workers)),
		})
	}

	sparse := withAgents(s.workers)
	sparse.Pods = 3 * s.workers

	return &fleetArea{
		small: withAgents(100), middle: withAgents(s.middleWorkers), large: withAgents(s.workers), sparse: sparse,
		crowded: run(fleetSize{
			Servers:   1,
			Workers:   s.mostPods / 100,
			Pods:      s.mostPods,
			Replicas:  100,
			Pretended: s.mostPods / 100,
		}),
		chart: run(fleetSize{
			Servers:   1,
			Workers:   s.mostPods / 1000,
			Pods:      s.mostPods / 10,
			Replicas:  100,
			Pretended: s.mostPods / 1000,
			Chart:     true,
		}),
		compared: run(fleetSize{
			Servers:   1,
			Workers:   s.peerNodes,
			Pods:      s.peerPods,
			Replicas:  10,
			Pretended: s.peerNodes,
		}),
	}
}

// fleetFigure is a figure of a step of a run, multiplied by scale.
type fleetFigure struct {
	run        *fleetRun
	step, name string
	scale      float64
}

func (f fleetFigure) measure(ctx context.Context) (float64, error) {
	figure, err := f.run.figure(ctx, f.step, f.name)
	return figure * f.scale, err
}

// fleetRow makes a row of our figure and, if there is one, the peer's.
func fleetRow(work, unit, peer string, goal target, figures ...fleetFigure) row {
	r := row{area: "fleet", work: work, unit: unit, peer: peer, target: goal, once: true, ours: figures[0].measure}
	r.total = func(float64, float64) (string, error) { return figures[0].run.String(), nil }
	r.prepare = func() {
		for _, f := range figures {
			f.run.steps = append(f.run.steps, f.step)
		}
	}

	if len(figures) > 1 {
		r.theirs = figures[1].measure
	}

	return r
}

const (
	kubeControlPlane = "Kubernetes 1.34.3, etcd 3.4.16"
	hundredWorkers   = "ours with 100 workers"
)

// rows come in seven groups, each with the first word of its descriptions.
func (a *fleetArea) rows() []row {
	memory := fleetFigure{&a.crowded, "fill", "serverBytesPerPod", 1.0 / 1024}
	crowded := fleetRow("crowded: the server's live memory for a pod", "KiB", "", figureAtMost(4), memory)

	memory.run = &a.chart
	chart := fleetRow("chart: the server's live memory for a Helm chart's pod", "KiB", "", target{}, memory)

	restart := row{
		area:   "fleet",
		work:   "restart: a server with 100,000 pods, until it is ready, median of 3",
		unit:   "ms",
		peer:   "its store alone",
		target: ratioAtMost(2),
		once:   true,
		both:   measureRestartAgainstStore,
	}

	sparse := restartRows("sparse", &a.sparse)

	return slices.Concat(
		a.largestRows(), sparse, a.middleRows(), []row{crowded, chart}, a.comparedRows(), []row{restart},
	)
}

func (a *fleetArea) largestRows() []row {
	figure := func(step, name string) fleetFigure { return fleetFigure{&a.large, step, name, 1} }

	// The time of this row is the sum of two steps.
	ready := fleetRow("largest: all workers join and all pods are ready", "s", "half an hour",
		ratioAtMost(1), figure("fill", "seconds"))
	ready.ours = nil
	ready.both = func(ctx context.Context) (float64, float64, error) {
		join, err := a.large.figure(ctx, "join", "seconds")
		if err != nil {
			return 0, 0, err
		}

		fill, err := a.large.figure(ctx, "fill", "seconds")
		return join + fill, 1800, err
	}

	return slices.Concat([]row{ready}, a.costRows("largest", &a.large, ratioAtMost(2.15).asRegressionLimit()), []row{
		fleetRow("largest: the busiest server's CPU for a pod",
			"ms", "", target{}, figure("fill", "busiestCPUMillisPerPod")),
		fleetRow("largest: one worker stalls, starts of other pods that wait",
			"starts", "", figureAtMost(0), figure("stall", "delayed")),
		harmRow("largest: a server is killed", &a.large, "kill-server"),
		harmRow("largest: the leader is killed", &a.large, "kill-leader"),
	}, restartRows("largest", &a.large), []row{
		deathsRow("largest", &a.large, ratioAtMost(2.5).asRegressionLimit()),
	})
}

func (a *fleetArea) middleRows() []row {
	return slices.Concat(
		a.costRows("middle", &a.middle, ratioAtMost(1.5)),
		restartRows("middle", &a.middle),
		[]row{deathsRow("middle", &a.middle, ratioAtMost(1))},
	)
}

// costRows compare the costs in a cluster with the costs in the smallest cluster.
func (a *fleetArea) costRows(group string, r *fleetRun, cpuLimit target) []row {
	compare := func(work, unit string, limit target, step, name string, scale float64) row {
		ours := fleetFigure{r, step, name, scale}
		small := fleetFigure{&a.small, step, name, scale}
		return fleetRow(group+": "+work, unit, hundredWorkers, limit, ours, small)
	}

	return []row{
		compare("the servers' CPU for a pod, from Put to ready", "ms", cpuLimit, "fill", "serversCPUMillisPerPod", 1),
		compare("a worker with data planes and 30 pods, live memory", "KB", ratioAtMost(2), "cost", "workerBytes", 1e-3),
		compare("that worker receives, while 2 % of all pods come and go elsewhere", "B/s", ratioAtMost(2),
			"cost", "receivedBytesPerSecond", 1),
	}
}

// comparedRows share one run of Kubernetes.
func (a *fleetArea) comparedRows() []row {
	compare := func(work, unit string, goal target, name string) row {
		r := fleetRow("compared: "+work, unit, kubeControlPlane, goal, fleetFigure{&a.compared, "fill", name, 1})
		r.theirs = func(ctx context.Context) (float64, error) {
			if a.kube == nil && a.kubeErr == nil {
				a.kube, a.kubeErr = fillKubernetes(ctx, a.compared.fleetSize)
			}
			return a.kube[name], a.kubeErr
		}
		return r
	}

	return []row{
		compare("the servers' CPU for a pod, from Put to ready", "ms", ratioAtMost(0.05), "serversCPUMillisPerPod"),
		compare("pods that become ready", "pods/s", ratioAtLeast(20), "podsPerSecond"),
	}
}

// harmRow counts the workers and pods that an outage of servers harms.
func harmRow(outage string, r *fleetRun, step string) row {
	work := outage + ", workers that count as down and pods that move"
	return fleetRow(work, "harmed", "", figureAtMost(0), fleetFigure{r, step, "harmed", 1})
}

// restartRows have the harm of a restart of all servers, and its work for each worker.
func restartRows(group string, r *fleetRun) []row {
	const step = "restart-servers"
	outage := group + ": all servers are killed and restart"
	cost := func(work, unit string, goal target, name string) row {
		return fleetRow(outage+", "+work, unit, "", goal, fleetFigure{r, step, name, 1})
	}

	return []row{
		harmRow(outage, r, step),
		cost("until all has settled", "s", target{}, "seconds"),
		cost("connections of a worker", "connections", figureAtMost(1.2), "connectionsPerWorker"),
		cost("registrations of a worker", "registrations", figureAtMost(1), "registrationsPerWorker"),
		cost("pods that start again", "pods", figureAtMost(0), "podRestarts"),
		cost("the servers' CPU for a worker", "ms", target{}, "serversCPUMillisPerWorker"),
		cost("the latest timer of the workers' processes", "s", target{}, "timersLateSeconds"),
	}
}

func deathsRow(group string, r *fleetRun, goal target) row {
	work := group + ": a tenth of the workers die, until their pods are ready elsewhere"
	took := fleetFigure{r, "deaths", "seconds", 1}
	limit := fleetFigure{r, "deaths", "limitSeconds", 1}
	return fleetRow(work, "s", "twice Failover", goal, took, limit)
}
