// This program places the replicas of a database on separate nodes, and explains why the third stays pending.
package main

import (
	"fmt"
	"log"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	state, err := scheduler.New(scheduler.Config{})
	if err != nil {
		return err
	}

	// cpu is in millicores, and memory in bytes.
	for _, node := range []scheduler.Node{
		{Name: "n1", Allocatable: scheduler.Resources{"cpu": 4000, "memory": 8 << 30}},
		{Name: "n2", Allocatable: scheduler.Resources{"cpu": 8000, "memory": 16 << 30}},
		{Name: "n3", Allocatable: scheduler.Resources{"cpu": 1000, "memory": 8 << 30}},
	} {
		if err := state.SetNode(node); err != nil {
			return fmt.Errorf("adding node %s: %w", node.Name, err)
		}
	}

	replicas, err := clusterparts.ParseSelector("app=db")
	if err != nil {
		return err
	}

	for _, name := range []string{"db-0", "db-1", "db-2"} {
		err := state.SetPod(scheduler.Pod{
			Namespace:       "shop",
			Name:            name,
			Labels:          clusterparts.Labels{"app": "db"},
			Requests:        scheduler.Resources{"cpu": 2000, "memory": 1 << 30},
			PodAntiAffinity: []scheduler.PodTerm{{Selector: replicas, TopologyKey: clusterparts.LabelHostname}},
		})
		if err != nil {
			return fmt.Errorf("adding pod %s: %w", name, err)
		}
	}

	// Plan proposes nodes for all pending pods, and Commit reserves their resources. If your program changes the state
	// between the two calls, do not start the placements that Commit returns as dropped.
	plan := state.Plan(nil, scheduler.PlanOptions{})
	if _, err := state.Commit(plan); err != nil {
		return fmt.Errorf("committing the plan: %w", err)
	}

	for _, placement := range plan.Bind {
		fmt.Println(placement.Pod, "runs on", placement.Node)
	}

	for pod, diagnosis := range plan.Unplaced {
		fmt.Println(pod, "is pending:", diagnosis)
	}

	return nil
}
