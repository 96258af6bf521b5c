package scheduler

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func zoneAffinity(z string) []NodeTerm {
	return []NodeTerm{
		{
			Labels: []clusterparts.Requirement{
				{Key: clusterparts.LabelZone, Operator: clusterparts.OpIn, Values: []string{z}},
			},
		},
	}
}

// newZonedState makes nodes a0, a1, b0 and b1 in zones a and b, which can attach two volumes of driver d each.
func newZonedState(t *testing.T) *State {
	s := newTestState(t)
	for _, n := range []string{"a0", "a1", "b0", "b1"} {
		must(t, s.SetNode(Node{
			Name:        n,
			Allocatable: Resources{"cpu": 10, AttachLimit + "d": 2},
			Labels:      clusterparts.Labels{clusterparts.LabelZone: n[:1]},
		}))
	}

	must(t, s.SetStorageClass(StorageClass{Name: "late", Late: true}))
	must(t, s.SetStorageClass(StorageClass{Name: "made", Late: true, Driver: "d", Nodes: zoneAffinity("b")}))
	must(t, s.SetStorageClass(StorageClass{Name: "now", Driver: "d"}))
	return s
}

func podWithClaims(name string, claims ...string) Pod {
	return Pod{Namespace: "d", Name: name, Claims: claims, Requests: Resources{"cpu": 1}}
}

// TestVolumes checks that a pod is placed on a node that can reach its volumes.
func TestVolumes(t *testing.T) {
	for name, c := range map[string]struct {
		volumes []Volume
		claims  []Claim
		node    string // the expected node, or empty
		chosen  string
		why     string
	}{
		"a volume in one zone":               {[]Volume{{Name: "v", Nodes: zoneAffinity("b"), Claim: "d/x"}}, []Claim{{Name: "x", Volume: "v"}}, "b0", "[]", ""},
		"by old labels":                      {[]Volume{{Name: "v", Zones: clusterparts.Labels{clusterparts.LabelZone: "b__c"}, Claim: "d/x"}}, []Claim{{Name: "x", Volume: "v"}}, "b0", "[]", ""},
		"in another zone":                    {[]Volume{{Name: "v", Nodes: zoneAffinity("c"), Claim: "d/x"}}, []Claim{{Name: "x", Volume: "v"}}, "", "", "0/4 nodes: 4 volume v is elsewhere"},
		"a claim that is not there":          {nil, []Claim{{Name: "y"}}, "", "", "0/4 nodes: 4 claim x is not there"},
		"a volume that is not there":         {nil, []Claim{{Name: "x", Volume: "v"}}, "", "", "0/4 nodes: 4 volume v is not there"},
		"bound at once, and is not":          {nil, []Claim{{Name: "x", Class: "now"}}, "", "", "0/4 nodes: 4 claim x has no volume yet"},
		"made where it can be":               {nil, []Claim{{Name: "x", Class: "made"}}, "b0", "[{d/x b0 }]", ""},
		"nobody makes it":                    {nil, []Claim{{Name: "x", Class: "late"}}, "", "", "0/4 nodes: 4 no volume for claim x"},
		"the smallest that will do":          {[]Volume{{Name: "u", Class: "late", Capacity: 9}, {Name: "v", Class: "late", Capacity: 5}, {Name: "w", Class: "late", Capacity: 1}}, []Claim{{Name: "x", Class: "late", Request: 3}}, "a0", "[{d/x a0 v}]", ""},
		"not another's, nor of another mode": {[]Volume{{Name: "u", Class: "late", Claim: "e/x"}, {Name: "v", Class: "late", Nodes: zoneAffinity("b"), Modes: []string{"ReadWriteOnce"}}, {Name: "w", Class: "late"}}, []Claim{{Name: "x", Class: "late", Modes: []string{"ReadWriteOnce"}}}, "b0", "[{d/x b0 v}]", ""},
	} {
		s := newZonedState(t)
		must(t, s.SetPod(podWithClaims("p", "x"))) // before the storage, so that later changes must reach it
		for _, v := range c.volumes {
			must(t, s.SetVolume(v))
		}

		for _, claim := range c.claims {
			claim.Namespace = "d"
			must(t, s.SetClaim(claim))
		}

		plan := s.Plan(nil, PlanOptions{})
		if c.node == "" {
			if why := plan.Unplaced[PodRef{"d", "p"}]; why.String() != c.why {
				t.Errorf("%s: %v, want %s", name, why, c.why)
			}
			continue
		}

		if len(plan.Bind) != 1 || plan.Bind[0].Node != c.node || fmt.Sprint(plan.Volumes) != c.chosen {
			t.Errorf("%s: %+v", name, plan)
		}
	}
}

