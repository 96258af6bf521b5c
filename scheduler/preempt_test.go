package scheduler

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// expectedVictims computes the node and the victims directly from the rules.
func (w *oracle) expectedVictims(p Pod, budgets []Budget, within bool) (node string, victims []PodRef) {
	type cost struct{ breaks, highest, sum, count, start int64 }
	var least cost
	slices.SortFunc(budgets, func(a, b Budget) int { return cmp.Compare(a.Key(), b.Key()) })

	for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
		rest := w.clone()
		var lower []Pod
		for _, q := range w.podsOn(name, nil) {
			if q.Priority < p.Priority {
				lower = append(lower, q)
				delete(rest.pods, q.Key())
			}
		}

		if len(lower) == 0 || rest.firstRefusal(p, name, nil) != "" {
			continue
		}

		late := func(q Pod) int64 {
			if q.Started.IsZero() {
				return 1 << 62
			}
			return q.Started.Unix()
		}

		slices.SortFunc(lower, func(a, b Pod) int {
			return cmp.Or(cmp.Compare(engine.BoolToInt(a.Terminating), engine.BoolToInt(b.Terminating)),
				cmp.Compare(b.Priority, a.Priority), cmp.Compare(late(a), late(b)),
				cmp.Compare(a.Name, b.Name), cmp.Compare(a.Namespace, b.Namespace))
		})

		left := map[string]int32{}
		for _, b := range budgets {
			left[b.Key()] = b.Allowed
		}

		breaks := map[string]bool{}
		for _, q := range lower {
			for _, b := range budgets {
				if countsAgainst(q, b) {
					left[b.Key()]--
					if left[b.Key()] < 0 {
						breaks[q.Key()] = true
						break // the pod's remaining budgets are not charged
					}
				}
			}
		}

		slices.SortStableFunc(lower, func(a, b Pod) int {
			if breaks[a.Key()] == breaks[b.Key()] {
				return 0
			}
			if breaks[a.Key()] {
				return -1
			}
			return 1
		})

		gone := rest.reprieve(p, name, lower)
		if countViolations(gone, budgets) > 0 {
			gone = rest.findVictimsWithin(p, name, lower, budgets, gone)
		}
		if !w.keepsAffinity(p, name, gone) {
			continue
		}

		var out []PodRef
		c := cost{breaks: countViolations(gone, budgets), highest: -1 << 40, start: 1 << 62}
		for _, q := range gone {
			if q.Terminating {
				continue
			}

			out = append(out, q.Ref())
			c.count++

			c.sum += int64(q.Priority) + 1<<31
			if int64(q.Priority) > c.highest {
				c.highest, c.start = int64(q.Priority), 1<<62
			}
			if int64(q.Priority) == c.highest {
				c.start = min(c.start, late(q))
			}
		}

		if within && c.breaks > 0 {
			continue
		}

		better := cmp.Or(cmp.Compare(c.breaks, least.breaks), cmp.Compare(c.highest, least.highest),
			cmp.Compare(c.sum, least.sum),
			cmp.Compare(c.count, least.count), cmp.Compare(least.start, c.start))
		if node == "" || better < 0 {
			node, victims, least = name, out, c
		}
	}

	if node == "" && p.Replaces != nil {
		return w.expectedVictims(withoutReplaces(p), budgets, within)
	}
	return node, victims
}

func countsAgainst(p Pod, b Budget) bool {
	return b.Namespace == p.Namespace && b.Selector.Matches(p.Labels) && !p.Terminating &&
		!slices.Contains(b.Disrupted, p.Name)
}

func countViolations(victims []Pod, budgets []Budget) (violations int64) {
	for _, b := range budgets {
		others := slices.DeleteFunc(slices.Clone(victims), func(p Pod) bool { return !countsAgainst(p, b) })
		violations += int64(max(len(others)-int(b.Allowed), 0))
	}
	return violations
}

// reprieve returns those of the removed pods that cannot return in turn to the node that p needs.
func (w *oracle) reprieve(p Pod, node string, removed []Pod) (victims []Pod) {
	w = w.clone()
	for _, q := range removed {
		w.pods[q.Key()] = q
		if w.firstRefusal(p, node, nil) != "" {
			delete(w.pods, q.Key())
			victims = append(victims, q)
		}
	}
	return victims
}

