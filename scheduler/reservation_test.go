package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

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

// inZones gives the nodes n0, n1 and so on these zones.
func (s fullNodes) inZones(zones ...string) {
	for i, zone := range zones {
		must(s.t, s.SetNode(Node{
			Name: fmt.Sprint("n", i), Labels: clusterparts.Labels{"zone": zone}, Allocatable: Resources{"cpu": 8},
		}))
	}
}

func (s fullNodes) edit(ref PodRef, change func(*Pod)) {
	p, _ := s.Pod(ref)
	change(&p)
	must(s.t, s.SetPod(p))
}

func TestPreemptorsMustFitBesideEachOther(t *testing.T) {
	train := mustParseSelector(t, "app=train")
	term := []PodTerm{{Selector: train, TopologyKey: "zone"}}
	apart := func(p *Pod) { p.PodAntiAffinity = term }
	together := func(p *Pod) { p.PodAffinity = term }
	spread := func(p *Pod) { p.Spread = []Spread{{Selector: train, TopologyKey: "zone", MaxSkew: 1}} }

	for _, c := range []struct {
		name      string
		zones     []string // of the full nodes
		constrain func(*Pod)
		gang      string
		starts    int // of two
	}{
		{"a gang apart in one zone", []string{"a", "a"}, apart, "g", 0},
		{"a gang apart in two zones", []string{"a", "a", "b"}, apart, "g", 2},
		{"a gang together in two zones", []string{"a", "b"}, together, "g", 0},
		{"a gang together in one zone", []string{"a", "b", "a"}, together, "g", 2},
		{"a spread gang in one zone", []string{"a", "a"}, spread, "g", 0},
		{"replicas apart in one zone", []string{"a", "a"}, apart, "", 1},
		{"replicas apart in two zones", []string{"a", "a", "b"}, apart, "", 2},
		{"replicas together in two zones", []string{"a", "b"}, together, "", 1},
		{"spread replicas in one zone", []string{"a", "a"}, spread, "", 1},
		{"spread replicas in two zones", []string{"a", "a", "b"}, spread, "", 2},
	} {
		s := newFullNodes(t, len(c.zones))
		s.inZones(c.zones...)
		must(t, s.SetNode(Node{Name: "small", Labels: clusterparts.Labels{"zone": "b"}}))
		must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
		s.edit(s.submit("a", 10, c.gang), c.constrain)
		s.edit(s.submit("b", 10, c.gang), c.constrain)

		victims := s.schedule().Evict
		if again := s.schedule(); len(again.Evict)+len(again.Release) > 0 {
			t.Errorf("%s: while the victims stop, a plan evicts %v and releases %v", c.name, again.Evict, again.Release)
		}
		for _, v := range victims {
			must(t, s.DeletePod(v.Pod.String()))
		}

		if bound := s.schedule().Bind; len(victims) != c.starts || len(bound) != c.starts {
			t.Errorf("%s: evicts %v and binds %v, want %d each", c.name, victims, bound, c.starts)
		}
	}
}

func TestMemberKeepsAReservationThatRestsOnAnotherMember(t *testing.T) {
	s := newFullNodes(t, 2)
	s.inZones("a", "a")
	must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	s.submit("leader", 11, "g")
	s.edit(s.submit("worker", 10, "g"), func(p *Pod) {
		p.Labels, p.PodAffinity = nil, []PodTerm{{Selector: mustParseSelector(t, "app=train"), TopologyKey: "zone"}}
	})

	if plan := s.schedule(); len(plan.Nominate) != 2 {
		t.Fatalf("nominates %v", plan.Nominate)
	}
	if plan := s.schedule(); len(plan.Release) > 0 {
		t.Errorf("releases %v", plan.Release)
	}
}

