package scheduler

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"weak"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// victimCluster has one zone. A pod's label "app" is its name up to a hyphen, and so is its gang if that exists.
type victimCluster struct {
	*State
	t *testing.T
}

func newVictimCluster(t *testing.T) victimCluster { return victimCluster{newTestState(t), t} }

func (c victimCluster) pod(name string, cpu int64, priority int32) Pod {
	app, _, _ := strings.Cut(name, "-")
	p := Pod{
		Namespace: "d", Name: name, Priority: priority,
		Labels: clusterparts.Labels{"app": app}, Requests: Resources{"cpu": cpu},
	}
	if c.gangs["d/"+app] != nil {
		p.Gang = app
	}
	return p
}

// fill adds a node that the pods fill.
func (c victimCluster) fill(node string, pods ...Pod) {
	size := Resources{}
	for _, p := range pods {
		p.Node = node
		size["cpu"] += p.Requests["cpu"]
		must(c.t, c.SetPod(p))
	}
	must(c.t, c.SetNode(Node{Name: node, Labels: clusterparts.Labels{"zone": "a"}, Allocatable: size}))
}

func (c victimCluster) allow(selector string, allowed int32) {
	b := Budget{Namespace: "d", Name: "b", Selector: mustParseSelector(c.t, selector), Allowed: allowed}
	must(c.t, c.SetBudget(b))
}

func (c victimCluster) gang(name string, least int) {
	must(c.t, c.SetGang(Gang{Namespace: "d", Name: name, Min: least}))
}

func (c victimCluster) terms(app, topology string) []PodTerm {
	return []PodTerm{{Selector: mustParseSelector(c.t, "app="+app), TopologyKey: topology}}
}

func (c victimCluster) expectVictims(mode Preemption, want ...string) Plan {
	c.t.Helper()
	plan := c.Plan(nil, PlanOptions{Preempt: mode})

	var got []string
	for _, e := range plan.Evict {
		got = append(got, e.Pod.Name)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		c.t.Errorf("%s evicts %q, want %q", mode, got, want)
	}
	return plan
}

