package workload_test

import (
	"math"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestTotalLimit(t *testing.T) {
	memory := func(bytes int64) map[string]int64 { return map[string]int64{"memory": bytes} }
	limited := func(bytes int64) []workload.Container { return []workload.Container{{Limits: memory(bytes)}} }
	sidecarThenInit := []workload.Container{{Limits: memory(5), Sidecar: true}, {Limits: memory(100)}}

	for name, c := range map[string]struct {
		pod  workload.Pod
		want int64
	}{
		"no limit":            {workload.Pod{}, 0},
		"one container":       {workload.Pod{Limits: memory(10)}, 10},
		"two containers":      {workload.Pod{Limits: memory(10), Containers: limited(20)}, 30},
		"one without a limit": {workload.Pod{Limits: memory(10), Containers: limited(0)}, 0},
		"a small init":        {workload.Pod{Limits: memory(10), Init: limited(3)}, 10},
		"an unbounded init":   {workload.Pod{Limits: memory(10), Init: limited(0)}, 0},
		"a sidecar and init":  {workload.Pod{Limits: memory(10), Init: sidecarThenInit}, 105},
		"a debug container":   {workload.Pod{Limits: memory(10), Debug: limited(0)}, 10},
		"only a shared limit": {workload.Pod{SharedLimits: memory(7), Containers: limited(0)}, 7},
		"a lower shared one":  {workload.Pod{SharedLimits: memory(25), Limits: memory(10), Containers: limited(20)}, 25},
		"a higher shared one": {workload.Pod{SharedLimits: memory(99), Limits: memory(10), Containers: limited(20)}, 30},
		"a sum beyond int64":  {workload.Pod{Limits: memory(math.MaxInt64), Containers: limited(2)}, math.MaxInt64},
	} {
		if got := c.pod.TotalLimit("memory"); got != c.want {
			t.Errorf("%s: the limit is %d; want %d", name, got, c.want)
		}
	}
}

func TestPodsOwnResourcesBoundAllItsContainers(t *testing.T) {
	p, unread, err := workload.PodFromManifest([]byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {
		"resources": {"limits": {"cpu": "1", "memory": "64Mi"}},
		"containers": [{"name": "a", "image": "a"}, {"name": "b", "image": "b"}]}}`))
	if err != nil || slices.Contains(unread, "spec.resources") {
		t.Fatal(unread, err)
	}

	if p.TotalLimit("memory") != 64<<20 || p.TotalLimit("cpu") != 1000 || !p.IsGuaranteed() {
		t.Errorf("the pod has the shared limits %v and the requests %v", p.SharedLimits, p.Requests)
	}

	p.Requests["memory"]--
	if p.IsGuaranteed() {
		t.Error("a pod that may use more than it requests is Guaranteed")
	}
}
