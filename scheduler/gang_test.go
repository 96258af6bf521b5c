package scheduler

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// addRacks makes nodes of 4 cpu: rack r0 has 2, r1 has 4, r2 has 8 of them; r0 and r1 are block b0.
func addRacks(t testing.TB, s *State) {
	t.Helper()
	for r, n := range []int{2, 4, 8} {
		for i := range n {
			must(t, s.SetNode(Node{Name: fmt.Sprintf("r%d-%d", r, i), Allocatable: Resources{"cpu": 4},
				Labels: clusterparts.Labels{"rack": fmt.Sprint("r", r), "block": fmt.Sprint("b", r/2)}}))
		}
	}
}

func addGangWorkers(t testing.TB, s *State, gang string, n int, priority int32) {
	t.Helper()
	for i := range n {
		must(t, s.SetPod(Pod{
			Namespace: "d",
			Name:      fmt.Sprintf("%s-%02d", gang, i),
			Gang:      gang,
			Priority:  priority,
			Requests:  Resources{"cpu": 2},
		}))
	}
}

func TestGang(t *testing.T) {
	for _, c := range []struct {
		name    string
		gang    Gang
		pods    int
		placed  int
		domains []string // of nodes that are used, by their first two letters
		why     string
	}{
		{"the smallest rack that holds all", Gang{Min: 6, Within: []string{"rack"}}, 6, 6, []string{"r1"}, ""},
		{"a block where no rack does", Gang{Min: 5, Within: []string{"rack", "block"}}, 12, 12, []string{"r2"}, ""},
		{"anywhere", Gang{Min: 5, Within: []string{"rack"}}, 24, 24, []string{"r0", "r1", "r2"}, ""},
		{"at least the minimum", Gang{Min: 20}, 40, 28, []string{"r0", "r1", "r2"}, ""},
		{"less than the minimum", Gang{Min: 29}, 40, 0, nil, "of a gang that has no room together (d/g-28: 0/14 nodes: 14 too little cpu)"},
		{"required: a part of it in the tightest block", Gang{Min: 10, Within: []string{"rack", "block"}, Required: true}, 30, 12, []string{"r0", "r1"}, ""},
		{"required: no domain", Gang{Min: 17, Within: []string{"rack", "block"}, Required: true}, 28, 0, nil, "of a gang that has no room together in one block"},
		{"too few pods yet", Gang{Min: 3}, 2, 0, nil, "of a gang with too few pods"},
		{"nobody has made it", Gang{}, 2, 0, nil, "of a gang that is not there"},
	} {
		s := newTestState(t)
		addRacks(t, s)
		addGangWorkers(t, s, "g", c.pods, 0)

		if c.gang.Min > 0 {
			c.gang.Namespace, c.gang.Name = "d", "g"
			must(t, s.SetGang(c.gang))
		}

		plan := s.Plan(nil, PlanOptions{})
		var domains []string
		for _, b := range plan.Bind {
			domains = append(domains, b.Node[:2])
		}

		slices.Sort(domains)
		domains = slices.Compact(domains)
		if len(plan.Bind) != c.placed || !slices.Equal(domains, c.domains) || len(plan.Unplaced) != c.pods-c.placed {
			t.Errorf("%s: %d placed on %v, %d not", c.name, len(plan.Bind), domains, len(plan.Unplaced))
		}

		if why := plan.Unplaced[PodRef{"d", "g-00"}]; c.why != "" && why.String() != "0/14 nodes: 14 "+c.why {
			t.Errorf("%s: %v", c.name, why)
		}
		if dropped, err := s.Commit(plan); err != nil || len(dropped) > 0 {
			t.Errorf("%s: %v, %v", c.name, dropped, err)
		}
	}
}

