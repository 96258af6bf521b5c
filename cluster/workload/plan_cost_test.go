package workload

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// prepareOneChange fills a planner with running pods, and returns a step in which one pod vanishes and is replaced.
func prepareOneChange(kind Kind, pods int) (step func()) {
	in := Input{Key: "default/app", Now: modelEpoch, Set: Set{Kind: kind}}
	switch kind {
	case Deployment, StatefulSet:
		in.Set.Replicas, in.Set.Unordered = pods, kind == StatefulSet
	case Job:
		in.Set.Completions, in.Set.Parallelism, in.Set.Indexed = pods, pods, true
	}

	p := newPlanner(&in.Set)
	for i := range pods {
		p.setNode(fmt.Sprint("n", i), &scheduler.Node{Name: fmt.Sprint("n", i)})
	}

	planAndStart := func(want int) {
		c := p.planChanges(in, nil)
		in.Status = c.Status
		if len(c.Create) != want {
			panic(fmt.Sprint("created ", len(c.Create)))
		}
		for _, pod := range c.Create {
			pod.Status = PodStatus{Node: "n", Phase: Running, Ready: true}
			p.pods.putPod(&pod)
		}
	}

	planAndStart(pods)
	return func() {
		p.pods.dropPod(p.pods.byNumber[pods/2].Name)
		planAndStart(1)
	}
}

// BenchmarkPlanOneChange has the times.
func TestOneChangeAllocatesTheSameInALargeSet(t *testing.T) {
	scale.Gate(t)

	const runs = 1000 // under the race detector, a sync.Pool drops its items at random
	for _, kind := range []Kind{Deployment, StatefulSet, DaemonSet, Job} {
		small := testing.AllocsPerRun(runs, prepareOneChange(kind, 10))
		large := testing.AllocsPerRun(runs, prepareOneChange(kind, 2000))
		if large > small+5 {
			t.Errorf("%s: %v allocations with 10 pods, %v with 2,000", kind, small, large)
		}
	}
}

func BenchmarkPlanOneChange(b *testing.B) {
	for _, kind := range []Kind{Deployment, StatefulSet, DaemonSet, Job} {
		for _, pods := range []int{100, 10_000} {
			b.Run(fmt.Sprint(kind, "/", pods), func(b *testing.B) {
				step := prepareOneChange(kind, pods)
				for b.Loop() {
					step()
				}
			})
		}
	}
}
