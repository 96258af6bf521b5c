package loop_test

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// The loop calls Bind for each pod that it places.
func ExampleRun() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	err := loop.Run(ctx, loop.Config{
		Nodes: clusterparts.Of(scheduler.Node.Key,
			scheduler.Node{Name: "n1", Allocatable: scheduler.Resources{"cpu": 1000}},
			scheduler.Node{Name: "n2", Allocatable: scheduler.Resources{"cpu": 4000}}),
		Pods: clusterparts.Of(scheduler.Pod.Key,
			scheduler.Pod{Namespace: "shop", Name: "web", Requests: scheduler.Resources{"cpu": 2000}}),
		Bind: func(_ context.Context, p scheduler.Placement) error {
			fmt.Println(p.Pod, "goes to", p.Node)
			cancel() // a real program would store the binding and keep running
			return nil
		},
	})

	fmt.Println(err)
	// Output:
	// shop/web goes to n2
	// <nil>
}
