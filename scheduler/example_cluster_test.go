package scheduler_test

import (
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The three workers of a job are placed together in one rack, or not at all.
func ExampleState_SetGang() {
	s, err := scheduler.New(scheduler.Config{})
	if err != nil {
		panic(err)
	}

	for _, n := range []string{"r1-a", "r1-b", "r2-a", "r2-b"} {
		check(s.SetNode(scheduler.Node{
			Name:        n,
			Allocatable: scheduler.Resources{"cpu": 2000},
			Labels:      clusterparts.Labels{"rack": n[:2]},
		}))
	}

	check(s.SetPod(scheduler.Pod{
		Namespace: "jobs",
		Name:      "other",
		Node:      "r1-a",
		Requests:  scheduler.Resources{"cpu": 2000},
	}))

	check(s.SetGang(scheduler.Gang{Namespace: "jobs", Name: "train", Min: 3, Within: []string{"rack"}, Required: true}))
	for _, name := range []string{"w0", "w1", "w2"} {
		check(s.SetPod(scheduler.Pod{
			Namespace: "jobs",
			Name:      name,
			Gang:      "train",
			Requests:  scheduler.Resources{"cpu": 1000},
		}))
	}

	for _, b := range s.Plan(nil, scheduler.PlanOptions{}).Bind {
		fmt.Println(b.Pod, b.Node)
	}
	// Output:
	// jobs/w0 r2-a
	// jobs/w1 r2-a
	// jobs/w2 r2-b
}

// An urgent pod preempts the least important pods that free enough resources.
func ExamplePreemption() {
	s, err := scheduler.New(scheduler.Config{})
	if err != nil {
		panic(err)
	}

	check(s.SetNode(scheduler.Node{Name: "n", Allocatable: scheduler.Resources{"cpu": 3000}}))
	for name, priority := range map[string]int32{"a": 1, "b": 2, "c": 3} {
		check(s.SetPod(scheduler.Pod{
			Namespace: "shop",
			Name:      name,
			Node:      "n",
			Priority:  priority,
			Requests:  scheduler.Resources{"cpu": 1000},
		}))
	}

	check(s.SetPod(scheduler.Pod{
		Namespace: "shop",
		Name:      "urgent",
		Priority:  10,
		Requests:  scheduler.Resources{"cpu": 1000},
	}))

	plan := s.Plan(nil, scheduler.PlanOptions{Preempt: scheduler.PreemptLower})
	fmt.Println(plan.Unplaced[scheduler.PodRef{Namespace: "shop", Name: "urgent"}])
	for _, e := range plan.Evict {
		fmt.Println(e.Pod, "leaves", e.Node, "for", e.For)
	}
	// Output:
	// 0/1 nodes: 1 too little cpu
	// shop/a leaves n for shop/urgent
}

// Consolidate finds the nodes that could be switched off, and the pods that must move first.
func ExampleState_Consolidate() {
	s, err := scheduler.New(scheduler.Config{})
	if err != nil {
		panic(err)
	}

	for i, n := range []string{"n1", "n2", "n3"} {
		check(s.SetNode(scheduler.Node{Name: n, Allocatable: scheduler.Resources{"cpu": 4000}}))
		check(s.SetPod(scheduler.Pod{
			Namespace: "shop",
			Name:      fmt.Sprint("p", i),
			Node:      n,
			Requests:  scheduler.Resources{"cpu": int64(1000 * (i + 1))},
		}))
	}

	moves := s.Consolidate(scheduler.MoveOptions{})
	for _, m := range moves.Moves {
		fmt.Println(m.Pod, m.From, "to", m.To)
	}

	fmt.Println("empty then:", moves.Emptied)
	// Output:
	// shop/p0 n1 to n3
	// empty then: [n1]
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
