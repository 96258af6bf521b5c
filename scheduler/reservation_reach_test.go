package scheduler

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// queuedCluster drives a State with a Queue, as the loop does. Its victims stay until the test deletes them.
type queuedCluster struct {
	fullNodes
	queue   *Queue
	now     time.Time
	victims []PodRef

	diagnoses int // in all plans
}

// newQueuedCluster has a full node in each of the zones.
func newQueuedCluster(t *testing.T, zones ...string) *queuedCluster {
	c := &queuedCluster{fullNodes: newFullNodes(t, len(zones)), queue: newTestQueue(t), now: start}
	c.inZones(zones...)
	return c
}

// add queues a pod with the label app=train, which fills a node.
func (c *queuedCluster) add(name string, priority int32, changes ...func(*Pod)) {
	ref := c.submit(name, priority, "")
	for _, change := range changes {
		c.edit(ref, change)
	}
	c.queue.Add(ref, priority, false)
}

// run schedules for a while, and fails if the queue does not come to rest.
func (c *queuedCluster) run(d time.Duration) {
	c.t.Helper()
	end := c.now.Add(d)
	for range 100 {
		c.queue.Event(c.Changed())
		at, ok := c.queue.NextWake(c.now)
		if !ok || at.After(end) {
			c.now = end
			return
		}

		if at.After(c.now) {
			c.now = at
		}
		c.planReadyPods()
	}
	c.t.Fatal("the queue does not come to rest")
}

func (c *queuedCluster) planReadyPods() {
	batch := []PodRef{}
	for ref, ok := c.queue.Next(c.now); ok; ref, ok = c.queue.Next(c.now) {
		batch = append(batch, ref)
	}

	plan := c.Plan(batch, PlanOptions{Preempt: PreemptLower, Now: c.now})
	if dropped, err := c.Commit(plan); err != nil || len(dropped) > 0 {
		c.t.Fatal(dropped, err)
	}

	c.diagnoses += len(plan.Unplaced)
	for _, b := range plan.Bind {
		c.queue.Done(b.Pod)
	}
	for _, e := range plan.Evict {
		c.victims = append(c.victims, e.Pod)
	}
	for ref, why := range plan.Unplaced {
		c.queue.Failed(ref, why, c.now)
	}
}

// stop deletes the pods that have filled the given nodes.
func (c *queuedCluster) stop(nodes ...int) {
	c.t.Helper()
	for _, i := range nodes {
		must(c.t, c.DeletePod(fmt.Sprint("shop/web", i)))
	}
	c.run(time.Minute)
}

// expect checks how many pods were evicted, and the node of each named pod.
func (c *queuedCluster) expect(evictions int, nodes map[string]string) {
	c.t.Helper()
	if len(c.victims) != evictions {
		c.t.Errorf("%v are evicted, want %d", c.victims, evictions)
	}
	for name, node := range nodes {
		if p, _ := c.Pod(PodRef{"lab", name}); p.Node != node {
			c.t.Errorf("%s is on %q, want %q: %v", name, p.Node, node, c.Explain(p.Ref()))
		}
	}
}

func spreadByZone(t *testing.T) func(*Pod) {
	train := mustParseSelector(t, "app=train")
	return func(p *Pod) { p.Spread = []Spread{{Selector: train, TopologyKey: "zone", MaxSkew: 1}} }
}

func onlyOn(node string) func(*Pod) {
	return func(p *Pod) { p.NodeSelector = clusterparts.Labels{clusterparts.LabelHostname: node} }
}

func withoutRequests(p *Pod) { p.Requests = nil }

func TestChangeInOneZoneWakesAPreemptorForAnother(t *testing.T) {
	c := newQueuedCluster(t, "a", "b")
	c.edit(PodRef{"shop", "web1"}, func(p *Pod) { p.Priority = 99 })
	c.add("first", 99, withoutRequests, onlyOn("n0"))
	c.add("replica", 10, spreadByZone(t))
	c.run(time.Minute)
	c.expect(0, nil)

	c.add("second", 99, withoutRequests, onlyOn("n1"))
	c.run(time.Minute)
	c.expect(1, nil)
}

