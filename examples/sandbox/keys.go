package main

import (
	"context"
	"flag"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

var keyCreate = orchestrator.Command{
	Name:      "key create",
	Arguments: "NAME",
	Summary:   "print a new key for the sandboxes' API",
	Flags: func(flags *flag.FlagSet) any {
		quota := new(api.Quota)
		flags.IntVar(&quota.Sandboxes, "sandboxes", 10, "the `number` of sandboxes that the key may have")
		flags.IntVar(&quota.Snapshots, "snapshots", 10, "the `number` of snapshots that the key may have")
		return quota
	},
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		token, err := serviceOf(node).CreateKey(ctx, call.Args[0], *call.Flags.(*api.Quota))
		if err != nil {
			return err
		}

		_, err = fmt.Fprintln(call.Stdout, token)
		return err
	},
}

var keyList = orchestrator.Command{
	Name:    "key list",
	Summary: "list the keys and their quotas",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		keys, err := serviceOf(node).Keys(ctx)
		for _, key := range keys {
			fmt.Fprintf(call.Stdout, "%s: up to %d sandboxes and %d snapshots\n",
				key.Name, key.Quota.Sandboxes, key.Quota.Snapshots)
		}
		return err
	},
}

var keyRevoke = orchestrator.Command{
	Name:      "key revoke",
	Arguments: "NAME",
	Summary:   "delete a key with its sandboxes and snapshots",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		return serviceOf(node).RevokeKey(ctx, call.Args[0])
	},
}
