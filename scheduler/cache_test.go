package scheduler

import (
	"fmt"
	"math/rand"
	"runtime"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Each pod is planned many times, so that first the best-fit index answers and then the tree of its class. Both must
// find the same node after any change.
func TestIndexAgreesWithTree(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 1) {
		compareIndexWithTree(t, rand.New(rand.NewSource(int64(seed))))
	}
}

func compareIndexWithTree(t *testing.T, r *rand.Rand) {
	s := newTestState(t)
	node := func(i int) Node {
		name := fmt.Sprintf("n%03d", i)
		n := Node{
			Name:        name,
			Allocatable: Resources{"cpu": int64(1000 << r.Intn(4)), "memory": int64(4+r.Intn(3)) << 30, "pods": 20},
			Labels: clusterparts.Labels{
				clusterparts.LabelHostname: name,
				clusterparts.LabelZone:     pickRandom(r, "a", "b", "c"),
				"disk":                     pickRandom(r, "ssd", "hdd"),
			},
		}
		if r.Intn(5) == 0 {
			n.Taints = []Taint{{Key: "k", Effect: NoSchedule}}
		}

		return n
	}

	const nodes = 300 // several blocks
	for i := range nodes {
		must(t, s.SetNode(node(i)))
	}

	var placed []PodRef
	placements := 0
	pods := scale.ForRace(3000, 600)
	for i := range pods {
		p := Pod{
			Namespace: "d",
			Name:      fmt.Sprint(i),
			Labels:    clusterparts.Labels{"app": pickRandom(r, "a", "b", "c")},
			Requests:  Resources{"cpu": int64(100 * (1 + r.Intn(8))), "memory": int64(1+r.Intn(4)) << 28},
		}

		same, err := clusterparts.NewSelector(p.Labels)
		must(t, err)
		switch r.Intn(6) {
		case 0:
			p.NodeSelector = clusterparts.Labels{"disk": "ssd"}
		case 1:
			p.Tolerations = []Toleration{{Key: "k", Operator: OpExists}}
		case 2:
			p.Spread = []Spread{{MaxSkew: 2, TopologyKey: clusterparts.LabelZone, Selector: same}}
		case 3:
			p.PodAntiAffinity = []PodTerm{{Selector: same, TopologyKey: clusterparts.LabelHostname}}
		case 4:
			p.PodAffinity = []PodTerm{{Selector: same, TopologyKey: clusterparts.LabelZone}}
		}

		must(t, s.SetPod(p))
		var plan Plan
		for asked := range 12 {
			next := s.Plan([]PodRef{p.Ref()}, PlanOptions{})
			if asked > 0 && fmt.Sprint(next.Bind) != fmt.Sprint(plan.Bind) {
				t.Fatalf("pod %d, %v: %v when asked the %d. time, %v before", i, p, next.Bind, asked+1, plan.Bind)
			}
			plan = next
		}

		if len(plan.Bind) > 0 {
			placed, placements = append(placed, p.Ref()), placements+1
		}

		_, err = s.Commit(plan)
		must(t, err)
		for range r.Intn(3) {
			if len(placed) > 100 {
				at := r.Intn(len(placed))
				must(t, s.DeletePod(placed[at].String()))
				placed[at] = placed[len(placed)-1]
				placed = placed[:len(placed)-1]
			}
		}

		switch r.Intn(20) {
		case 0:
			must(t, s.SetNode(node(r.Intn(nodes))))
		case 1:
			must(t, s.DeleteNode(fmt.Sprintf("n%03d", r.Intn(nodes))))
		}
	}

	t.Logf("%d pods placed", placements)
	if placements < pods*2/3 {
		t.Errorf("only %d pods were placed", placements)
	}
}