func TestReservationKeepsItsDomains(t *testing.T) {
	term := []PodTerm{{Selector: mustParseSelector(t, "app=train"), TopologyKey: "zone"}}
	apart := func(p *Pod) { p.PodAntiAffinity = term }
	plain := func(*Pod) {}

	for name, test := range map[string]struct {
		preemptor, rival func(*Pod)
		rivalOn          string
	}{
		"its anti-affinity":         {apart, plain, "n1"},
		"the rival's anti-affinity": {plain, apart, "n1"},
		"its spread":                {spreadByZone(t), plain, "n1"},
		"its spread, on its node":   {spreadByZone(t), plain, "n0"},
		"its affinity":              {func(p *Pod) { p.PodAffinity = term }, plain, "n2"},
	} {
		for priority, wanted := range map[int32]string{0: "", 10: "", 11: test.rivalOn} {
			t.Run(fmt.Sprint(name, ", priority ", priority), func(t *testing.T) {
				c := newQueuedCluster(t, "a", "a", "b")
				c.edit(PodRef{"shop", "web1"}, func(p *Pod) { p.Priority = 99 })
				c.add("preemptor", 10, test.preemptor)
				c.run(time.Minute)

				c.add("rival", priority, test.rival, withoutRequests, onlyOn(test.rivalOn))
				c.run(time.Minute)
				if p, _ := c.Pod(PodRef{"lab", "rival"}); p.Node != wanted {
					t.Fatalf("the rival is on %q, want %q", p.Node, wanted)
				}

				must(t, c.DeletePod("lab/preemptor"))
				c.run(time.Minute)
				if p, _ := c.Pod(PodRef{"lab", "rival"}); p.Node == "" {
					t.Error("the rival waits although the preemptor is gone")
				}
			})
		}
	}
}

// A replica's own spread keeps that of the replicas before it. Otherwise it would visit them all, and any change would
// wake it.
func TestOnlyALaxerSpreadIsHeldToAReservation(t *testing.T) {
	for maxSkew, isHeld := range map[int32]bool{1: false, 2: true} {
		c := newQueuedCluster(t, "a", "b")
		c.add("preemptor", 10, spreadByZone(t))
		c.run(time.Minute)

		c.add("replica", 10, spreadByZone(t), func(p *Pod) { p.Spread[0].MaxSkew = maxSkew })
		holder := c.eng.FindReservedDomains(c.lookupPod(PodRef{"lab", "replica"}).Template).Holder
		if (holder != nil) != isHeld {
			t.Errorf("with MaxSkew %d, the reservation closes a domain: %t", maxSkew, holder != nil)
		}
	}
}

// Three preemptors share a claim. The first two by name would choose a volume that the third cannot reach.
func TestSharedClaimReservesAVolumeThatAllItsPreemptorsReach(t *testing.T) {
	uses := func(claim string) func(*Pod) { return func(p *Pod) { p.Claims = []string{claim} } }
	near := clusterparts.Requirement{Key: "zone", Operator: clusterparts.OpIn, Values: []string{"a"}}
	local := []NodeTerm{{Labels: []clusterparts.Requirement{near}}}

	c := newQueuedCluster(t, "a", "a", "b")
	must(t, c.SetStorageClass(StorageClass{Name: "late", Late: true}))
	must(t, c.SetVolume(Volume{Name: "local", Class: "late", Nodes: local}))
	must(t, c.SetVolume(Volume{Name: "network", Class: "late"}))
	for _, name := range []string{"shared", "other"} {
		must(t, c.SetClaim(Claim{Namespace: "lab", Name: name, Class: "late"}))
	}

	c.add("c", 10, uses("shared"), onlyOn("n2"))
	c.run(time.Minute)
	c.add("a", 10, uses("shared"), onlyOn("n0"))
	c.add("b", 10, uses("shared"), onlyOn("n1"))
	c.run(time.Minute)
	c.add("rival", 0, uses("other"), withoutRequests, onlyOn("n0"))
	c.run(time.Minute)
	c.stop(0, 1)
	c.stop(2)
	c.expect(3, map[string]string{"a": "n0", "b": "n1", "c": "n2", "rival": "n0"})
}

func TestReservationKeepsItsVolume(t *testing.T) {
	uses := func(claim string) func(*Pod) { return func(p *Pod) { p.Claims = []string{claim} } }
	for name, test := range map[string]struct {
		volumes []string
		claim   string
		modes   []string
		rivalOn string
	}{
		"the only volume":     {[]string{"v1"}, "other", nil, ""},
		"one of two volumes":  {[]string{"v1", "v2"}, "other", nil, "n1"},
		"a shared claim":      {[]string{"v1"}, "data", nil, "n1"},
		"a claim for one pod": {[]string{"v1"}, "data", []string{"ReadWriteOncePod"}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := newQueuedCluster(t, "a", "a")
			must(t, c.SetStorageClass(StorageClass{Name: "late", Late: true}))
			for _, name := range test.volumes {
				must(t, c.SetVolume(Volume{Name: name, Class: "late", Modes: test.modes}))
			}
			for _, name := range []string{"data", "other"} {
				must(t, c.SetClaim(Claim{Namespace: "lab", Name: name, Class: "late", Modes: test.modes}))
			}

			c.add("preemptor", 10, uses("data"))
			c.run(time.Minute)
			c.add("rival", 0, uses(test.claim), withoutRequests, onlyOn("n1"))
			c.run(time.Minute)
			c.stop(0)
			c.expect(1, map[string]string{"preemptor": "n0", "rival": test.rivalOn})
		})
	}
}