func TestMemberDoesNotPreemptItsOwnGang(t *testing.T) {
	s := newFullNodes(t, 0)
	s.setNode("n0", 8)
	must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	s.edit(s.submit("a", 0, "g"), func(p *Pod) { p.Node = "n0" })
	s.submit("b", 10, "g")

	if plan := s.schedule(); len(plan.Nominate) > 0 {
		t.Errorf("nominates %v, and evicts %v", plan.Nominate, plan.Evict)
	}
}

func TestGangThatBecomesRequiredIsReleased(t *testing.T) {
	s := newFullNodes(t, 2)
	gang := Gang{Namespace: "lab", Name: "g", Min: 2}
	must(t, s.SetGang(gang))
	s.submit("a", 10, "g")
	s.submit("b", 10, "g")
	s.schedule()

	gang.Within, gang.Required = []string{"rack"}, true
	must(t, s.SetGang(gang))
	if plan := s.schedule(PodRef{"shop", "other"}); len(plan.Release) != 2 {
		t.Errorf("releases %v", plan.Release)
	}
}

func TestGangDiagnosisNamesTheReservation(t *testing.T) {
	s := newFullNodes(t, 1)
	s.submit("a", 10, "")
	s.schedule()
	must(t, s.DeletePod("shop/web0"))

	must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 1}))
	member := s.submit("member", 0, "g")
	if why := s.schedule(member).Unplaced[member].String(); !strings.Contains(why, "such as lab/a") {
		t.Error(why)
	}
}

func TestStalePlanEvictsOnlyForPodsThatCanStart(t *testing.T) {
	for name, change := range map[string]func(fullNodes){
		"deleted": func(s fullNodes) { must(t, s.DeletePod("lab/b")) },
		"quota":   func(s fullNodes) { s.setQuota(8) },
		"shrunk":  func(s fullNodes) { s.setNode("n1", 4) },
	} {
		for gang, wanted := range map[string]int{"": 1, "g": 0} {
			s := newFullNodes(t, 2)
			must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
			s.submit("a", 10, gang)
			s.submit("b", 10, gang)
			plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower})

			change(s)
			dropped, err := s.Commit(plan)
			must(t, err)

			stopping := 0
			for _, e := range plan.Evict {
				victim, _ := s.Pod(e.Pod)
				isDropped := slices.ContainsFunc(dropped, func(d Dropped) bool { return d.Pod == e.For })
				if victim.Terminating == isDropped {
					t.Errorf("%s, gang %q: %v is terminating: %t; dropped %v", name, gang, e.Pod, isDropped, dropped)
				}
				if victim.Terminating {
					stopping++
				}
			}
			if stopping != wanted {
				t.Errorf("%s, gang %q: %d victims, want %d", name, gang, stopping, wanted)
			}
		}
	}
}

// Otherwise each change checks all reservations, and a mass preemption takes quadratic time.
func TestLocalConstraintsMakeNoDependents(t *testing.T) {
	train := mustParseSelector(t, "app=train")
	s := newFullNodes(t, 2)
	s.inZones("a", "b")
	s.edit(s.submit("a", 10, ""), func(p *Pod) {
		p.Spread = []Spread{{Selector: train, TopologyKey: "zone", MaxSkew: 1, Soft: true}}
		p.PodAntiAffinity = []PodTerm{{Selector: train, TopologyKey: "zone"}}
	})
	s.schedule()
	s.schedule()
	if len(s.doubts.dependents) > 0 {
		t.Error("a soft spread or an anti-affinity per node makes a dependent")
	}

	must(t, s.SetNode(Node{Name: "small", Labels: clusterparts.Labels{"zone": "a"}}))
	s.schedule()
	s.edit(s.submit("rival", 10, ""), func(p *Pod) { p.Node = "small" })
	if plan := s.schedule(); len(plan.Release) != 1 {
		t.Errorf("with a rival on a new node of the zone, a plan releases %v", plan.Release)
	}
}