// A gang that no longer fits at Commit is not bound in part. New members join the running ones, and preemption evicts
// the whole gang.
func TestGangStaysWhole(t *testing.T) {
	s := newTestState(t)
	addRacks(t, s)
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 4, Within: []string{"rack"}}))
	addGangWorkers(t, s, "g", 4, 0)
	plan := s.Plan(nil, PlanOptions{})
	must(t, s.SetPod(Pod{Namespace: "d", Name: "quick", Node: plan.Bind[3].Node, Requests: Resources{"cpu": 4}}))
	dropped, err := s.Commit(plan)
	must(t, err)
	if len(dropped) != 4 || s.Stats().Pending != 4 || !errors.Is(dropped[3].Err, ErrGang) {
		t.Fatalf("dropped %v, %+v", dropped, s.Stats())
	}

	must(t, s.DeletePod("d/quick"))
	_, err = s.Commit(s.Plan(nil, PlanOptions{}))
	must(t, err)
	must(t, s.SetPod(Pod{Namespace: "d", Name: "g-04", Gang: "g", Requests: Resources{"cpu": 2}}))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
		t.Errorf("one more: %+v", plan)
	}

	must(t, s.DeletePod("d/g-04"))
	for i := range 12 { // full but for the gang
		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint("full-", i), Priority: 9, Requests: Resources{"cpu": 4}}))
	}

	_, err = s.Commit(s.Plan(nil, PlanOptions{}))
	must(t, err)
	must(t, s.SetPod(Pod{Namespace: "d", Name: "vip", Priority: 10, Requests: Resources{"cpu": 2}}))
	if plan := s.Plan([]PodRef{{"d", "vip"}}, PlanOptions{Preempt: PreemptLower}); len(plan.Evict) != 4 {
		t.Errorf("a gang of 4 loses %v", plan.Evict)
	}
}

// TestGangPreempts: a gang that needs victims waits as a whole.
func TestGangPreempts(t *testing.T) {
	s := newTestState(t)
	for _, n := range []string{"a", "b"} {
		must(t, s.SetNode(Node{Name: n, Allocatable: Resources{"cpu": 2}}))
	}

	must(t, s.SetPod(Pod{Namespace: "d", Name: "old", Node: "a", Requests: Resources{"cpu": 2}}))
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2}))
	addGangWorkers(t, s, "g", 2, 5)

	plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower})
	if len(plan.Bind) != 0 || len(plan.Nominate) != 2 || len(plan.Evict) != 1 || len(plan.Unplaced) != 2 {
		t.Fatalf("%+v", plan)
	}

	_, err := s.Commit(plan)
	must(t, err)
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 0 {
		t.Errorf("before the victim is gone: %+v", plan)
	}

	must(t, s.DeletePod("d/old"))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 2 {
		t.Errorf("after: %+v", plan)
	}
}

func BenchmarkGang(b *testing.B) {
	s := newTestState(b)
	for i := range 5000 {
		must(b, s.SetNode(Node{
			Name:        fmt.Sprintf("n%04d", i),
			Allocatable: Resources{"cpu": 64},
			Labels:      clusterparts.Labels{"block": fmt.Sprint(i * i / 1_000_000)},
		}))
	}

	must(b, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 1000, Within: []string{"block"}, Required: true}))
	for i := range 1000 {
		must(b, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint("g", i), Gang: "g", Requests: Resources{"cpu": 16}}))
	}

	for b.Loop() {
		if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1000 {
			b.Fatal(len(plan.Bind))
		}
	}
}

// Members with few feasible nodes go first, so that more flexible members do not take those nodes.
func TestGangPlacesMostConstrainedFirst(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 1}, Labels: clusterparts.Labels{"disk": "ssd"}}))
	must(t, s.SetNode(Node{Name: "b", Allocatable: Resources{"cpu": 2}}))
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "any", Gang: "g", Requests: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{
		Namespace:    "d",
		Name:         "picky",
		Gang:         "g",
		Requests:     Resources{"cpu": 1},
		NodeSelector: clusterparts.Labels{"disk": "ssd"},
	}))

	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 2 {
		t.Errorf("both fit: %v", plan.Unplaced)
	}
}