// All claims of a pod get volumes on one node. Two pods never get the same volume, and the assignments persist.
func TestVolumesTogether(t *testing.T) {
	s := newZonedState(t)
	must(t, s.SetVolume(Volume{Name: "a-small", Class: "late", Capacity: 1, Nodes: zoneAffinity("a")}))
	for _, v := range []string{"b-1", "b-2", "b-3"} {
		must(t, s.SetVolume(Volume{Name: v, Class: "late", Capacity: 2, Nodes: zoneAffinity("b")}))
	}

	for _, c := range []string{"x", "y", "z"} {
		must(t, s.SetClaim(Claim{Namespace: "d", Name: c, Class: "late", Request: 1}))
	}

	must(t, s.SetPod(podWithClaims("p", "x", "y")))
	must(t, s.SetPod(podWithClaims("q", "z")))
	try := s.Fork()

	plan := s.Plan(nil, PlanOptions{})
	if got := fmt.Sprint(plan.Volumes); got != "[{d/x b0 b-1} {d/y b0 b-2} {d/z b0 b-3}]" {
		t.Errorf("chosen: %s", got)
	}

	dropped, err := s.Commit(plan)
	must(t, err)
	if len(dropped) > 0 {
		t.Fatal(dropped)
	}

	must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "late", Request: 1, Volume: "b-1"}))
	must(t, s.SetClaim(Claim{Namespace: "d", Name: "y", Class: "late", Request: 1, Volume: "b-2"}))
	must(t, s.SetPod(podWithClaims("p", "x", "y"))) // again: now it has its volumes, and can go nowhere else
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 || plan.Bind[0].Node[:1] != "b" ||
		len(plan.Volumes) != 0 {
		t.Errorf("%+v", plan)
	}
	if plan := try.Plan(nil, PlanOptions{}); len(plan.Bind) != 2 || len(plan.Volumes) != 3 {
		t.Errorf("the fork has changed: %+v", plan)
	}
}

// Attach limits count a shared volume once. A ReadWriteOncePod claim has one user in the cluster.
func TestAttachLimits(t *testing.T) {
	s := newZonedState(t)
	for i := range 9 {
		name := fmt.Sprint("v", i)
		must(t, s.SetVolume(Volume{Name: name, Driver: "d", Nodes: zoneAffinity("a"), Claim: "d/" + name}))
		must(t, s.SetClaim(Claim{Namespace: "d", Name: name, Volume: name}))
	}

	must(t, s.SetClaim(Claim{Namespace: "d", Name: "v8", Volume: "v8", Modes: []string{ReadWriteOncePod}}))
	for i, claim := range []string{"v0", "v0", "v0", "v1", "v2", "v3", "v4"} {
		must(t, s.SetPod(podWithClaims(fmt.Sprint("p", i), claim)))
	}

	plan := s.Plan(nil, PlanOptions{})
	if len(plan.Bind) != 6 ||
		plan.Unplaced[PodRef{"d", "p6"}].String() != "0/4 nodes: 2 no more volumes of d, 2 volume v4 is elsewhere" {
		t.Errorf("%+v", plan)
	}

	_, err := s.Commit(plan)
	must(t, err)
	must(t, s.DeletePod("d/p3"))
	must(t, s.DeletePod("d/p4"))
	must(t, s.SetPod(podWithClaims("one", "v8")))
	must(t, s.SetPod(podWithClaims("two", "v8")))

	plan = s.Plan([]PodRef{{"d", "one"}, {"d", "two"}}, PlanOptions{})
	if len(plan.Bind) != 1 ||
		plan.Unplaced[PodRef{"d", "two"}].String() != "0/4 nodes: 4 claim or volume v8 in use by another pod" {
		t.Errorf("%+v", plan)
	}
}