// Domain counts stay up to date even if no class and no index reads the change log.
func TestTopologyStateFollowsChanges(t *testing.T) {
	s := newTestState(t)
	for _, n := range []string{"a", "b", "c"} {
		must(t, s.SetNode(Node{
			Name:        n,
			Allocatable: Resources{"cpu": 9},
			Labels:      clusterparts.Labels{clusterparts.LabelHostname: n},
		}))
	}

	alone := func(name, node string) Pod {
		return Pod{
			Namespace: "d",
			Name:      name,
			Node:      node,
			Labels:    clusterparts.Labels{"app": "x"},
			Requests:  Resources{"cpu": 1},
			PodAntiAffinity: []PodTerm{
				{Selector: mustParseSelector(t, "app=x"), TopologyKey: clusterparts.LabelHostname},
			},
		}
	}

	must(t, s.SetPod(alone("p1", "")))
	_, err := s.Commit(s.Plan(nil, PlanOptions{}))
	must(t, err)
	must(t, s.DeleteNode("c"))
	must(t, s.SetPod(alone("p2", "b")))
	must(t, s.SetPod(alone("p3", "")))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 0 {
		t.Errorf("two on one node: %+v", plan.Bind)
	}
}

// A node that stops counting for a spread is noticed, although no pod has changed.
func TestTopologyStateFollowsEligibility(t *testing.T) {
	s := newTestState(t)
	setNode := func(name, disk string, cpu int64) {
		must(t, s.SetNode(Node{
			Name:        name,
			Allocatable: Resources{"cpu": cpu},
			Labels:      clusterparts.Labels{clusterparts.LabelZone: name, "disk": disk},
		}))
	}

	placeSpreadPod := func(name string) {
		must(t, s.SetPod(Pod{
			Namespace:    "d",
			Name:         name,
			Labels:       clusterparts.Labels{"app": "x"},
			Requests:     Resources{"cpu": 1},
			NodeSelector: clusterparts.Labels{"disk": "ssd"},
			Spread: []Spread{
				{MaxSkew: 1, TopologyKey: clusterparts.LabelZone, Selector: mustParseSelector(t, "app=x")},
			},
		}))

		plan := s.Plan(nil, PlanOptions{})
		if _, err := s.Commit(plan); err != nil || len(plan.Bind) != 1 || plan.Bind[0].Node != "a" {
			t.Fatalf("%s: %v, %v; want it on a", name, plan.Bind, err)
		}
	}

	setNode("a", "ssd", 8)
	setNode("b", "ssd", 9)
	placeSpreadPod("p1")
	setNode("b", "hdd", 9)
	placeSpreadPod("p2")
}

// A rebuilt class uses the labels of the current pod, not those of the pod that it was created for.
func TestRebuiltClassUsesCurrentLabels(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{
		Name:        "a",
		Allocatable: Resources{"cpu": 9},
		Labels:      clusterparts.Labels{clusterparts.LabelHostname: "a"},
	}))

	must(t, s.SetPod(Pod{Namespace: "d", Name: "x", Labels: clusterparts.Labels{"app": "x"}}))
	s.Explain(PodRef{"d", "x"})
	must(t, s.SetPod(Pod{
		Namespace:       "d",
		Name:            "keeps-away",
		Node:            "a",
		PodAntiAffinity: []PodTerm{{Selector: mustParseSelector(t, "app=x"), TopologyKey: clusterparts.LabelHostname}},
	}))

	for i := range 3 {
		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint("b", i), Node: "a"}))
	}

	must(t, s.SetPod(Pod{Namespace: "d", Name: "w"}))
	if plan := s.Plan([]PodRef{{"d", "w"}}, PlanOptions{}); len(plan.Bind) != 1 {
		t.Error(plan.Unplaced)
	}
}

// A node that reuses the slot of a deleted node wins ties by its own name.
func TestReusedSlotBreaksTiesByName(t *testing.T) {
	s := newTestState(t)
	for _, name := range strings.Split("abcdefghijklmnopqrst", "") { // enough that the trees are updated, not rebuilt
		must(t, s.SetNode(Node{Name: name, Allocatable: Resources{"cpu": 2}}))
	}

	must(t, s.SetPod(Pod{Namespace: "d", Name: "p", Requests: Resources{"cpu": 1}}))
	goes := func(want string) {
		t.Helper()
		if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 || plan.Bind[0].Node != want {
			t.Errorf("%v, want %s", plan.Bind, want)
		}
	}

	goes("a")
	goes("a") // by a tree
	must(t, s.DeleteNode("a"))
	must(t, s.SetNode(Node{Name: "z", Allocatable: Resources{"cpu": 2}}))
	goes("b")
}