// No member is bound if the gang lost a pod, or its minimum rose, after Plan.
func TestGangChangesBeforeCommit(t *testing.T) {
	for name, change := range map[string]func(*State) error{
		"a pod is deleted": func(s *State) error { return s.DeletePod("d/g-01") },
		"it wants more":    func(s *State) error { return s.SetGang(Gang{Namespace: "d", Name: "g", Min: 4}) },
		"it is deleted":    func(s *State) error { return s.DeleteGang("d/g") },
	} {
		s := newTestState(t)
		addRacks(t, s)
		must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 3}))
		addGangWorkers(t, s, "g", 3, 0)
		plan := s.Plan(nil, PlanOptions{})
		must(t, change(s))
		dropped, err := s.Commit(plan)
		must(t, err)
		if pods := s.Stats().Pods; len(dropped) != 3 || s.Stats().Pending != pods {
			t.Errorf("%s: dropped %v, %+v", name, dropped, s.Stats())
		}
	}
}

// Moves do not take a pod out of the domain that its gang requires.
func TestGangStaysInItsRack(t *testing.T) {
	s := newTestState(t)
	for name, rack := range map[string]string{"a1": "a", "a2": "a", "b1": "b"} {
		must(t, s.SetNode(Node{
			Name:        name,
			Allocatable: Resources{"cpu": 4},
			Labels:      clusterparts.Labels{"rack": rack},
		}))
	}

	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2, Within: []string{"rack"}, Required: true}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "g0", Gang: "g", Node: "a1", Requests: Resources{"cpu": 4}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "g1", Gang: "g", Node: "a2", Requests: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "other", Node: "b1", Requests: Resources{"cpu": 2}}))

	m := s.Consolidate(MoveOptions{})
	if slices.ContainsFunc(m.Moves, func(m Move) bool { return m.Pod.Name == "g1" }) {
		t.Errorf("%+v", m)
	}

	if m := s.Drain("a2", MoveOptions{}); len(m.Moves) != 0 || len(m.Stuck) != 1 {
		t.Errorf("%+v", m)
	}
}

func TestFinishedMembersCount(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 2}}))
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "done", Gang: "g", Node: "a", Finished: true}))
	addGangWorkers(t, s, "g", 1, 0)

	plan := s.Plan(nil, PlanOptions{})
	must(t, s.SetNode(Node{Name: "b"})) // so that Commit checks the gang again
	dropped, err := s.Commit(plan)
	if len(plan.Bind) != 1 || len(dropped) > 0 || err != nil {
		t.Errorf("the plan binds %v, and Commit drops %v: %v", plan.Bind, dropped, err)
	}
}

func TestEvictIncompleteGangs(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 2}}))
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2}))
	must(t, s.SetPod(Pod{
		Namespace: "d", Name: "runs", Gang: "g", Node: "a", Requests: Resources{"cpu": 2},
		Labels: clusterparts.Labels{"app": "web"},
	}))
	addGangWorkers(t, s, "g", 1, 0)

	wantVictims := func(opts PlanOptions, want int) {
		t.Helper()
		if victims := s.Plan(nil, opts).Evict; len(victims) != want {
			t.Errorf("with %+v the victims are %v, want %d", opts, victims, want)
		}
	}
	wantVictims(PlanOptions{}, 0)
	wantVictims(PlanOptions{EvictIncompleteGangs: true}, 1)

	must(t, s.SetBudget(Budget{Namespace: "d", Name: "b", Selector: sampleSelector(t)}))
	wantVictims(PlanOptions{EvictIncompleteGangs: true}, 0)
}

func TestLargestMembersArePlacedFirst(t *testing.T) {
	c := newVictimCluster(t)
	c.gang("g", 3)
	must(t, c.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 3}}))
	must(t, c.SetNode(Node{Name: "b", Allocatable: Resources{"cpu": 4}}))
	for i, cpu := range []int64{2, 2, 3} {
		must(t, c.SetPod(c.pod(fmt.Sprint("g-", i), cpu, 9)))
	}

	if plan := c.Plan(nil, PlanOptions{}); len(plan.Bind) != 3 {
		t.Errorf("unplaced: %v", plan.Unplaced)
	}
}

