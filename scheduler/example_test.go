package scheduler_test

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A plan lists the placements, and explains why the other pods stay pending.
func ExampleState() {
	s, err := scheduler.New(scheduler.Config{})
	if err != nil {
		panic(err)
	}

	for _, n := range []scheduler.Node{
		{Name: "n1", Allocatable: scheduler.Resources{"cpu": 4000}},
		{Name: "n2", Allocatable: scheduler.Resources{"cpu": 2000}},
		{Name: "n3", Allocatable: scheduler.Resources{"cpu": 8000}, Taints: []scheduler.Taint{{Key: "role", Value: "db", Effect: scheduler.NoSchedule}}},
	} {
		if err := s.SetNode(n); err != nil {
			panic(err)
		}
	}

	for name, cpu := range map[string]int64{"small": 1000, "large": 4000, "huge": 5000} {
		err := s.SetPod(scheduler.Pod{Namespace: "shop", Name: name, Requests: scheduler.Resources{"cpu": cpu}})
		if err != nil {
			panic(err)
		}
	}

	plan := s.Plan(nil, scheduler.PlanOptions{})
	for _, b := range plan.Bind {
		fmt.Println(b.Pod, "on", b.Node)
	}

	for pod, why := range plan.Unplaced {
		fmt.Println(pod, why)
	}

	if dropped, err := s.Commit(plan); err != nil || len(dropped) > 0 {
		panic("somebody came between")
	}
	// Output:
	// shop/large on n1
	// shop/small on n2
	// shop/huge 0/3 nodes: 2 too small in cpu, 1 taint role=db:NoSchedule
}

// A queue retries a pod after a change that may make it schedulable.
func ExampleQueue() {
	s, _ := scheduler.New(scheduler.Config{})
	q, err := scheduler.NewQueue(scheduler.QueueConfig{})
	if err != nil {
		panic(err)
	}

	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	pod := scheduler.Pod{Namespace: "shop", Name: "web", NodeSelector: clusterparts.Labels{"disk": "ssd"}}
	s.SetNode(scheduler.Node{Name: "n1"})
	s.SetPod(pod)
	q.Add(pod.Ref(), pod.Priority, false)

	try := func() {
		ref, ok := q.Next(now)
		if !ok {
			fmt.Println("nothing to try")
			return
		}

		plan := s.Plan([]scheduler.PodRef{ref}, scheduler.PlanOptions{})
		if why, no := plan.Unplaced[ref]; no {
			fmt.Println(why)
			q.Failed(ref, why, now)
			return
		}

		fmt.Println(ref, "goes to", plan.Bind[0].Node)
		q.Done(ref)
	}

	try()
	now = now.Add(time.Hour)
	try()
	s.SetNode(scheduler.Node{Name: "n1", Labels: clusterparts.Labels{"disk": "ssd"}})
	q.Event(s.Changed())
	try()
	// Output:
	// 0/1 nodes: 1 without label disk=ssd
	// nothing to try
	// shop/web goes to n1
}

// Decoding a manifest computes the effective requests, as Kubernetes does.
func ExamplePod_UnmarshalJSON() {
	var p scheduler.Pod
	err := json.Unmarshal([]byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {"containers": [
		{"name": "web", "resources": {"requests": {"cpu": "250m", "memory": "1Gi"}}},
		{"name": "log", "resources": {"limits": {"cpu": "0.1"}}}]}}`), &p)
	if err != nil {
		panic(err)
	}
	fmt.Println(p.Requests["cpu"], p.Requests["memory"])
	// Output:
	// 350 1073741824
}