// A preference that no node meets changes no choice, but has each pod planned by the tree of its class.
func TestSoftSpreadAgreesWithTree(t *testing.T) {
	scale.Gate(t)

	noNode := []PreferredNodes{
		{Weight: 1, Term: NodeTerm{Labels: []clusterparts.Requirement{{Key: "none", Operator: clusterparts.OpExists}}}},
	}
	cfg := Config{Profiles: map[string]Objective{"least": LeastAllocated, "dot": DotProduct}}
	for seed := range scale.Seeds(t, 1) {
		r := rand.New(rand.NewSource(int64(seed)))
		index, _ := New(cfg)
		tree, _ := New(cfg)
		for i := range 1500 {
			name, gone := fmt.Sprint("n", r.Intn(150)), fmt.Sprint("d/", r.Intn(i+1))
			n := Node{
				Name:          name,
				Allocatable:   Resources{"cpu": int64(1000 << r.Intn(3))},
				Unschedulable: r.Intn(9) == 0,
			}
			if i > 1200 && r.Intn(9) == 0 {
				n.Labels = clusterparts.Labels{"host": "shared"}
			} else if r.Intn(9) > 0 {
				n.Labels = clusterparts.Labels{"host": name}
			}

			p := Pod{
				Namespace: "d",
				Name:      fmt.Sprint(i),
				Labels:    clusterparts.Labels{"app": fmt.Sprint(r.Intn(1 + r.Intn(40)))},
				Requests:  Resources{"cpu": int64(100 * r.Intn(4))},
			}

			p.Profile = pickRandom(r, "", "least", "dot")
			if r.Intn(9) == 0 {
				n.Taints = []Taint{{Key: "k", Effect: PreferNoSchedule}}
			}

			same, err := clusterparts.NewSelector(p.Labels)
			must(t, err)

			p.Spread = []Spread{{MaxSkew: 1, TopologyKey: "host", Selector: same, Soft: true}}
			term := PodTerm{Selector: same, TopologyKey: pickRandom(r, "host", "zone")}
			switch r.Intn(8) {
			case 0:
				p.Spread[0].TopologyKey = "zone"
			case 1:
				byZone := Spread{MaxSkew: 1, TopologyKey: "zone", Selector: same, Soft: r.Intn(2) == 0}
				p.Spread = append(p.Spread, byZone)
			case 2:
				p.Spread, p.PreferPods = nil, []PreferredPods{{Weight: pickRandom[int32](r, -5, 5), Term: term}}
			case 3:
				p.Spread, p.PodAntiAffinity = nil, []PodTerm{{Selector: same, TopologyKey: "host"}}
			}

			if n.Labels != nil && r.Intn(9) > 0 {
				n.Labels["zone"] = fmt.Sprint(r.Intn(3))
			}

			place := func(s *State, prefer []PreferredNodes) string {
				p.PreferNodes = prefer
				must(t, s.DeleteNode(fmt.Sprint("n", i%500)))
				must(t, s.SetNode(n))
				must(t, s.DeletePod(gone))
				must(t, s.SetPod(p))
				plan := s.Plan([]PodRef{p.Ref()}, PlanOptions{})
				_, err := s.Commit(plan)
				must(t, err)
				return fmt.Sprint(plan.Bind)
			}

			if got, want := place(index, nil), place(tree, noNode); got != want {
				t.Fatalf("%s, want %s", got, want)
			}
		}
	}
}

// A class costs a visit to all nodes, so one for each of many small apps would be quadratic.
func TestSmallAppsNeedNoClass(t *testing.T) {
	s := newTestState(t)
	for i := range 1000 {
		zone := clusterparts.Labels{"zone": fmt.Sprint(i % 3)}
		must(t, s.SetNode(Node{Name: fmt.Sprint("n", i), Labels: zone, Allocatable: Resources{"cpu": 8}}))
	}

	for i := range 400 {
		app := fmt.Sprint(i / 10)
		p := Pod{Namespace: "d", Name: fmt.Sprint(i), Labels: clusterparts.Labels{"app": app}}
		p.Requests = Resources{"cpu": 1}
		byHost := PodTerm{Selector: mustParseSelector(t, "app="+app), TopologyKey: clusterparts.LabelHostname}
		switch kind := i / 10 % 4; kind {
		case 0:
			p.PodAntiAffinity = []PodTerm{byHost}
		case 1:
			p.PreferPods = []PreferredPods{{Weight: -1, Term: byHost}}
		default:
			p.Spread = []Spread{{MaxSkew: 1, TopologyKey: "zone", Selector: byHost.Selector, Soft: kind == 2}}
		}

		must(t, s.SetPod(p))
		_, err := s.Commit(s.Plan(nil, PlanOptions{}))
		must(t, err)
	}

	s.Rebalance(MoveOptions{})
	if stats := s.Stats(); stats.Pending > 0 || stats.Classes > 0 {
		t.Errorf("%d pods are pending, and there are %d classes", stats.Pending, stats.Classes)
	}
}

