package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// fullNodes has the nodes n0, n1 and so on, each full with one pod of the namespace shop.
type fullNodes struct {
	*State
	t *testing.T
}

func newFullNodes(t *testing.T, nodes int) fullNodes {
	s := fullNodes{newTestState(t), t}
	for i := range nodes {
		s.setNode(fmt.Sprint("n", i), 8)
		must(t, s.SetPod(Pod{
			Namespace: "shop", Name: fmt.Sprint("web", i), Node: fmt.Sprint("n", i), Requests: Resources{"cpu": 8},
		}))
	}
	return s
}

func (s fullNodes) setNode(name string, cpu int64) {
	must(s.t, s.SetNode(Node{Name: name, Allocatable: Resources{"cpu": cpu}}))
}

func (s fullNodes) setQuota(cpu int64) {
	must(s.t, s.SetQuota(Quota{Namespace: "lab", Name: "q", Hard: Resources{"cpu": cpu}}))
}

func (s fullNodes) submit(name string, priority int32, gang string) PodRef {
	p := Pod{
		Namespace: "lab", Name: name, Priority: priority, Gang: gang, Requests: Resources{"cpu": 8},
		Labels: clusterparts.Labels{"app": "train"},
	}
	must(s.t, s.SetPod(p))
	return p.Ref()
}

// schedule plans and commits the given pods, or all if there are none.
func (s fullNodes) schedule(pods ...PodRef) Plan {
	plan := s.Plan(pods, PlanOptions{Preempt: PreemptLower})
	dropped, err := s.Commit(plan)
	if err != nil || len(dropped) > 0 {
		s.t.Fatal(dropped, err)
	}
	return plan
}

func TestReservationsCountAgainstTheQuota(t *testing.T) {
	for _, inOnePlan := range []bool{true, false} {
		s := newFullNodes(t, 4)
		s.setQuota(8)
		s.submit("a", 10, "")

		evicted := 0
		if !inOnePlan {
			evicted = len(s.schedule().Evict)
		}

		equal, lower := s.submit("b", 10, ""), s.submit("c", 5, "")
		plan := s.schedule()
		evicted += len(plan.Evict)
		if evicted != 1 {
			t.Errorf("%d pods are evicted for a quota of one", evicted)
		}
		for _, ref := range []PodRef{equal, lower} {
			if why := plan.Unplaced[ref].String(); !strings.Contains(why, "reserved for a preemptor, such as lab/a") {
				t.Errorf("%v: %s", ref, why)
			}
		}

		higher := s.submit("d", 20, "")
		s.schedule()
		if a, _ := s.Pod(PodRef{"lab", "a"}); a.Nominated != "" {
			t.Errorf("%v has left the quota to a reservation of lower priority", higher)
		}
	}
}

func TestGangPreemptsOnlyIfItsMinimumPassesTheQuota(t *testing.T) {
	s := newFullNodes(t, 4)
	s.setQuota(16)
	must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 3}))
	for _, name := range []string{"a", "b", "c"} {
		s.submit(name, 10, "g")
	}

	if plan := s.schedule(); len(plan.Evict)+len(plan.Nominate) > 0 {
		t.Errorf("it evicts %v", plan.Evict)
	}
}