func TestVictimsAreNeededAndWithinBudget(t *testing.T) {
	for name, test := range map[string]struct {
		prepare func(c victimCluster, vip *Pod)
		want    []string
	}{
		"many protected nodes come first": {func(c victimCluster, _ *Pod) {
			c.allow("app=db", 0)
			for i := range 200 {
				c.fill(fmt.Sprint("n", i), c.pod(fmt.Sprint("db-", i), 2, 0))
			}
			c.fill("spot", c.pod("batch", 2, 1))
		}, []string{"batch"}},
		"the rest of a gang is protected": {func(c victimCluster, _ *Pod) {
			c.gang("g", 2)
			c.allow("app=g", 1)
			c.fill("n1", c.pod("g-1", 2, 0))
			c.fill("n2", c.pod("g-2", 2, 0))
			c.fill("n3", c.pod("lone", 2, 1))
		}, []string{"lone"}},
		"the budget selects all pods": {func(c victimCluster, _ *Pod) {
			c.allow("", 1)
			bare := c.pod("bare", 1, 0)
			bare.Labels = nil
			c.fill("n1", bare, c.pod("small", 1, 0))
			c.fill("n2", c.pod("large", 2, 1))
		}, []string{"large"}},
		"one large pod is within the budget": {func(c victimCluster, _ *Pod) {
			c.allow("app=db", 1)
			c.fill("n1", c.pod("db-1", 1, 0), c.pod("db-2", 2, 0), c.pod("db-3", 1, 0))
		}, []string{"db-2"}},
		"a gang costs more than a pod": {func(c victimCluster, _ *Pod) {
			c.gang("g", 200)
			for i := range 200 {
				c.fill(fmt.Sprint("n", i), c.pod(fmt.Sprint("g-", i), 2, 0))
			}
			c.fill("spot", c.pod("lone", 2, 0))
		}, []string{"lone"}},
		"a gang costs more than a pod on its node": {func(c victimCluster, _ *Pod) {
			c.gang("g", 2)
			c.fill("n1", c.pod("a", 2, 0), c.pod("g-1", 2, 0))
			c.fill("n2", c.pod("g-2", 1, 0))
		}, []string{"a"}},
		"a gang can spare a member": {func(c victimCluster, _ *Pod) {
			c.gang("g", 2)
			c.fill("n1", c.pod("g-1", 2, 0))
			c.fill("n2", c.pod("g-2", 1, 0))
			c.fill("n3", c.pod("lone", 2, 0))
			must(c.t, c.SetPod(c.pod("vip", 2, 9)))
			c.expectVictims(PreemptLower, "lone")
			c.gang("g", 1)
		}, []string{"g-1"}},
		"the rest of a gang frees enough": {func(c victimCluster, _ *Pod) {
			c.gang("g", 2)
			c.fill("n1", c.pod("g-1", 1, 0), c.pod("g-2", 1, 0), c.pod("lone", 1, 0))
		}, []string{"g-1", "g-2"}},
		"a terminating pod frees enough": {func(c victimCluster, _ *Pod) {
			c.allow("app=db", 0)
			leaving := c.pod("db", 2, 5)
			leaving.Terminating = true
			c.fill("n1", c.pod("low", 2, 0))
			c.fill("n2", leaving, c.pod("other", 2, 0))
		}, nil},
		"the affinity is to another victim": {func(c victimCluster, vip *Pod) {
			c.fill("n1", c.pod("cache", 2, 0))
			c.fill("n2", c.pod("low", 2, 1))
			must(c.t, c.SetPod(c.pod("first", 2, 10)))
			vip.PodAffinity = c.terms("cache", "zone")
		}, []string{"cache"}},
		"the affinity is to the rest of a gang": {func(c victimCluster, vip *Pod) {
			c.gang("g", 2)
			c.fill("n1", c.pod("g-1", 2, 0))
			c.fill("n2", c.pod("g-2", 2, 0))
			vip.PodAffinity = c.terms("g", "zone")
		}, nil},
	} {
		for _, kind := range []string{"plain", "constrained"} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				c := newVictimCluster(t)
				vip := c.pod("vip", 2, 9)
				test.prepare(c, &vip)
				if kind == "constrained" {
					vip.PodAntiAffinity = c.terms("vip", clusterparts.LabelHostname)
				}
				must(t, c.SetPod(vip))

				c.expectVictims(PreemptLower, test.want...)
				c.expectVictims(PreemptWithinBudget, test.want...)
			})
		}
	}
}

func TestCommitDropsVictimsOfASpentBudget(t *testing.T) {
	for _, test := range []struct {
		mode          Preemption
		before, after int32
		isDropped     bool
	}{
		{PreemptWithinBudget, 1, 0, true},
		{PreemptWithinBudget, 2, 1, false},
		{PreemptLower, 1, 0, true},
		{PreemptLower, 0, 0, false},
	} {
		c := newVictimCluster(t)
		c.fill("n1", c.pod("db", 1, 0))
		must(t, c.SetPod(c.pod("vip", 1, 9)))
		c.allow("app=db", test.before)
		plan := c.expectVictims(test.mode, "db")

		c.allow("app=db", test.after)
		dropped, err := c.Commit(plan)
		must(t, err)

		db, _ := c.Pod(PodRef{"d", "db"})
		isDropped := len(dropped) == 1 && errors.Is(dropped[0].Err, ErrBudget)
		if isDropped != test.isDropped || db.Terminating == isDropped {
			t.Errorf("%+v: dropped %v, terminating: %v", test, dropped, db.Terminating)
		}
	}
}

func TestCommitKeepsAnIncompleteGangWhoseBudgetIsSpent(t *testing.T) {
	c := newVictimCluster(t)
	c.gang("g", 3)
	c.fill("n1", c.pod("g-1", 1, 0), c.pod("g-2", 1, 0))
	must(t, c.SetPod(c.pod("g-3", 1, 0)))
	c.allow("app=g", 2)
	plan := c.expectVictims(PreemptWithinBudget, "g-1", "g-2")

	c.allow("app=g", 1)
	dropped, err := c.Commit(plan)
	must(t, err)
	if first, _ := c.Pod(PodRef{"d", "g-1"}); len(dropped) != 2 || first.Terminating {
		t.Errorf("dropped %v, and the first member is %+v", dropped, first)
	}
}