// TestWakeWhenClaimIsBound: a pod that waits for its claim, and has been explained, is woken and placed once the claim
// has a volume.
func TestWakeWhenClaimIsBound(t *testing.T) {
	s, q := newZonedState(t), newTestQueue(t)
	must(t, s.SetClaim(Claim{Namespace: "d", Name: "other"}))
	must(t, s.SetPod(podWithClaims("p", "x")))
	ref := PodRef{"d", "p"}
	q.Add(ref, 0, false)
	_, _ = q.Next(start)
	q.Failed(ref, s.Plan(nil, PlanOptions{}).Unplaced[ref], start)
	q.Event(s.Changed())
	if _, ok := q.NextWake(start); ok {
		t.Error("woken before there is a volume")
	}

	must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Volume: "v"}))
	must(t, s.SetVolume(Volume{Name: "v", Claim: "d/x", Nodes: zoneAffinity("b")}))
	q.Event(s.Changed())
	if _, ok := q.NextWake(start); !ok {
		t.Error("not woken")
	}
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 || plan.Bind[0].Node != "b0" {
		t.Errorf("%+v", plan)
	}

	version := s.Version()
	must(t, s.SetPod(podWithClaims("p", "x")))
	if s.Version() != version {
		t.Error("the same pod counts as a change")
	}
}

// A shared claim is bound once, with its first pod, and the other pods follow the volume.
func TestSharedClaim(t *testing.T) {
	s := newZonedState(t)
	must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "made"}))
	for i := range 12 {
		must(t, s.SetPod(podWithClaims(fmt.Sprintf("p%02d", i), "x")))
	}

	for range 2 { // the claim does not name its volume yet
		plan := s.Plan(nil, PlanOptions{})
		for _, b := range plan.Bind {
			if b.Node != "b0" {
				t.Errorf("%s goes to %s", b.Pod, b.Node)
			}
		}
		_, err := s.Commit(plan)
		must(t, err)
	}

	if n := s.Stats().Pending; n != 2 {
		t.Errorf("%d wait, of 12 for a node with 10 cpu", n)
	}
}

// TestUnbindReleasesVolumes: a pod that could not be bound leaves its claims free to get other volumes.
func TestUnbindReleasesVolumes(t *testing.T) {
	s := newZonedState(t)
	for _, z := range []string{"a", "b"} {
		must(t, s.SetVolume(Volume{Name: "v" + z, Class: "late", Nodes: zoneAffinity(z)}))
	}

	must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "late"}))
	must(t, s.SetPod(podWithClaims("p", "x")))
	plan := s.Plan(nil, PlanOptions{})
	_, err := s.Commit(plan)
	must(t, err)
	s.Unbind(plan.Bind[0])
	must(t, s.DeleteNode("a0"))
	must(t, s.DeleteNode("a1"))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 || plan.Bind[0].Node != "b0" ||
		plan.Volumes[0].Volume != "vb" {
		t.Errorf("%+v", plan)
	}
}

// Attached volumes count against a limit as soon as their driver is known.
func TestAttachmentsCountOnceDriverIsKnown(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 9, AttachLimit + "d": 1}}))
	for _, c := range []string{"x", "y"} {
		must(t, s.SetClaim(Claim{Namespace: "d", Name: c, Class: "k"}))
	}

	for i := range 2 {
		p := podWithClaims(fmt.Sprint("p", i), "x")
		p.Node = "a"
		must(t, s.SetPod(p))
	}

	must(t, s.SetStorageClass(StorageClass{Name: "k", Late: true, Driver: "d"}))
	must(t, s.SetPod(podWithClaims("q", "y")))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 0 {
		t.Errorf("%+v", plan)
	}

	must(t, s.DeletePod("d/p0"))
	must(t, s.DeletePod("d/p1"))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
		t.Errorf("%+v", plan)
	}
}

func TestStorageRefused(t *testing.T) {
	s := newTestState(t)
	for name, err := range map[string]error{
		"claim":   s.SetClaim(Claim{Namespace: "d", Name: "c", Request: -1}),
		"volume":  s.SetVolume(Volume{Name: "v", Capacity: -1}),
		"claimer": s.SetVolume(Volume{Name: "v", Claim: "c"}),
	} {
		if err == nil {
			t.Errorf("%s taken", name)
		}
	}
}