// Best fit leads the first member to rack r0, which is too small for the workers and has a victim for one of them.
func TestGangWithAffinityAmongMembers(t *testing.T) {
	for name, c := range map[string]struct {
		near      map[string]string // by role: the role that it needs in its rack
		leaderCPU int64
		why       string
	}{
		"to a leader":      {map[string]string{"worker": "leader"}, 1, ""},
		"to each other":    {map[string]string{"worker": "worker"}, 1, ""},
		"in a chain":       {map[string]string{"worker": "helper", "helper": "leader"}, 1, ""},
		"in a cycle":       {map[string]string{"worker": "leader", "leader": "worker"}, 1, ""},
		"in a long cycle":  {map[string]string{"worker": "helper", "helper": "leader", "leader": "worker"}, 1, ""},
		"a huge leader":    {map[string]string{"worker": "leader"}, 5, "(d/leader-0: 0/14 nodes: 14 too small in cpu)"},
		"a missing leader": {map[string]string{"helper": "absent"}, 1, "no pod to be near to by rack"},
	} {
		for _, mode := range []Preemption{"", PreemptLower} {
			s := newTestState(t)
			addRacks(t, s)
			low := Pod{Namespace: "d", Name: "low", Node: "r0-0", Priority: -1, Requests: Resources{"cpu": 1}}
			must(t, s.SetPod(low))
			must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 5}))
			for i, role := range []string{"leader", "helper", "worker", "worker", "worker"} {
				p := Pod{
					Namespace: "d", Name: fmt.Sprint(role, "-", i), Gang: "g", Labels: clusterparts.Labels{"app": role},
					Requests: Resources{"cpu": map[string]int64{"leader": c.leaderCPU, "helper": 1, "worker": 4}[role]},
				}
				if other := c.near[role]; other != "" {
					p.PodAffinity = []PodTerm{{Selector: mustParseSelector(t, "app="+other), TopologyKey: "rack"}}
				}
				must(t, s.SetPod(p))
			}

			plan := s.Plan(nil, PlanOptions{Preempt: mode})
			why := plan.Unplaced[PodRef{"d", "worker-2"}].String()
			if (len(plan.Bind) == 5) != (c.why == "") || len(plan.Evict) > 0 || !strings.Contains(why, c.why) {
				t.Errorf("%s, Preempt %q: it binds %v and evicts %v: %s", name, mode, plan.Bind, plan.Evict, why)
			}

			dropped, err := s.Fork().Commit(plan) // a fork checks each placement again
			must(t, err)
			_, err = s.Commit(plan)
			must(t, err)
			for _, b := range plan.Bind {
				if len(dropped) > 0 || !s.Fits(b.Pod) {
					t.Errorf("%s, Preempt %q: %v does not fit, or Commit drops %v", name, mode, b, dropped)
				}
			}
		}
	}
}

// Either member would make up the minimum, but neither may be bound without the other.
func TestMembersThatNeedEachOtherStartTogether(t *testing.T) {
	for name, c := range map[string]struct {
		cpu     int64  // of each member; a node has 4
		deleted string // between Plan and Commit
		bound   int
	}{
		"room for both": {2, "", 2},
		"room for one":  {3, "", 0},
		"a is deleted":  {2, "d/a", 0},
		"b is deleted":  {2, "d/b", 0},
	} {
		s := newTestState(t)
		addRacks(t, s)
		must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 1}))
		for own, other := range map[string]string{"a": "b", "b": "a"} {
			near := PodTerm{Selector: mustParseSelector(t, "app="+other), TopologyKey: clusterparts.LabelHostname}
			must(t, s.SetPod(Pod{
				Namespace: "d", Name: own, Gang: "g", Labels: clusterparts.Labels{"app": own},
				Requests: Resources{"cpu": c.cpu}, PodAffinity: []PodTerm{near},
			}))
		}

		plan := s.Plan(nil, PlanOptions{})
		must(t, s.DeletePod(c.deleted))
		dropped, err := s.Commit(plan)
		must(t, err)
		if len(plan.Bind)-len(dropped) != c.bound {
			t.Errorf("%s: the plan binds %v, and Commit drops %v", name, plan.Bind, dropped)
		}
	}
}
