package leader

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestSucceededMembersCountWhileTheirOwnerRuns(t *testing.T) {
	var pods watch.Set[*workload.Pod]
	pods.Sync(0)

	put := func(name, owner string, phase workload.Phase) {
		pod := &workload.Pod{Namespace: "d", Name: name, Gang: "g", Owner: owner}
		pod.Status.Phase = phase
		pods.Put(pod.Key(), pod, 0)
	}

	steps := []struct {
		change   func()
		finished []string
	}{
		{func() { put("a", "job", workload.Pending); put("b", "job", workload.Pending) }, nil},
		{func() { put("a", "job", workload.Succeeded) }, []string{"d/a"}},
		{func() { put("c", "job", workload.Failed) }, []string{"d/a"}},
		{func() { put("b", "job", workload.Succeeded); put("x", "next", workload.Pending) }, nil},
		{func() { put("b", "job", workload.Pending) }, []string{"d/a"}},
		{func() { pods.Delete("d/a", 0) }, nil},
	}

	finished := map[string]scheduler.Pod{}
	for ev, err := range convertPods(pods.Watch)(t.Context()) {
		switch {
		case err != nil:
			t.Fatal(err)
		case ev.Op == clusterparts.Put && ev.Value.Finished:
			finished[ev.Key] = ev.Value
			continue
		case ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete:
			delete(finished, ev.Key)
			continue
		}

		done := int(ev.Revision)
		if got := slices.Sorted(maps.Keys(finished)); done > 0 && !slices.Equal(got, steps[done-1].finished) {
			t.Errorf("after %d steps the finished members are %v", done, got)
		}
		if done == len(steps) {
			return
		}

		steps[done].change()
		pods.Sync(ev.Revision + 1)
	}
}

func TestSchedulerBindsOnceWhileItsPodsAreBehind(t *testing.T) {
	pretend(t, func(p *pretended) {
		const lag = 3 * failover
		delayPlacements := func(pod *workload.Pod) []string {
			if pod.Status.Node != "" {
				time.Sleep(lag)
			}
			return nil
		}

		slow, err := table.OpenCache(p.Context(),
			table.New(p.store, schema.Pods, table.Index[*workload.Pod]{Name: "slow", Keys: delayPlacements}))
		p.wrote(0, err)
		defer slow.Close()

		var binds atomic.Int32
		p.endTerm()
		p.view.Pods = slow
		p.scheduler.Bind = func(ctx context.Context, to scheduler.Placement) error {
			binds.Add(1)
			_, err := p.Pods.Bind(ctx, to)
			return err
		}
		p.startTerm()

		p.join("a", "1", "")
		p.wrote(p.Pods.Put(p.Context(), "default/web", workload.Pod{}))
		if node := p.podAfter(2*lag, "web").Node; node != "a" || binds.Load() != 1 {
			t.Errorf("the pod is on the node %q after %d binds", node, binds.Load())
		}
	})
}
