package service

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestApplyWritesFewSlices(t *testing.T) {
	tr := newTestTracker(t, TrackerConfig{})
	must(t, tr.Sync(0))
	check := func(what string, writes uint64, sizes ...int) {
		t.Helper()
		if got := sliceSizes(tr.get(t, "default/web")); tr.Stats().SliceWrites != writes || !slices.Equal(got, sizes) {
			t.Errorf("%s: %v after %d writes, want %v after %d", what, got, tr.Stats().SliceWrites, sizes, writes)
		}
	}

	must(t, tr.Apply(Changes{Services: []clusterparts.Service{webService()}, Pods: []clusterparts.Pod{webPod(0)}}))
	check("created", 1, 1)

	var scaled, replaced Changes
	for i := 1; i <= 100; i++ {
		scaled.Pods = append(scaled.Pods, webPod(i))
		replaced.DeletedPods, replaced.Pods =
			append(replaced.DeletedPods, webPod(i).Key()), append(replaced.Pods, webPod(100+i))
	}

	must(t, tr.Apply(scaled))
	check("scaled", 2, 1, 100)

	replaced.Nodes = []clusterparts.Node{{}}
	if err := tr.Apply(replaced); rejectedPath(err) != "metadata.name" {
		t.Errorf("an invalid node: %v", err)
	}

	check("replaced", 3, 1, 100)
}

// drawChanges applies up to n random deletions and n updates to the model's objects, and returns them.
func drawChanges[T clusterparts.Keyed](
	r *rand.Rand, model map[string]T, n int, draw func() T,
) (deleted []string, set []T) {
	for range r.Intn(n + 1) {
		key := draw().Key()
		deleted = append(deleted, key)
		delete(model, key)
	}

	for range r.Intn(n + 1) {
		v := draw()
		set, model[v.Key()] = append(set, v), v
	}

	return deleted, set
}

func TestApplyAgainstOracle(t *testing.T) {
	for seed := range scale.Seeds(t, 100) {
		r, w := rand.New(rand.NewSource(int64(seed))), newTrackerModel()
		tr := newTestTracker(t, TrackerConfig{MaxPerSlice: 1 + r.Intn(6), NeedNamespace: true})
		must(t, tr.Sync(0))

		known := map[string]clusterparts.Namespace{}
		for step := range 40 {
			var c Changes
			c.DeletedNamespaces, c.Namespaces = drawChanges(r, known, 1, func() clusterparts.Namespace {
				return clusterparts.Namespace{Name: pick(r, "a", "b")}
			})

			c.DeletedPods, c.Pods = drawChanges(r, w.pods, 12, func() clusterparts.Pod {
				return randomPod(r, r.Intn(20))
			})

			c.DeletedServices, c.Services = drawChanges(r, w.services, 2, func() clusterparts.Service {
				return randomService(r, fmt.Sprint("s", r.Intn(4)))
			})

			c.DeletedSlices, c.Slices = drawChanges(r, w.manual, 1, func() clusterparts.EndpointSlice {
				return randomSlice(r, pick(r, "h0", "h1"))
			})

			c.DeletedNodes, c.Nodes = drawChanges(r, w.nodes, 1, func() clusterparts.Node {
				return clusterparts.Node{
					Name:   pick(r, "n0", "n1"),
					Labels: clusterparts.Labels{clusterparts.LabelZone: pick(r, "z0", "z1")},
				}
			})

			w.hidden["a"], w.hidden["b"] = known["a"].Name == "", known["b"].Name == ""
			must(t, tr.Apply(c))
			w.check(fatal{t, fmt.Sprintf("seed %d step %d: ", seed, step)}, tr)
		}
	}
}