// BenchmarkLocalVolumes: each of 5,000 nodes has a volume of its own, and a pod wants one.
func BenchmarkLocalVolumes(b *testing.B) {
	s := newTestState(b)
	must(b, s.SetStorageClass(StorageClass{Name: "local", Late: true}))
	for i := range 5000 {
		name := fmt.Sprintf("n%04d", i)
		must(b, s.SetNode(Node{
			Name:        name,
			Allocatable: Resources{"cpu": 8},
			Labels:      clusterparts.Labels{clusterparts.LabelHostname: name},
		}))

		must(b, s.SetVolume(Volume{Name: "v-" + name, Class: "local", Capacity: int64(i),
			Nodes: []NodeTerm{
				{
					Labels: []clusterparts.Requirement{
						{Key: clusterparts.LabelHostname, Operator: clusterparts.OpIn, Values: []string{name}},
					},
				},
			}}))
	}

	must(b, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "local", Request: 4000}))
	must(b, s.SetPod(podWithClaims("p", "x")))
	for b.Loop() {
		if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
			b.Fatal(plan)
		}
	}
}

func TestEveryLocalVolumeIsUsed(t *testing.T) {
	s := newZonedState(t)
	zones := []string{"a", "b", "b"}
	for i, zone := range zones {
		must(t, s.SetVolume(Volume{Name: fmt.Sprint("v", i), Class: "late", Nodes: zoneAffinity(zone)}))
	}

	for i, zone := range zones {
		claim := Claim{Namespace: "d", Name: fmt.Sprint("c", i), Class: "late"}
		must(t, s.SetClaim(claim))
		must(t, s.SetPod(podWithClaims(claim.Name, claim.Name)))
		plan := s.Plan(nil, PlanOptions{})
		if len(plan.Volumes) != 1 {
			t.Fatalf("replica %d: %v", i, plan.Unplaced)
		}
		_, err := s.Commit(plan)
		must(t, err)
		chosen := plan.Volumes[0].Volume
		must(t, s.SetVolume(Volume{Name: chosen, Class: "late", Nodes: zoneAffinity(zone), Claim: claim.Key()}))
	}
}

func TestVolumeStaysTakenIfItsClaimIsUpdatedFirst(t *testing.T) {
	s := newZonedState(t)
	must(t, s.SetVolume(Volume{Name: "v", Class: "late"}))
	must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "late"}))
	must(t, s.SetPod(podWithClaims("p", "x")))
	_, err := s.Commit(s.Plan(nil, PlanOptions{}))
	must(t, err)

	must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "late", Volume: "v"}))
	must(t, s.SetClaim(Claim{Namespace: "d", Name: "y", Class: "late"}))
	must(t, s.SetPod(podWithClaims("q", "y")))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) > 0 {
		t.Errorf("a second claim gets %v", plan.Volumes)
	}
}

func TestPodWaitsForTheOnlyClaim(t *testing.T) {
	for name, enable := range map[string]func(*State){
		"required": (*State).RequireClaims,
		"deleted": func(s *State) {
			must(t, s.SetClaim(Claim{Namespace: "d", Name: "x", Class: "made"}))
			must(t, s.DeleteClaim("d/x"))
		},
	} {
		s := newZonedState(t)
		must(t, s.SetPod(podWithClaims("p", "x")))
		earlier := s.Fork()
		enable(s)

		if plan := earlier.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
			t.Errorf("%s: a State that knows of no claims: %v", name, plan.Unplaced)
		}
		why := s.Plan(nil, PlanOptions{}).Unplaced[PodRef{"d", "p"}]
		if why.String() != "0/4 nodes: 4 claim x is not there" {
			t.Errorf("%s: %v", name, why)
		}
	}
}

func TestBindingOfASharedClaimStaysInItsFork(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n1", Allocatable: Resources{"cpu": 1000}}))
	must(t, s.SetStorageClass(StorageClass{Name: "local", Late: true}))
	must(t, s.SetVolume(Volume{Name: "disk", Class: "local", Capacity: 1}))
	must(t, s.SetClaim(Claim{Namespace: "d", Name: "data", Class: "local", Request: 1}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "bound", Node: "n1", Claims: []string{"data"}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "pending", Claims: []string{"data"}}))

	fork := s.Fork()
	_, err := fork.Commit(fork.Plan(nil, PlanOptions{}))
	must(t, err)
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 || len(plan.Volumes) != 1 {
		t.Errorf("the plan binds %v with the volumes %v, want one of each", plan.Bind, plan.Volumes)
	}
}
