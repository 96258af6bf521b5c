package scheduler

import (
	"fmt"
	"math/rand"
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Under every objective, plans violate no constraint, miss no feasible node, and are deterministic.
func TestObjectives(t *testing.T) {
	for _, objective := range []Objective{LeastAllocated, Balanced, DotProduct, Fragmentation, Packing} {
		for seed := range scale.Seeds(t, 40) {
			r := rand.New(rand.NewSource(int64(seed)))
			w := &oracle{map[string]Node{}, map[string]Pod{}, map[string]clusterparts.Labels{}}

			var states []*State
			for range 2 {
				s, err := New(Config{Objective: objective, Device: "gpu", Weights: map[string]int32{"memory": 2}})
				must(t, err)
				states = append(states, s)
			}

			for step := range 60 {
				n, p, gone := randomNode(r), randomPod(r), fmt.Sprint("n", r.Intn(7))
				var plans []Plan
				for _, s := range states {
					switch step % 4 {
					case 0:
						must(t, s.SetNode(n))
						w.nodes[n.Name] = n
					case 1:
						if step%12 == 1 {
							must(t, s.DeleteNode(gone))
							delete(w.nodes, gone)
						}
					default:
						must(t, s.SetPod(p))
						w.pods[p.Key()] = p
					}

					plans = append(plans, s.Plan(nil, PlanOptions{}))
				}

				if !reflect.DeepEqual(plans[0].Bind, plans[1].Bind) {
					t.Fatalf("%s seed %d step %d: %v, then %v", objective, seed, step, plans[0].Bind, plans[1].Bind)
				}

				var before []Placement
				for _, b := range plans[0].Bind {
					if why := w.firstRefusal(w.pods[b.Pod.String()], b.Node, before); why != "" {
						t.Fatalf("%s seed %d step %d: %v: %s", objective, seed, step, b, why)
					}
					before = append(before, b)
				}

				for ref, why := range plans[0].Unplaced {
					if why.Feasible > 0 {
						t.Fatalf("%s seed %d step %d: %v is not placed: %v", objective, seed, step, ref, why)
					}
				}

				if step%3 == 0 {
					for i, s := range states {
						dropped, err := s.Commit(plans[i])
						must(t, err)
						if len(dropped) > 0 {
							t.Fatal(dropped)
						}
					}

					for _, b := range plans[0].Bind {
						p := w.pods[b.Pod.String()]
						p.Node, p.Share.Device = b.Node, b.Device
						w.pods[p.Key()] = p
					}
				}
			}
		}
	}
}
