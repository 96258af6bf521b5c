package main

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// admittedCluster is a cluster of the area fleet-admitted: one server, pretended workers, and Deployments that are made
// through Kubernetes' API in namespaces with a quota, a LimitRange and an admission policy each.
type admittedCluster struct {
	fleetSize
	name          string        // of the directory of its profiles
	templateBytes int           // 0 for the chart's template as it is
	churn         time.Duration // for which pods come and go once the cluster is full
	profiles      string

	ours, theirs admittedResult
}

const (
	churnReplicas = 10
	churnLifetime = 10 * time.Second // of a Deployment
)

// churnSetsPerSecond gives 100 pods a second at 5,000 workers.
func (c *admittedCluster) churnSetsPerSecond() int { return max(c.Workers/500, 1) }

func (c *admittedCluster) String() string {
	if c.churn == 0 {
		return c.fleetSize.String()
	}
	return fmt.Sprintf("%v; %d pods a second come and go for %.0f s",
		c.fleetSize, churnReplicas*c.churnSetsPerSecond(), c.churn.Seconds())
}

// admittedArea has the clusters that its rows share.
type admittedArea struct{ compared, memory, heavy, largest admittedCluster }

var admittedFleet = newAdmittedArea(fullFleet)

func newAdmittedArea(s fleetSettings) *admittedArea {
	cluster := func(name string, workers, pods, replicas, divisor int) admittedCluster {
		divisor = cmp.Or(s.divisor, divisor)
		workers, pods = max(workers/divisor, 1), max(pods/divisor/replicas, 1)*replicas
		size := fleetSize{Servers: 1, Workers: workers, Pretended: workers, Pods: pods, Replicas: replicas}
		return admittedCluster{fleetSize: size, name: name, profiles: s.profiles}
	}

	// In a small cluster, a server's bounded buffers would decide the memory for a pod.
	a := &admittedArea{
		compared: cluster("compared", 1000, 10_000, 10, s.quickDivisor),
		memory:   cluster("memory", 500, 50_000, 100, 1),
		heavy:    cluster("heavy", 500, 50_000, 1000, 1),
		largest:  cluster("largest", 5000, 150_000, 100, s.quickDivisor),
	}

	a.heavy.templateBytes = 30 << 10
	a.largest.churn = s.churn
	return a
}

func (a *admittedArea) rows() []row {
	const memory = "the server's live memory for a pod"
	perPod := func(work string, c *admittedCluster) row {
		return c.row(work, "KiB", figureAtMost(6), "serverKiBPerPod")
	}

	return []row{
		a.compared.comparedRow("compared: pods that become ready", "pods/s", ratioAtLeast(10), "podsPerSecond"),
		a.compared.comparedRow("compared: the servers' CPU for a pod", "ms", ratioAtMost(0.1), "serversCPUMillisPerPod"),
		perPod("memory: "+memory, &a.memory),
		perPod("heavy: "+memory+" whose template has 30 KiB", &a.heavy),
		a.largest.goalRow("largest: a write through the API, p99", "writeMillis", time.Second),
		a.largest.goalRow("largest: from a Deployment's creation to a ready pod, p99", "startMillis", 5*time.Second),
	}
}

// row makes a row of one of our figures. The first row that needs the cluster runs it.
func (c *admittedCluster) row(work, unit string, goal target, figure string) row {
	return row{
		area: "fleet-admitted", work: work, unit: unit, target: goal, once: true,
		total: func(float64, float64) (string, error) { return c.String(), nil },
		ours:  func(ctx context.Context) (float64, error) { return c.ours.read(ctx, c, runOurAdmittedFleet, figure) },
	}
}

func (c *admittedCluster) comparedRow(work, unit string, goal target, figure string) row {
	r := c.row(work, unit, goal, figure)
	r.peer = kubeControlPlane
	r.theirs = func(ctx context.Context) (float64, error) {
		return c.theirs.read(ctx, c, runKubeAdmittedFleet, figure)
	}

	return r
}

// goalRow compares a time with the goal that Kubernetes states for its largest cluster.
func (c *admittedCluster) goalRow(work, figure string, goal time.Duration) row {
	r := c.row(work, "ms", ratioAtMost(1), figure)
	r.peer = "Kubernetes' goal"
	r.theirs = func(context.Context) (float64, error) { return toMillis(goal), nil }
	return r
}

// admittedResult is the outcome of one contender's only run of a cluster.
type admittedResult struct {
	hasRun  bool
	figures fleetFigures
	err     error
}

func (r *admittedResult) read(
	ctx context.Context, c *admittedCluster, run func(context.Context, *admittedCluster) (fleetFigures, error),
	figure string,
) (float64, error) {
	if !r.hasRun {
		r.hasRun = true
		r.figures, r.err = run(ctx, c)
	}

	return r.figures[figure], r.err
}
