package scheduler

import (
	"fmt"
	"maps"
	"math/rand"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The plan must not depend on the order of updates, an order-preserving renaming of nodes, an additional infeasible
// node, or doubling all amounts.
func TestIrrelevantChangesKeepPlan(t *testing.T) {
	for seed := range scale.Seeds(t, 400) {
		r := rand.New(rand.NewSource(int64(seed)))
		nodes, pods := map[string]Node{}, map[string]Pod{}
		for range 8 {
			n := randomNode(r)
			nodes[n.Name] = n
		}

		for range 20 {
			p := randomPod(r)
			pods[p.Key()] = p
		}

		plan := func(tell []func(*State), back func(string) string) []Placement {
			s := newTestState(t)
			for _, f := range tell {
				f(s)
			}
			bind := s.Plan(nil, PlanOptions{}).Bind
			for i := range bind {
				bind[i].Node = back(bind[i].Node)
			}
			return bind
		}

		all := func(node func(Node) Node, pod func(Pod) Pod) (tell []func(*State)) {
			for _, key := range slices.Sorted(maps.Keys(nodes)) {
				n := node(nodes[key].clone())
				tell = append(tell, func(s *State) { must(t, s.SetNode(n)) })
			}
			for _, key := range slices.Sorted(maps.Keys(pods)) {
				p := pod(pods[key].clone())
				tell = append(tell, func(s *State) { must(t, s.SetPod(p)) })
			}
			return tell
		}

		keep := func(s string) string { return s }
		node := func(n Node) Node { return n }
		pod := func(p Pod) Pod { return p }

		want := plan(all(node, pod), keep)
		check := func(what string, got []Placement) {
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d, %s:\n%v, want\n%v", seed, what, got, want)
			}
		}

		mixed := all(node, pod)
		r.Shuffle(len(mixed), func(i, j int) { mixed[i], mixed[j] = mixed[j], mixed[i] })
		check("told in another order", plan(mixed, keep))

		check("with a node that takes nobody", plan(append(all(node, pod), func(s *State) {
			must(t, s.SetNode(Node{Name: "n3b", Allocatable: Resources{ResourcePods: 0}}))
		}), keep))

		rename := func(name string) string { return strings.Replace(name, "n", "machine-", 1) }
		check("nodes renamed", plan(all(func(n Node) Node {
			n.Name = rename(n.Name)
			if n.Labels["host"] != "" {
				n.Labels["host"] = n.Name
			}
			return n
		}, func(p Pod) Pod {
			p.Node = rename(p.Node)
			terms := func(all ...*NodeTerm) {
				for _, t := range all {
					t.Names = slices.Clone(t.Names)
					for i := range t.Names {
						t.Names[i].Values = []string{rename(t.Names[i].Values[0])}
					}
				}
			}

			for i := range p.NodeAffinity {
				terms(&p.NodeAffinity[i])
			}

			for i := range p.PreferNodes {
				terms(&p.PreferNodes[i].Term)
			}

			return p
		}), func(s string) string { return strings.Replace(s, "machine-", "n", 1) }))

		twice := func(r Resources) {
			for name := range r {
				if name != ResourcePods && name != "gpu" { // a share is of one device
					r[name] *= 2
				}
			}
		}

		check("twice as much of all", plan(all(func(n Node) Node { twice(n.Allocatable); return n }, func(p Pod) Pod {
			twice(p.Requests)
			return p
		}), keep))
	}
}

// The first two members differ only in their labels, and so only one of them can start a group.
func TestGangWithEqualSpecsHasOnePlan(t *testing.T) {
	near := func(app, topology string) []PodTerm {
		return []PodTerm{{Selector: mustParseSelector(t, "app="+app), TopologyKey: topology}}
	}
	a, b := clusterparts.Labels{"app": "a"}, clusterparts.Labels{"app": "b"}
	members := []Pod{
		{Labels: a, Requests: Resources{"cpu": 1}, PodAffinity: near("b", clusterparts.LabelHostname)},
		{Labels: b, Requests: Resources{"cpu": 1}, PodAffinity: near("b", clusterparts.LabelHostname)},
		{Labels: b, Requests: Resources{"cpu": 2}, PodAntiAffinity: near("b", "zone")},
		{Labels: b, Requests: Resources{"cpu": 2}, PodAffinity: near("a", "zone")},
	}

	plans := map[string]int{}
	for range 200 {
		s, err := New(Config{Objective: LeastAllocated})
		must(t, err)
		for i, zone := range []string{"x", "x", "y"} {
			name := fmt.Sprint("n", i)
			labels := clusterparts.Labels{clusterparts.LabelHostname: name, "zone": zone}
			must(t, s.SetNode(Node{Name: name, Labels: labels, Allocatable: Resources{"cpu": 20}}))
		}

		must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 4}))
		for i, p := range members {
			p.Namespace, p.Name, p.Gang = "d", fmt.Sprint("m", i), "g"
			must(t, s.SetPod(p))
		}
		plans[fmt.Sprint(s.Plan(nil, PlanOptions{}).Bind)]++
	}

	if len(plans) != 1 {
		t.Errorf("the same calls give these plans: %v", plans)
	}
}
