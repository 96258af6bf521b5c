package scheduler

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// TestCustomFilterAndScore has a filter that looks at a pod's labels, and a score that looks at what nodes have left.
func TestCustomFilterAndScore(t *testing.T) {
	s, err := New(Config{
		Filter: func(p *Pod, n *Node) string {
			if p.Labels["tenant"] != "" && n.Labels["tenant"] != p.Labels["tenant"] {
				return "another tenant's"
			}
			return ""
		},
		// The emptiest.
		Score: func(_ *Pod, _ *Node, left func(string) int64) float64 { return 1 - float64(left("cpu"))/8000 },
	})

	must(t, err)
	must(t, s.SetNode(Node{
		Name:        "n1",
		Labels:      clusterparts.Labels{"tenant": "a"},
		Allocatable: Resources{"cpu": 4000},
	}))

	must(t, s.SetNode(Node{
		Name:        "n2",
		Labels:      clusterparts.Labels{"tenant": "b"},
		Allocatable: Resources{"cpu": 8000},
	}))

	place := func(name, tenant string) string {
		t.Helper()
		p := Pod{Namespace: "d", Name: name, Labels: clusterparts.Labels{}, Requests: Resources{"cpu": 1000}}
		if tenant != "" {
			p.Labels["tenant"] = tenant
		}

		must(t, s.SetPod(p))
		plan := s.Plan([]PodRef{p.Ref()}, PlanOptions{})
		if len(plan.Bind) == 0 {
			return plan.Unplaced[p.Ref()].String()
		}

		_, err := s.Commit(plan)
		must(t, err)
		return plan.Bind[0].Node
	}

	for _, c := range []struct{ name, tenant, want string }{
		// 3 against 3: best fit.
		{"p1", "a", "n1"}, {"p2", "b", "n2"}, {"p3", "", "n2"}, {"p4", "", "n2"}, {"p5", "", "n2"}, {"p6", "", "n2"},
		{"p7", "c", "0/2 nodes: 2 another tenant's"}, {"p8", "", "n1"},
	} {
		if got := place(c.name, c.tenant); got != c.want {
			t.Errorf("%s of %q: %s, want %s", c.name, c.tenant, got, c.want)
		}
	}

	must(t, s.SetNode(Node{
		Name:        "n1",
		Labels:      clusterparts.Labels{"tenant": "c"},
		Allocatable: Resources{"cpu": 4000},
	}))

	if got := place("p7", "c"); got != "n1" {
		t.Errorf("after the node has changed its tenant: %s", got)
	}
	if _, err := New(Config{
		Objective: Balanced,
		Score:     func(*Pod, *Node, func(string) int64) float64 { return 0 },
	}); err == nil {
		t.Error("an Objective and a Score, and no error")
	}
}

// Pods of one State use different objectives, and Rank reports the scores.
func TestProfiles(t *testing.T) {
	s, err := New(Config{Profiles: map[string]Objective{"spread-out": LeastAllocated}})
	must(t, err)
	for _, n := range []string{"a", "b"} {
		must(t, s.SetNode(Node{Name: n, Allocatable: Resources{"cpu": 8}}))
	}

	must(t, s.SetPod(Pod{Namespace: "d", Name: "first", Node: "a", Requests: Resources{"cpu": 2}}))
	for profile, want := range map[string]string{"": "a", "default-scheduler": "a", "spread-out": "b"} {
		must(t, s.SetPod(Pod{Namespace: "d", Name: "p", Profile: profile, Requests: Resources{"cpu": 1}}))
		plan := s.Plan(nil, PlanOptions{})
		best := s.Rank(PodRef{"d", "p"}, 3)
		if len(plan.Bind) != 1 || plan.Bind[0].Node != want || len(best) != 2 || best[0].Node != want ||
			best[0].Score >= best[1].Score {
			t.Errorf("%q: %+v, rated %+v", profile, plan.Bind, best)
		}
	}

	var p Pod
	must(
		t,
		json.Unmarshal(
			[]byte(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{"schedulerName":"spread-out","containers":[]}}`), &p,
		),
	)

	if p.Profile != "spread-out" {
		t.Errorf("%+v", p)
	}

	if _, err := New(Config{Objective: Packing, Profiles: map[string]Objective{"x": BestFit}}); err == nil {
		t.Error("a profile beside Packing is taken")
	}
}

func TestConfig(t *testing.T) {
	for _, cfg := range []Config{
		{Objective: "Random"},
		{Weights: map[string]int32{"cpu": -1}},
		{Overcommit: map[string]int32{"pods": 100}},
		{NominateFor: 1},
	} {
		if _, err := New(cfg); err == nil {
			t.Errorf("%+v was taken", cfg)
		}
	}

	s, err := New(Config{Overcommit: map[string]int32{"cpu": 150}})
	must(t, err)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 1000, "memory": 10}}))

	for i, memory := range []int64{1, 1, 1, 10} {
		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint(i), Requests: Resources{"cpu": 500, "memory": memory}}))
	}

	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 3 {
		t.Errorf("%d of 3 placed with half as much again", len(plan.Bind))
	}
}

// A filter's verdict on one pod does not stand for another that differs in any field of the spec.
func TestCustomFilterSeesTheWholeSpec(t *testing.T) {
	for field, mark := range map[string]func(*Pod){
		"DaemonSet":    func(p *Pod) { p.DaemonSet = "logs" },
		"NoPreemption": func(p *Pod) { p.NoPreemption = true },
		"Profile":      func(p *Pod) { p.Profile = "batch" },
	} {
		s := newStateWithHosts(t, Config{Filter: func(p *Pod, _ *Node) string {
			if p.DaemonSet != "" || p.NoPreemption || p.Profile != "" {
				return "marked"
			}
			return ""
		}}, 1)
		placeOne(t, s, Pod{Namespace: "d", Name: "plain"})

		marked := Pod{Namespace: "d", Name: "marked"}
		mark(&marked)
		must(t, s.SetPod(marked))
		placeOne(t, s, Pod{Namespace: "d", Name: "plain-again"})
		if plan := s.Plan([]PodRef{marked.Ref()}, PlanOptions{}); len(plan.Bind) > 0 {
			t.Errorf("a pod that the filter refuses for its %s is placed", field)
		}
	}
}
