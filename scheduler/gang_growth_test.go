package scheduler

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// growingGang is a gang whose members arrive 1 ms apart, on nodes for four of them, in racks of 16 nodes.
type growingGang struct {
	gang    Gang // its Min is half of the members
	room    int  // for how many percent of the members
	preempt bool // the nodes are full of victims, which stop at once
}

// countWork returns the filter calls, each of which is a visit to a node, plus the diagnoses.
func (g growingGang) countWork(t *testing.T, members int) (work int) {
	s, err := New(Config{Filter: func(*Pod, *Node) string { work++; return "" }})
	must(t, err)
	c := &queuedCluster{fullNodes: fullNodes{s, t}, queue: newTestQueue(t), now: start}

	room := members * g.room / 100
	for i := range room / 4 {
		name, labels := fmt.Sprint("n", i), clusterparts.Labels{"rack": fmt.Sprint(i / 16), "block": "b"}
		must(t, s.SetNode(Node{Name: name, Labels: labels, Allocatable: Resources{"cpu": 4}}))
		for j := 0; g.preempt && j < 4; j++ {
			victim := Pod{Namespace: "shop", Name: fmt.Sprint(name, "-", j), Node: name, Requests: Resources{"cpu": 1}}
			must(t, s.SetPod(victim))
		}
	}
	g.gang.Namespace, g.gang.Name, g.gang.Min = "lab", "g", members/2
	must(t, s.SetGang(g.gang))

	run := func(d time.Duration) {
		for _, victim := range c.victims {
			must(t, s.DeletePod(victim.String()))
		}
		c.victims = nil
		c.run(d)
	}
	for i := range members {
		p := Pod{Namespace: "lab", Name: fmt.Sprint("m", i), Gang: "g", Priority: 1, Requests: Resources{"cpu": 1}}
		must(t, s.SetPod(p))
		c.queue.Add(p.Ref(), p.Priority, false)
		run(time.Millisecond)
	}
	run(time.Minute)
	run(time.Minute)

	if room < g.gang.Min {
		room = 0
	}
	if pending := s.Stats().Pending; pending != members-room {
		t.Errorf("%d of %d members are pending, want %d", pending, members, members-room)
	}
	return work + c.diagnoses
}

func TestWorkForAGangGrowsLinearly(t *testing.T) {
	within := Gang{Within: []string{"rack", "block"}}
	required := Gang{Within: within.Within, Required: true}
	for name, g := range map[string]growingGang{
		"room for all":                    {room: 100},
		"room for some":                   {room: 60},
		"no room for the minimum":         {room: 40},
		"victims for all":                 {room: 100, preempt: true},
		"Within, room for all":            {gang: within, room: 100},
		"Within, room for some":           {gang: within, room: 60},
		"Within, victims for all":         {gang: within, room: 100, preempt: true},
		"Required, room for all":          {gang: required, room: 100},
		"Required, room for some":         {gang: required, room: 60},
		"Required, no room for a minimum": {gang: required, room: 40},
	} {
		few, many := g.countWork(t, 400), g.countWork(t, 4000)
		if many > 15*few {
			t.Errorf("%s: 400 members take %d steps, and 4,000 take %d", name, few, many)
		}
		t.Log(name, few, many)
	}
}

// Best fit alone would take r0, whose nodes come first.
func TestMembersJoinTheRackOfTheirGang(t *testing.T) {
	s := newTestState(t)
	addRacks(t, s)
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 1, Within: []string{"rack"}, Required: true}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "first", Gang: "g", Node: "r1-0", Requests: Resources{"cpu": 4}}))
	leaving := Pod{Namespace: "d", Name: "leaving", Gang: "g", Node: "r0-0", Terminating: true}
	must(t, s.SetPod(leaving))
	addGangWorkers(t, s, "g", 7, 0)

	plan := s.Plan(nil, PlanOptions{})
	for _, b := range plan.Bind {
		if b.Node[:2] != "r1" {
			t.Errorf("%v is placed on %s", b.Pod, b.Node)
		}
	}
	if len(plan.Bind) != 6 {
		t.Errorf("%d members are placed in a rack with room for 6", len(plan.Bind))
	}
}
