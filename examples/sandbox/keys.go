package main

import (
	"context"
	"flag"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

func quotaFlags(flags *flag.FlagSet) any {
	quota := new(api.Quota)
	flags.IntVar(&quota.Sandboxes, "sandboxes", 10, "the `number` of sandboxes that the key may have, awake or asleep")
	flags.IntVar(&quota.Snapshots, "snapshots", 10, "the `number` of snapshots that the key may have")
	flags.IntVar(&quota.Rate, "rate", 200, "the `number` of its requests that each server takes in a second")
	flags.IntVar(&quota.Requests, "requests", 500, "the `number` of its requests that may be open on each server")
	return quota
}

var keyCreate = orchestrator.Command{
	Name:      "key create",
	Arguments: "NAME",
	Summary:   "print a new key for the sandboxes' API",
	Flags:     quotaFlags,
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		token, err := serviceOf(node).CreateKey(ctx, call.Args[0], *call.Flags.(*api.Quota))
		if err != nil {
			return err
		}

		_, err = fmt.Fprintln(call.Stdout, token)
		return err
	},
}

var keySet = orchestrator.Command{
	Name:      "key set",
	Arguments: "NAME",
	Summary:   "replace all quotas of a key",
	Flags:     quotaFlags,
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		return serviceOf(node).SetQuota(ctx, call.Args[0], *call.Flags.(*api.Quota))
	},
}

var keyList = orchestrator.Command{
	Name:    "key list",
	Summary: "list the keys and their quotas",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		keys, err := serviceOf(node).Keys(ctx)
		for _, key := range keys {
			fmt.Fprintf(call.Stdout, "%s: up to %d sandboxes and %d snapshots; %d requests a second, %d at once\n",
				key.Name, key.Quota.Sandboxes, key.Quota.Snapshots, key.Quota.Rate, key.Quota.Requests)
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