// The only victim for the rival is a pod that the preemptor counts on.
func TestReservationKeepsThePodsThatItNeeds(t *testing.T) {
	near := func(p *Pod) {
		p.Labels, p.PodAffinity = nil, []PodTerm{{Selector: mustParseSelector(t, "app=train"), TopologyKey: "zone"}}
	}

	for zone, constrain := range map[string]func(*Pod){"a": near, "b": spreadByZone(t)} {
		for priority, evictions := range map[int32]int{10: 1, 11: 2} {
			c := newQueuedCluster(t, "a", zone)
			must(t, c.DeletePod("shop/web1"))
			c.edit(c.submit("needed", 1, ""), func(p *Pod) { p.Node = "n1" })
			if zone == "b" {
				c.edit(c.submit("peer", 99, ""), func(p *Pod) { p.Node, p.Requests = "n0", nil })
			}

			c.add("preemptor", 10, constrain)
			c.run(time.Minute)
			c.add("rival", priority, onlyOn("n1"), func(p *Pod) { p.Labels = nil })
			c.run(time.Minute)
			c.expect(evictions, nil)
		}
	}
}

func TestMembersDoNotCountOnOneHostPort(t *testing.T) {
	c := newQueuedCluster(t, "a")
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	for _, name := range []string{"a", "b"} {
		c.add(name, 10, func(p *Pod) {
			p.Gang, p.Requests, p.HostPorts = "g", Resources{"cpu": 1}, []HostPort{{Port: 80}}
		})
	}

	c.run(time.Minute)
	c.expect(0, nil)
}

// Both victims in one zone stop before the victim in the other.
func TestSpreadReplicaKeepsItsRoomUntilItsTurn(t *testing.T) {
	c := newQueuedCluster(t, "a", "b", "a")
	for _, name := range []string{"a", "b", "c"} {
		c.add(name, 10, spreadByZone(t))
	}
	c.run(time.Minute)

	c.add("successor", 0, func(p *Pod) { p.Labels = nil })
	c.stop(0, 2)
	c.stop(1)
	c.expect(3, map[string]string{"a": "n0", "b": "n1", "c": "n2", "successor": ""})
}

func TestSpreadGangStartsWithTwoMembersOnANode(t *testing.T) {
	c := newQueuedCluster(t, "a", "b")
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 4}))
	for _, name := range []string{"a", "b", "c", "d"} {
		c.add(name, 10, spreadByZone(t), func(p *Pod) { p.Gang, p.Requests = "g", Resources{"cpu": 4} })
	}

	c.run(time.Minute)
	c.stop(0, 1)
	c.expect(2, map[string]string{"a": "n0", "b": "n1", "c": "n0", "d": "n1"})
}

// The later members would break the spread of the first, if they started before it.
func TestMembersAreCheckedInTheOrderOfTheirNomination(t *testing.T) {
	c := newQueuedCluster(t, "a")
	must(t, c.SetNode(Node{Name: "small", Labels: clusterparts.Labels{"zone": "b"}}))
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	member := func(p *Pod) { p.Gang, p.Requests = "g", Resources{"cpu": 4} }
	c.add("leader", 11, member, spreadByZone(t))
	c.add("worker", 10, member)

	c.run(time.Minute)
	c.stop(0)
	c.expect(1, map[string]string{"leader": "n0", "worker": "n0"})
}

// The victim on n2 never stops.
func TestWaitingMembersKeepTheirNodes(t *testing.T) {
	c := newQueuedCluster(t, "a", "b", "c")
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 3}))
	for _, name := range []string{"a", "b", "c"} {
		c.add(name, 10, spreadByZone(t), func(p *Pod) { p.Gang, p.Requests = "g", Resources{"cpu": 1} })
	}

	c.run(time.Minute)
	c.stop(0, 1)
	if plan := c.schedule(); len(plan.Release)+len(plan.Nominate) > 0 {
		t.Errorf("releases %v and nominates %v", plan.Release, plan.Nominate)
	}
}

