package leader

import (
	"maps"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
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
