package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

var sleepNode = orchestrator.Command{
	Name:      "sleep",
	Arguments: "NODE",
	Summary:   "end the processes of a node's sandboxes, and save their files",
	SavesPods: true,
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		err := serviceOf(node).SleepAllOn(ctx, call.Args[0], func(key, sandbox string) {
			fmt.Fprintf(call.Stdout, "sandbox %s of key %s is asleep\n", sandbox, key)
		})
		if err != nil { // the operator gets the error as one line
			return errors.New(strings.ReplaceAll(err.Error(), "\n", "; "))
		}

		return nil
	},
}