// The first member prefers n0, where the second has no room beside it.
func TestBindingWakesAGang(t *testing.T) {
	c := newQueuedCluster(t)
	c.setNode("n0", 1)
	c.setNode("n1", 2)
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	together := []PodTerm{{Selector: mustParseSelector(t, "app=train"), TopologyKey: clusterparts.LabelHostname}}
	for _, name := range []string{"a", "b"} {
		c.add(name, 0, func(p *Pod) { p.Gang, p.Requests, p.PodAffinity = "g", Resources{"cpu": 1}, together })
	}
	c.run(time.Minute)

	c.add("filler", 0, func(p *Pod) { p.Labels, p.Requests = nil, Resources{"cpu": 1} })
	c.run(time.Minute)
	c.expect(0, map[string]string{"a": "n1", "b": "n1"})
}

func TestPreemptorTriesEachNodeWithStuckVictimsOnce(t *testing.T) {
	c := newQueuedCluster(t, "a", "a", "a")
	c.add("preemptor", 10)
	c.run(time.Hour)
	c.expect(3, map[string]string{"preemptor": ""})

	c.stop(1)
	c.expect(3, map[string]string{"preemptor": "n1"})
}

func TestRequiredGangOutranksAReservation(t *testing.T) {
	for priority, winner := range map[int32]string{5: "preemptor", 6: "member"} {
		c := newQueuedCluster(t, "a")
		c.add("preemptor", 5)
		c.run(time.Minute)

		must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 1, Within: []string{"zone"}, Required: true}))
		c.add("member", priority, func(p *Pod) { p.Gang = "g" })
		c.run(time.Minute)
		c.stop(0)
		c.expect(1, map[string]string{winner: "n0"})
	}
}

// Otherwise a gang takes quadratic time to start.
func TestEventOfOneMemberLeavesTheOthersAlone(t *testing.T) {
	const members = 40
	c := newQueuedCluster(t, slices.Repeat([]string{"a"}, members)...)
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: members}))
	for i := range members {
		if c.diagnoses != i {
			t.Fatalf("%d members have got %d diagnoses", i, c.diagnoses)
		}
		c.add(fmt.Sprint("m", i), 10, func(p *Pod) { p.Gang = "g" })
		c.run(time.Second)
	}

	must(t, c.DeletePod("shop/web0"))
	if plan := c.schedule(PodRef{"lab", "m0"}); len(plan.Unplaced) != 1 {
		t.Errorf("%d members are planned when one victim has left", len(plan.Unplaced))
	}
	for i := range members {
		must(t, c.DeletePod(fmt.Sprint("shop/web", i)))
		c.run(time.Second)
	}
	c.run(time.Minute)
	c.expect(members, map[string]string{"m0": "n0"})
}

func TestMembersOfAFailedGangAreRetriedTogether(t *testing.T) {
	const members = 10
	c := newQueuedCluster(t)
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: members}))
	for i := range members {
		c.add(fmt.Sprint("m", i), 0, func(p *Pod) { p.Gang = "g" })
		c.run(time.Millisecond) // so their backoffs end at different times
	}

	c.setNode("n0", 8)
	c.run(time.Minute)
	if c.diagnoses > 3*members {
		t.Errorf("%d members have got %d diagnoses", members, c.diagnoses)
	}
}

func TestMemberThatCannotHelpLeavesAFailedGangAlone(t *testing.T) {
	const members = 100
	c := newQueuedCluster(t)
	c.setNode("n0", 8)
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	c.add("m0", 0, func(p *Pod) { p.Gang = "g" })
	member, _ := c.Pod(PodRef{"lab", "m0"})
	arrive := func(name string) {
		member.Name = name
		must(t, c.SetPod(member))
		c.queue.Add(member.Ref(), 0, false)
		c.run(time.Minute)
	}
	for i := 1; i < members; i++ {
		arrive(fmt.Sprint("m", i))
	}
	if c.diagnoses > 2*members {
		t.Errorf("%d members have got %d diagnoses", members, c.diagnoses)
	}

	withoutRequests(&member)
	arrive("small")
	c.expect(0, map[string]string{"m0": "n0", "small": "n0"})
}

func TestFailedGangStartsOnceThereIsRoom(t *testing.T) {
	c := newQueuedCluster(t, "a", "a")
	must(t, c.SetGang(Gang{Namespace: "lab", Name: "g", Min: 2}))
	for i := range 4 {
		c.add(fmt.Sprint("m", i), -1, func(p *Pod) { p.Gang = "g" })
		c.run(time.Minute)
	}

	c.stop(0, 1)
	c.expect(0, map[string]string{"m0": "n0", "m1": "n1"})
}
