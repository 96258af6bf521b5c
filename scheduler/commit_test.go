package scheduler

import (
	"errors"
	"fmt"
	"math/rand"
	"runtime"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// A plan from another State, whatever its version, or from no State binds nothing.
func TestForeignPlan(t *testing.T) {
	one := func() *State {
		s := newTestState(t)
		must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 4}}))
		must(t, s.SetPod(Pod{Namespace: "d", Name: "p", Requests: Resources{"cpu": 1}}))
		return s
	}

	mine, same, newer, older := one(), one(), one(), one()
	must(t, newer.SetPod(Pod{Namespace: "d", Name: "q"}))
	must(t, mine.SetNode(Node{Name: "m"}))
	must(t, same.SetNode(Node{Name: "m"}))
	must(t, newer.SetNode(Node{Name: "m"}))

	own := mine.Plan(nil, PlanOptions{})
	for name, plan := range map[string]Plan{
		"lower version":  older.Plan(nil, PlanOptions{}),
		"equal version":  same.Plan(nil, PlanOptions{}),
		"higher version": newer.Plan(nil, PlanOptions{}),
		"made by hand":   {Version: own.Version, Bind: own.Bind},
		"zero":           {},
	} {
		dropped, err := mine.Commit(plan)
		if !errors.Is(err, ErrForeign) || dropped != nil {
			t.Errorf("%s: %v, %v", name, dropped, err)
		}
		if p, _ := mine.Pod(PodRef{"d", "p"}); p.Node != "" {
			t.Fatalf("%s: the pod was bound to %s", name, p.Node)
		}
	}

	if dropped, err := mine.Commit(own); err != nil || dropped != nil {
		t.Errorf("its own: %v, %v", dropped, err)
	}
	if p, _ := mine.Pod(PodRef{"d", "p"}); p.Node == "" {
		t.Error("its own: not bound")
	}
}

// If the caller removes placements from a plan, Commit applies only the rest.
func TestCommitEditedPlan(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 2}}))
	for _, name := range []string{"a", "b"} {
		must(t, s.SetPod(Pod{Namespace: "d", Name: name, Requests: Resources{"cpu": 1}}))
	}

	plan := s.Plan(nil, PlanOptions{})
	plan.Bind = plan.Bind[1:]
	if dropped, err := s.Commit(plan); err != nil || len(dropped) > 0 {
		t.Fatal(dropped, err)
	}

	a, _ := s.Pod(PodRef{"d", "a"})
	b, _ := s.Pod(PodRef{"d", "b"})
	if a.Node != "" || b.Node != "n" || s.Stats().Pending != 1 {
		t.Errorf("a on %q, b on %q, %+v", a.Node, b.Node, s.Stats())
	}
}

// Each set of a large cluster has a soft spread of its own, and its pods are checked again before they are bound.
func TestFitsOfASoftSpreadTakesNoPassOverAllNodes(t *testing.T) {
	const nodes, pods = 5000, 20
	s := newTestState(t)
	for i := range nodes {
		name := fmt.Sprint("n", i)
		must(t, s.SetNode(Node{Name: name, Labels: clusterparts.Labels{"host": name}}))
	}

	for i := range pods {
		name := fmt.Sprint("p", i)
		p := Pod{Namespace: "d", Name: name, Node: "n1", Labels: clusterparts.Labels{"set": name}}
		same, err := clusterparts.NewSelector(p.Labels)
		must(t, err)

		p.Spread = []Spread{{MaxSkew: 1, TopologyKey: "host", Selector: same, Soft: true}}
		must(t, s.SetPod(p))
	}
	s.Fits(PodRef{"d", "p0"}) // it brings the State up to date

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range pods {
		if !s.Fits(PodRef{"d", fmt.Sprint("p", i)}) {
			t.Errorf("p%d does not fit", i)
		}
	}
	runtime.ReadMemStats(&after)

	if perPod := (after.TotalAlloc - before.TotalAlloc) / pods; perPod > nodes {
		t.Errorf("a check allocates %d bytes among %d nodes", perPod, nodes)
	}
}

// TestFreshPlansAreCommittedWhole lets random pods and gangs preempt, and their victims leave one by one.
func TestFreshPlansAreCommittedWhole(t *testing.T) {
	for seed := range scale.Seeds(t, 2000) {
		r, s := rand.New(rand.NewSource(int64(seed))), newTestState(t)
		for range 7 {
			n := randomNode(r)
			n.Unschedulable, n.Taints, n.Allocatable["memory"] = false, nil, 1<<40
			must(t, s.SetNode(n))
		}
		must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 1 + r.Intn(4)}))

		var victims []Eviction
		for step := range int32(12) {
			for range 4 {
				p := randomPod(r)
				p.Priority, p.NodeSelector, p.Gang = p.Priority+step/3, nil, pickRandom(r, "", "", "g")
				must(t, s.SetPod(p))
			}
			if len(victims) > 0 {
				must(t, s.DeletePod(victims[0].Pod.String()))
				victims = victims[1:]
			}

			plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower, Now: start.Add(time.Duration(step) * time.Minute)})
			if dropped, err := s.Commit(plan); err != nil || len(dropped) > 0 {
				t.Fatalf("seed %d step %d: Commit drops %v of %+v: %v", seed, step, dropped, plan, err)
			}
			victims = append(victims, plan.Evict...)

			// Commit has trusted the plan.
			for _, b := range plan.Bind {
				n, _ := s.Node(b.Node)
				for _, ref := range s.PodsOn(b.Node) {
					p, _ := s.Pod(ref)
					n.Allocatable["cpu"] -= p.Requests["cpu"]
				}
				if p, _ := s.Pod(b.Pod); n.Allocatable["cpu"] < 0 && p.Requests["cpu"] > 0 {
					t.Fatalf("seed %d step %d: %v overcommits its node", seed, step, b)
				}
			}
		}
	}
}

func TestEditedPlanIsChecked(t *testing.T) {
	for name, edit := range map[string]func(fullNodes, *Plan){
		"another node": func(_ fullNodes, plan *Plan) { plan.Bind[0].Node = "n0" },
		"a later version": func(s fullNodes, plan *Plan) {
			s.setNode("n1", 1)
			plan.Version = s.Version()
		},
	} {
		s := newFullNodes(t, 1)
		s.setNode("n1", 8)
		s.submit("a", 0, "")
		plan := s.Plan(nil, PlanOptions{})
		edit(s, &plan)
		if dropped, err := s.Commit(plan); err != nil || len(dropped) != 1 {
			t.Errorf("%s: Commit drops %v: %v", name, dropped, err)
		}
	}
}

func TestUnbindRefundsAVictim(t *testing.T) {
	s := newFullNodes(t, 0)
	s.setNode("n0", 8)
	must(t, s.SetBudget(Budget{Namespace: "lab", Name: "b", Selector: new(clusterparts.Selector), Allowed: 1}))
	victim := s.submit("victim", 0, "")
	placement := s.schedule().Bind[0]
	preemptor := s.submit("preemptor", 1, "")
	s.schedule()

	s.Unbind(placement)
	if !s.ChargeVictim(preemptor) {
		t.Errorf("the budget is still spent on %v, which has never started", victim)
	}
}
