package main

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

var sleepNode = orchestrator.Command{
	Name:      "sleep",
	Arguments: "NODE",
	Summary:   "end the processes of a node's sandboxes, and save their files",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		return serviceOf(node).SleepAllOn(ctx, call.Args[0], func(key, sandbox string) {
			fmt.Fprintf(call.Stdout, "sandbox %s of key %s is asleep\n", sandbox, key)
		})
	},
}