// findVictimsWithin tries all subsets of the removed pods for victims that violate no budget.
func (w *oracle) findVictimsWithin(p Pod, node string, removed []Pod, budgets []Budget, otherwise []Pod) []Pod {
	var limited, free []Pod
	for _, q := range removed {
		if slices.ContainsFunc(budgets, func(b Budget) bool { return countsAgainst(q, b) }) {
			limited = append(limited, q)
		} else {
			free = append(free, q)
		}
	}

	for subset := range 1 << len(limited) {
		var victims []Pod
		rest := w.clone()
		for i, q := range limited {
			if subset>>(len(limited)-1-i)&1 == 1 {
				victims = append(victims, q)
			} else {
				rest.pods[q.Key()] = q
			}
		}
		if countViolations(victims, budgets) == 0 && rest.firstRefusal(p, node, nil) == "" {
			return append(victims, rest.reprieve(p, node, free)...)
		}
	}
	return otherwise
}

// keepsAffinity reports whether the required affinity of p holds without the victims and the terminating pods.
func (w *oracle) keepsAffinity(p Pod, node string, victims []Pod) bool {
	w = w.clone()
	maps.DeleteFunc(w.pods, func(_ string, q Pod) bool { return q.Terminating })
	for _, q := range victims {
		delete(w.pods, q.Key())
	}

	p.Spread = nil // without terminating pods, only the affinity can fail anew
	return w.firstRefusal(p, node, nil) == ""
}

// TestPreemptAgainstOracle compares the victims with the oracle's in changing clusters.
func TestPreemptAgainstOracle(t *testing.T) {
	scale.Gate(t)

	preempted := 0
	for seed := range scale.Seeds(t, 300) {
		r := rand.New(rand.NewSource(int64(seed)))
		w := &oracle{map[string]Node{}, map[string]Pod{}, map[string]clusterparts.Labels{}}

		s := newTestState(t)
		budgets := map[string]Budget{}
		for step := range 60 {
			switch r.Intn(6) {
			case 0, 1:
				n := randomNode(r)
				w.nodes[n.Name] = n
				must(t, s.SetNode(n))
			case 2:
				b := Budget{
					Namespace: pickRandom(r, "d", "e"),
					Name:      pickRandom(r, "x", "y"),
					Selector:  randomSelector(r),
					Allowed:   r.Int31n(3),
				}
				if r.Intn(3) == 0 {
					b.Disrupted = []string{fmt.Sprint("p", r.Intn(20))}
				}

				if r.Intn(4) == 0 {
					delete(budgets, b.Key())
					must(t, s.DeleteBudget(b.Key()))
				} else {
					budgets[b.Key()] = b
					must(t, s.SetBudget(b))
				}
			default:
				p := randomPod(r)
				if r.Intn(2) == 0 {
					p.PodAffinity, p.PodAntiAffinity, p.Spread, p.PreferPods, p.Share = nil, nil, nil, nil, Share{}
				}

				p.Priority = r.Int31n(6)
				if r.Intn(2) == 0 {
					p.Started = time.Unix(r.Int63n(4)+1, 0).UTC()
				}

				if p.Node == "" && r.Intn(2) == 0 {
					p.Node = fmt.Sprint("n", r.Intn(7))
					if p.Share.Milli > 0 {
						p.Share.Device = 1
					}
				}

				w.pods[p.Key()] = p
				must(t, s.SetPod(p))
			}

			for _, key := range slices.Sorted(maps.Keys(w.pods)) {
				p := w.pods[key]
				how := pickRandom(r, PreemptLower, PreemptWithinBudget)

				plan := s.Plan([]PodRef{p.Ref()}, PlanOptions{Preempt: how})
				if len(plan.Unplaced) == 0 {
					if len(plan.Evict)+len(plan.Nominate) > 0 {
						t.Fatalf("seed %d step %d: %+v for a pod that is not pending or fits", seed, step, plan)
					}
					continue
				}

				node, victims := w.expectedVictims(p, slices.Collect(maps.Values(budgets)), how == PreemptWithinBudget)
				got := ""
				if len(plan.Nominate) > 0 {
					got = plan.Nominate[0].Node
				}

				var out []PodRef
				for _, e := range plan.Evict {
					out = append(out, e.Pod)
				}

				if got != node || !slices.Equal(out, victims) {
					t.Fatalf("seed %d step %d: %s for %s: %v on %q, want %v on %q",
						seed, step, how, key, out, got, victims, node)
				}

				preempted += len(out)
			}
		}
	}

	t.Logf("%d victims", preempted)
	if preempted < 500*int(scale.Factor()) {
		t.Errorf("only %d pods were preempted", preempted)
	}
}

