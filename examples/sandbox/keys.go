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
			mark := ""
			if key.IsRevoked() {
				mark = "; revoked"
			}

			fmt.Fprintf(call.Stdout, "%s: up to %d sandboxes and %d snapshots; %d requests a second, %d at once%s\n",
				key.Name, key.Quota.Sandboxes, key.Quota.Snapshots, key.Quota.Rate, key.Quota.Requests, mark)
		}
		return err
	},
}

var keyReplace = orchestrator.Command{
	Name:      "key replace",
	Arguments: "NAME",
	Summary:   "print a new token for a key, and revoke the old one; its sandboxes and snapshots stay",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		token, err := serviceOf(node).ReplaceKey(ctx, call.Args[0])
		if err != nil {
			return err
		}

		_, err = fmt.Fprintln(call.Stdout, token)
		return err
	},
}

var keyRevoke = orchestrator.Command{
	Name:      "key revoke",
	Arguments: "NAME",
	Summary:   "end all access with a key; its sandboxes and snapshots stay",
	Flags: func(flags *flag.FlagSet) any {
		return flags.Bool("force", false, "also delete the key, with all its sandboxes and snapshots")
	},
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		name := call.Args[0]
		if *call.Flags.(*bool) {
			return serviceOf(node).DeleteKey(ctx, name)
		}

		if err := serviceOf(node).RevokeKey(ctx, name); err != nil {
			return err
		}

		_, err := fmt.Fprintf(call.Stdout, "Revoked key %[1]s. Its sandboxes, which expire as before, and its "+
			"snapshots stay.\n\"key replace %[1]s\" prints a new token for them, and \"key revoke -force %[1]s\" "+
			"deletes them.\n", name)
		return err
	},
}