// One pod takes the reserved room, and the other must preempt.
func TestRaisedQuotaWakesPodsBeyondTheOutrankedRoom(t *testing.T) {
	s, q := newFullNodes(t, 2), newTestQueue(t)
	must(t, s.SetPod(Pod{Namespace: "shop", Name: "mid", Priority: 5, Requests: Resources{"cpu": 8}}))
	s.schedule()
	must(t, s.DeletePod("shop/web0"))

	s.setQuota(0)
	for _, name := range []string{"a", "b"} {
		q.Add(s.submit(name, 10, ""), 10, false)
		ref, _ := q.Next(start)
		q.Failed(ref, s.schedule(ref).Unplaced[ref], start)
	}
	q.Event(s.Changed())

	s.setQuota(16)
	q.Event(s.Changed())
	for range 2 {
		if _, ok := q.Next(start.Add(time.Minute)); !ok {
			t.Fatal("a pod that passes the quota is not woken")
		}
	}
}

func TestPreemptorsDoNotCountOnOneVolume(t *testing.T) {
	for gang, wanted := range map[string]int{"": 1, "g": 0} {
		s := newFullNodes(t, 2)
		must(t, s.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
		must(t, s.SetStorageClass(StorageClass{Name: "late", Late: true}))
		must(t, s.SetVolume(Volume{Name: "only", Class: "late", Capacity: 10}))
		for _, name := range []string{"a", "b"} {
			must(t, s.SetClaim(Claim{Namespace: "lab", Name: name, Class: "late", Request: 1}))
			s.edit(s.submit(name, 10, gang), func(p *Pod) { p.Claims = []string{name} })
		}

		if victims := append(s.schedule().Evict, s.schedule().Evict...); len(victims) != wanted {
			t.Errorf("gang %q: evicts %v, want %d", gang, victims, wanted)
		}
	}
}

func TestDiagnosisNamesTheReservationOfADevice(t *testing.T) {
	s := newFullNodes(t, 0)
	share := Share{Resource: "gpu", Milli: 600}
	must(t, s.SetNode(Node{Name: "n0", Allocatable: Resources{"gpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "lab", Name: "a", Priority: 10, Nominated: "n0", Share: share}))
	must(t, s.SetPod(Pod{Namespace: "lab", Name: "b", Share: share}))

	if why := s.Explain(PodRef{"lab", "b"}); why.Refused[Refusal{FilterReserved, "lab/a"}] != 1 {
		t.Error(why)
	}
}

// newZoneWithPreemptor has two full nodes in one zone, on one of which a preemptor waits for its victim.
func newZoneWithPreemptor(t *testing.T) fullNodes {
	s := newFullNodes(t, 2)
	s.inZones("z", "z")
	if plan := s.schedule(s.submit("preemptor", 10, "")); len(plan.Nominate) != 1 {
		t.Fatalf("the preemptor has no reservation: %+v", plan)
	}
	return s
}

// submitBesidePreemptor adds a pod that must run in the zone of a pod from submit.
func (s fullNodes) submitBesidePreemptor(priority int32, requests Resources) PodRef {
	selector, err := clusterparts.ParseSelector("app=train")
	must(s.t, err)

	p := Pod{
		Namespace: "lab", Name: "follower", Priority: priority, Requests: requests,
		PodAffinity: []PodTerm{{Selector: selector, TopologyKey: "zone"}},
	}
	must(s.t, s.SetPod(p))
	return p.Ref()
}

func TestAffinityIsNotMetByAReservation(t *testing.T) {
	s := newZoneWithPreemptor(t)
	if plan := s.schedule(s.submitBesidePreemptor(0, nil)); len(plan.Bind) > 0 {
		t.Errorf("the pod is bound to %s, although the preemptor has not started", plan.Bind[0].Node)
	}
}

func TestNobodyIsEvictedForAffinityToAReservation(t *testing.T) {
	s := newZoneWithPreemptor(t)
	if plan := s.schedule(s.submitBesidePreemptor(5, Resources{"cpu": 1})); len(plan.Evict) > 0 {
		t.Errorf("%v is evicted, although the preemptor has not started", plan.Evict[0].Pod)
	}
}