// A nomination reserves resources, except against higher priorities. The preemptor is woken when its victims are gone,
// and tries another node if they do not terminate in time.
func TestNominated(t *testing.T) {
	s, q := newTestState(t), newTestQueue(t)
	pod := func(name string, cpu int64, priority int32, node string) Pod {
		return Pod{Namespace: "d", Name: name, Requests: Resources{"cpu": cpu}, Priority: priority, Node: node}
	}

	ref := func(name string) PodRef { return PodRef{"d", name} }
	for _, n := range []string{"a", "b"} {
		must(t, s.SetNode(Node{Name: n, Allocatable: Resources{"cpu": 4}}))
	}

	must(t, s.SetPod(pod("old-a", 4, 0, "a")))
	must(t, s.SetPod(pod("old-b", 4, 1, "b")))
	must(t, s.SetPod(pod("new", 3, 5, "")))
	q.Add(ref("new"), 5, false)

	now := start
	try := func() Plan {
		t.Helper()
		got, ok := q.Next(now)
		if !ok || got != ref("new") {
			t.Fatalf("next is %v, %v", got, ok)
		}

		plan := s.Plan([]PodRef{got}, PlanOptions{Preempt: PreemptLower, Now: now})
		dropped, err := s.Commit(plan)
		must(t, err)
		if len(dropped) > 0 {
			t.Fatal(dropped)
		}

		if why, no := plan.Unplaced[got]; no {
			q.Failed(got, why, now)
		}

		q.Event(s.Changed())
		return plan
	}

	plan := try()
	if len(plan.Evict) != 1 || plan.Evict[0] != (Eviction{ref("old-a"), "a", ref("new")}) || len(plan.Nominate) != 1 {
		t.Fatalf("%+v", plan)
	}

	if p, _ := s.Pod(ref("old-a")); !p.Terminating {
		t.Error("the victim is not told to stop")
	}
	if at, ok := q.NextWake(now); !ok || at.Before(now.Add(5*time.Minute)) {
		t.Errorf("woken at %v, with nothing better", at)
	}
	if again := s.Plan(nil, PlanOptions{Preempt: PreemptLower, Now: now}); len(again.Evict) > 0 {
		t.Errorf("evicts more: %+v", again.Evict)
	}

	late := s.Plan(nil, PlanOptions{Preempt: PreemptLower, Now: now.Add(time.Hour)})
	if len(late.Evict) != 1 || late.Evict[0].Pod != ref("old-b") {
		t.Errorf("after an hour: %+v", late)
	}

	must(t, s.DeletePod("d/old-a"))
	must(t, s.SetPod(pod("lesser", 4, 4, "")))
	if plan := s.Plan([]PodRef{ref("lesser")}, PlanOptions{}); len(plan.Bind) > 0 {
		t.Errorf("took what is kept for another: %+v", plan)
	}

	must(t, s.SetPod(pod("greater", 4, 6, "")))
	if plan := s.Plan([]PodRef{ref("greater")}, PlanOptions{}); len(plan.Bind) != 1 {
		t.Errorf("%+v", plan)
	}

	must(t, s.DeletePod("d/greater"))
	q.Event(s.Changed())

	at, ok := q.NextWake(now)
	if !ok {
		t.Fatal("not woken when its room is free")
	}

	now = at
	plan = try()
	if len(plan.Bind) != 1 || plan.Bind[0].Node != "a" {
		t.Errorf("%+v", plan)
	}
}

func TestBudgetManifest(t *testing.T) {
	var b Budget
	must(t, json.Unmarshal([]byte(`{"apiVersion":"policy/v1","kind":"PodDisruptionBudget","metadata":{"name":"x"},
		"spec":{"minAvailable":"50%","selector":{"matchLabels":{"a":"b"}}},"status":{"disruptionsAllowed":2,"disruptedPods":{"p":"2026-01-01T00:00:00Z"},"currentHealthy":3,"desiredHealthy":1,"expectedPods":3}}`), &b))
	if b.Key() != "default/x" || b.Allowed != 2 || !slices.Equal(b.Disrupted, []string{"p"}) ||
		b.Selector.String() != "a=b" {
		t.Errorf("%+v", b)
	}

	if err := newTestState(t).SetBudget(Budget{Namespace: "d", Name: "x", Allowed: -1}); err == nil {
		t.Error("taken")
	}
}