// newSpreadApp returns a pod that is the only one of its app, and would spread its app over the hosts.
func newSpreadApp(t *testing.T, app int) Pod {
	name := fmt.Sprint(app)
	same := mustParseSelector(t, "app="+name)
	return Pod{
		Namespace: "d",
		Name:      name,
		Labels:    clusterparts.Labels{"app": name},
		Spread:    []Spread{{MaxSkew: 1, TopologyKey: clusterparts.LabelHostname, Selector: same, Soft: true}},
	}
}

func newStateWithHosts(t *testing.T, cfg Config, nodes int) *State {
	s, err := New(cfg)
	must(t, err)
	for i := range nodes {
		must(t, s.SetNode(Node{Name: fmt.Sprint("n", i), Allocatable: Resources{"cpu": 8}}))
	}
	return s
}

func placeOne(t *testing.T, s *State, p Pod) {
	t.Helper()
	must(t, s.SetPod(p))
	plan := s.Plan([]PodRef{p.Ref()}, PlanOptions{})
	if _, err := s.Commit(plan); err != nil || len(plan.Bind) != 1 {
		t.Fatalf("pod %s: %v, %v; want it placed", p.Name, plan.Unplaced, err)
	}
}

// Config.Filter does not decide which nodes count for a spread, so it must not cost each app a visit to all of them.
func TestSmallAppsShareEligibleNodesDespiteFilter(t *testing.T) {
	const nodes, apps = 1000, 100
	calls := 0
	s := newStateWithHosts(t, Config{Filter: func(*Pod, *Node) string { calls++; return "" }}, nodes)
	for app := range apps {
		placeOne(t, s, newSpreadApp(t, app))
	}

	if most := nodes + 10*apps; calls > most {
		t.Errorf("Filter was called %d times, want at most %d", calls, most)
	}
}

// Apps with tolerations of their own cannot share their eligible nodes, so only a limited number may keep them.
func TestMemoryDoesNotGrowWithAppsTimesNodes(t *testing.T) {
	scale.Gate(t)

	const nodes, apps = 2000, 2048
	s := newStateWithHosts(t, Config{}, nodes)
	heapAfterMoreApps := func(first int) int64 {
		for app := first; app < first+apps; app++ {
			p := newSpreadApp(t, app)
			p.Tolerations = []Toleration{{Key: "team-" + p.Name, Operator: OpExists}}
			placeOne(t, s, p)
		}

		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}

	before := heapAfterMoreApps(0)
	perApp := (heapAfterMoreApps(apps) - before) / apps
	runtime.KeepAlive(s)
	if perApp > 4*nodes {
		t.Errorf("each further app takes %d bytes on %d nodes", perApp, nodes)
	}
}

// The Queue asks about the spec of a pod that is gone. Its counters are dropped before the next such pod arrives.
func TestSpecWithoutPodsOutlivesNoCounter(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n"}))
	apart := func(name, app string) PodRef {
		term := PodTerm{Selector: mustParseSelector(t, "app="+app), TopologyKey: clusterparts.LabelHostname}
		p := Pod{Namespace: "d", Name: name, Labels: clusterparts.Labels{"app": app}, PodAntiAffinity: []PodTerm{term}}
		must(t, s.SetPod(p))
		return p.Ref()
	}

	gone := apart("gone", "db")
	why := s.Explain(gone)
	must(t, s.DeletePod(gone.String()))
	why.isOutdated(&queuedPod{}, true)
	for i := range 200 {
		must(t, s.DeletePod(apart("other", fmt.Sprint("app", i)).String()))
	}

	apart("a", "db")
	apart("b", "db")
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
		t.Errorf("two pods that must be apart are placed as %v", plan.Bind)
	}
}