func TestChargeEndsOnlyIfTheVictimIsSpared(t *testing.T) {
	c := newVictimCluster(t)
	c.allow("app=db", 1)
	db := c.pod("db", 1, 0)
	db.Node = "n1"
	c.fill("n1", db)
	must(t, c.SetPod(c.pod("vip", 1, 9)))

	_, err := c.Commit(c.expectVictims(PreemptWithinBudget, "db"))
	must(t, err)
	must(t, c.SetPod(db))

	_, err = c.Commit(c.expectVictims(PreemptWithinBudget, "db"))
	must(t, err)
	must(t, c.DeletePod(db.Key()))
	must(t, c.DeletePod("d/vip"))

	// Its successor has the same name.
	must(t, c.SetPod(db))
	must(t, c.SetPod(c.pod("vip", 1, 9)))
	c.expectVictims(PreemptWithinBudget)
}

// A fork and its State share the list of nominations to check. A plan on one must not settle them for the other.
func TestPlanOnForkHidesNoLostVolume(t *testing.T) {
	c := newVictimCluster(t)
	c.fill("n1", c.pod("old", 1000, 0))
	must(t, c.SetStorageClass(StorageClass{Name: "local", Late: true}))
	must(t, c.SetVolume(Volume{Name: "disk", Class: "local", Capacity: 1}))
	must(t, c.SetClaim(Claim{Namespace: "d", Name: "data", Class: "local", Request: 1}))
	db := c.pod("db", 1000, 10)
	db.Claims = []string{"data"}
	must(t, c.SetPod(db))
	_, err := c.Commit(c.expectVictims(PreemptLower, "old"))
	must(t, err)
	c.Changed()

	fork := c.Fork()
	must(t, c.DeleteVolume("disk"))
	if released := fork.Plan([]PodRef{}, PlanOptions{}).Release; len(released) != 0 {
		t.Errorf("the fork has the volume, and releases %v", released)
	}
	if released := c.Plan([]PodRef{}, PlanOptions{}).Release; len(released) != 1 {
		t.Errorf("the volume is gone, and the plan releases %v", released)
	}
}

func TestDeletedNodesOfPreemptorsAreFreed(t *testing.T) {
	c := newVictimCluster(t)
	guard := c.pod("guard", 1, 100)
	guard.PodAntiAffinity = c.terms("job", clusterparts.LabelHostname)
	c.fill("lasting", guard)

	var deleted []weak.Pointer[engine.Node]
	for i := range 100 {
		node := fmt.Sprint("n", i)
		c.fill(node, c.pod("old", 1000, 0))
		deleted = append(deleted, weak.Make(c.eng.Node(node)))

		must(t, c.SetPod(c.pod("job", 1000, 10)))
		_, err := c.Commit(c.expectVictims(PreemptLower, "old"))
		must(t, errors.Join(err, c.DeletePod("d/old"), c.DeletePod("d/job"), c.DeleteNode(node)))
	}

	runtime.GC()
	kept := slices.DeleteFunc(deleted, func(n weak.Pointer[engine.Node]) bool { return n.Value() == nil })
	if len(kept) > 10 {
		t.Errorf("%d of 100 deleted nodes are still in memory", len(kept))
	}
	runtime.KeepAlive(c)
}

// A gang is planned at its highest priority, so a lesser member can be placed before a preemptor looks for victims.
func TestBoundMemberBecomesAVictim(t *testing.T) {
	c := newVictimCluster(t)
	c.gang("g", 1)
	for _, node := range []string{"n1", "n2"} {
		must(t, c.SetNode(Node{Name: node, Allocatable: Resources{"cpu": 1000}}))
	}
	for _, p := range []Pod{c.pod("g-0", 1000, 9), c.pod("g-1", 1000, 1), c.pod("job", 1000, 5)} {
		must(t, c.SetPod(p))
	}

	_, err := c.Commit(c.expectVictims(PreemptLower))
	must(t, err)
	c.expectVictims(PreemptLower, "g-1")
}