// Preemptors share a budget, within a plan and after it. All members of an evicted gang count against it.
func TestPreemptorsShareBudget(t *testing.T) {
	s := newTestState(t)
	for i := range 3 {
		node := fmt.Sprint("n", i)
		must(t, s.SetNode(Node{Name: node, Allocatable: Resources{"cpu": 1}}))
		must(t, s.SetPod(Pod{
			Namespace: "d",
			Name:      "old-" + node,
			Node:      node,
			Labels:    clusterparts.Labels{"app": "a"},
			Requests:  Resources{"cpu": 1},
		}))

		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint("new-", i), Priority: 1, Requests: Resources{"cpu": 1}}))
	}

	must(t, s.SetBudget(Budget{Namespace: "d", Name: "b", Selector: mustParseSelector(t, "app=a"), Allowed: 1}))
	plan := s.Plan(nil, PlanOptions{Preempt: PreemptWithinBudget})
	if len(plan.Evict) != 1 {
		t.Errorf("one may go: %+v", plan.Evict)
	}

	_, err := s.Commit(plan)
	must(t, err)
	if again := s.Plan(nil, PlanOptions{Preempt: PreemptWithinBudget}); len(again.Evict) != 0 {
		t.Errorf("nobody may go now: %+v", again.Evict)
	}

	must(t, s.SetBudget(Budget{
		Namespace: "d",
		Name:      "b",
		Selector:  mustParseSelector(t, "app=a"),
		Allowed:   1,
		Disrupted: []string{"old-n0"},
	}))

	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2}))
	for _, node := range []string{"n1", "n2"} {
		must(t, s.SetPod(Pod{
			Namespace: "d",
			Name:      "old-" + node,
			Node:      node,
			Gang:      "g",
			Labels:    clusterparts.Labels{"app": "a"},
			Requests:  Resources{"cpu": 1},
		}))
	}

	if plan := s.Plan(nil, PlanOptions{Preempt: PreemptWithinBudget}); len(plan.Evict) != 0 {
		t.Errorf("a gang of two, where one may go: %+v", plan.Evict)
	}
}

// A call between Plan and Commit does not lose the plan's evictions.
func TestEvictionsSurviveRollback(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "low", Node: "a", Requests: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "vip", Priority: 5, Requests: Resources{"cpu": 1}}))
	plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower})
	s.Explain(PodRef{"d", "vip"})
	if p, _ := s.Pod(PodRef{"d", "vip"}); p.Nominated != "" {
		t.Errorf("nominated before Commit: %+v", p)
	}

	_, err := s.Commit(plan)
	must(t, err)

	low, _ := s.Pod(PodRef{"d", "low"})
	if vip, _ := s.Pod(PodRef{"d", "vip"}); !low.Terminating || vip.Nominated != "a" {
		t.Errorf("low %+v, vip %+v", low, vip)
	}
}

// No pod is bound to resources that victims still use, and two preemptors do not get the same resources.
func TestVictimsKeepResourcesUntilDeleted(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 3}}))
	must(t, s.SetPod(Pod{
		Namespace: "d",
		Name:      "low",
		Node:      "a",
		Priority:  -1,
		Requests:  Resources{"cpu": 3},
		HostPorts: []HostPort{{Port: 80}},
	}))

	must(t, s.SetPod(Pod{Namespace: "d", Name: "vip", Priority: 5, Requests: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "mid", Requests: Resources{"cpu": 2}}))

	plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower})
	if len(plan.Bind) != 0 || len(plan.Evict) != 1 {
		t.Errorf("%+v", plan)
	}

	must(t, s.SetPod(Pod{
		Namespace:   "d",
		Name:        "low",
		Node:        "a",
		Priority:    -1,
		Terminating: true,
		Requests:    Resources{"cpu": 3},
		HostPorts:   []HostPort{{Port: 80}},
	}))

	must(t, s.SetPod(Pod{Namespace: "d", Name: "mid", Nominated: "a", Requests: Resources{"cpu": 2}}))
	if plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower}); len(plan.Bind)+len(plan.Evict) != 0 {
		t.Errorf("%+v", plan)
	}
}

// A pod that requests a whole device preempts all pods that share one device, and no others.
func TestPreemptSharesForWholeDevice(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"gpu": 2}}))
	for name, device := range map[string]int32{"a": 1, "b": 2, "c": 1, "d": 2} {
		must(t, s.SetPod(Pod{
			Namespace: "d",
			Name:      name,
			Node:      "n",
			Share:     Share{Resource: "gpu", Milli: 300, Device: device},
		}))
	}

	p := Pod{Namespace: "d", Name: "whole", Priority: 1, Requests: Resources{"gpu": 1}}
	must(t, s.SetPod(p))

	want := []Eviction{{PodRef{"d", "b"}, "n", p.Ref()}, {PodRef{"d", "d"}, "n", p.Ref()}}
	if got := s.Plan(nil, PlanOptions{Preempt: PreemptLower}).Evict; !slices.Equal(got, want) {
		t.Errorf("evicts %v, want %v", got, want)
	}
}