// A gang of two has preempted on n0 and n1, and the victim on n0 is gone.
func TestUnusableReservationsAreReleased(t *testing.T) {
	repels := []PodTerm{{Selector: new(clusterparts.Selector), TopologyKey: clusterparts.LabelHostname,
		Namespaces: []string{"lab"}}}

	for name, change := range map[string]func(fullNodes) error{
		"nothing":          nil,
		"a deleted node":   func(s fullNodes) error { return s.DeleteNode("n1") },
		"a smaller node":   func(s fullNodes) error { s.setNode("n1", 7); return nil },
		"a smaller quota":  func(s fullNodes) error { s.setQuota(8); return nil },
		"a higher minimum": func(s fullNodes) error { return s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 3}) },
		"a deleted gang":   func(s fullNodes) error { return s.DeleteGang("lab/g") },
		"a deleted member": func(s fullNodes) error { return s.DeletePod("lab/b") },
		"a cordon": func(s fullNodes) error {
			return s.SetNode(Node{Name: "n1", Allocatable: Resources{"cpu": 8}, Unschedulable: true})
		},
		"another scheduler's pod": func(s fullNodes) error {
			return s.SetPod(Pod{Namespace: "x", Name: "x", Node: "n1", Priority: 99, Requests: Resources{"cpu": 1}})
		},
		"an anti-affinity": func(s fullNodes) error {
			return s.SetPod(Pod{Namespace: "x", Name: "x", Node: "n1", Priority: 99, PodAntiAffinity: repels})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFullNodes(t, 2)
			must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
			member := s.submit("a", 10, "g")
			s.submit("b", 10, "g")
			s.schedule()

			waiting := Pod{Namespace: "shop", Name: "web0", Requests: Resources{"cpu": 8}}
			must(t, s.SetPod(waiting))
			plan := s.schedule()
			if why := plan.Unplaced[waiting.Ref()].String(); !strings.Contains(why, "1 reserved for a preemptor") {
				t.Fatalf("beside the empty node: %s", why)
			}

			s.Changed()
			if change != nil {
				must(t, change(s))
			}

			// Only the other pod is planned, and the gang learns of that afterwards.
			isBound := len(s.schedule(waiting.Ref()).Bind) == 1
			isWoken := slices.Contains(s.Changed().retries, member)
			if want := change != nil; isBound != want || isWoken != want {
				t.Errorf("the waiting pod is bound: %t; the gang is woken: %t", isBound, isWoken)
			}
		})
	}
}

func TestGangKeepsItsOtherReservationsIfAMemberCanMove(t *testing.T) {
	s := newFullNodes(t, 4)
	must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 3}))
	for _, name := range []string{"a", "b", "c"} {
		s.submit(name, 10, "g")
	}

	lost := s.schedule().Nominate[0]
	must(t, s.DeleteNode(lost.Node))

	plan := s.schedule()
	if !slices.Equal(plan.Release, []Placement{lost}) || len(plan.Evict) != 1 || len(plan.Nominate) != 1 {
		t.Errorf("it releases %v, evicts %v and nominates %v", plan.Release, plan.Evict, plan.Nominate)
	}
}

func TestRaisedQuotaWakesPodsThatMustPreempt(t *testing.T) {
	s, q := newFullNodes(t, 4), newTestQueue(t)
	s.setQuota(0)
	for _, name := range []string{"a", "b", "c"} {
		q.Add(s.submit(name, 10, ""), 10, false)
	}

	now, evicted := start, 0
	for _, quota := range []int64{0, 16} {
		s.setQuota(quota)
		q.Event(s.Changed())

		for at, ok := q.NextWake(now); ok; at, ok = q.NextWake(now) {
			now = at
			ref, _ := q.Next(now)
			plan := s.schedule(ref)
			evicted += len(plan.Evict)
			q.Failed(ref, plan.Unplaced[ref], now)
			q.Event(s.Changed())
		}
	}

	if evicted != 2 {
		t.Errorf("%d pods are evicted for a quota of two", evicted)
	}
}

func TestPodDoesNotFitWithoutItsGang(t *testing.T) {
	s := newFullNodes(t, 0)
	s.setNode("n0", 16)
	must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	member, fellow := s.submit("a", 0, "g"), s.submit("b", 0, "g")
	s.schedule()

	fits := s.Fits(member)
	s.Unbind(Placement{Pod: fellow, Node: "n0"})
	if !fits || s.Fits(member) {
		t.Errorf("it fits with its fellow: %t; without: %t", fits, s.Fits(member))
	}
}
