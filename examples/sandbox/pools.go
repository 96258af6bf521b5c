package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

var poolSet = orchestrator.Command{
	Name:      "pool set",
	Arguments: "NAME IMAGE",
	Summary:   "create or replace a pool of ready sandboxes",
	Flags: func(flags *flag.FlagSet) any {
		pool := new(api.Pool)
		flags.IntVar(&pool.Buffer, "buffer", 2, "the `number` of sandboxes to keep ready")
		flags.Int64Var(&pool.CPU, "cpu", 1000, "the CPU of each sandbox, in `millicores`")
		flags.Int64Var(&pool.Memory, "memory", 512, "its memory, in `MiB`")
		flags.Int64Var(&pool.Disk, "disk", 1024, "what it may write to the disk, in `MiB`")
		flags.Int64Var(&pool.PIDs, "pids", 256, "the `number` of its processes and threads")
		flags.StringVar(&pool.RuntimeClass, "runtime-class", "", "a `name` from the setting containers.runtimeClasses")
		flags.BoolVar(&pool.HostUsers, "host-users", false, "no user namespace, for gVisor or Linux before 6.3")
		flags.StringVar(&pool.Start, "start", "", "a `script` for /bin/sh that runs whenever a sandbox starts")
		return pool
	},
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		pool := *call.Flags.(*api.Pool)
		image, err := pinImage(ctx, node, call.Args[1])
		if err != nil {
			return err
		}

		if err := serviceOf(node).SetPool(ctx, call.Args[0], image, pool); err != nil {
			return err
		}

		_, err = io.WriteString(call.Stdout, adviseOnDisk(pool.Disk))
		return err
	},
}

// pinImage adds the present digest to an image's name. Under a tag alone, each node would keep what it has once pulled.
func pinImage(ctx context.Context, node *orchestrator.Node, name string) (string, error) {
	digest, err := node.Images.Resolve(ctx, name)
	if err != nil {
		return "", fmt.Errorf("%w; push the image first, or name it with its digest", err)
	}

	withoutDigest, _, _ := strings.Cut(name, "@")
	return withoutDigest + "@" + digest, nil
}

// adviseOnDisk returns a warning for a disk, in MiB, that is too large for a save with the default settings, or "".
// A save may have a third of what its image leaves of containers.maxImageBytes.
func adviseOnDisk(disk int64) string {
	const defaultLimit, forImage = 64, 16 // in GiB

	needed := 3*((disk+1023)>>10) + forImage
	if needed <= defaultLimit {
		return ""
	}
	return fmt.Sprintf("A sandbox that fills this disk can sleep only if each node has about "+
		"containers.maxImageBytes: %dGi.\n", needed)
}

var poolList = orchestrator.Command{
	Name:    "pool list",
	Summary: "list the pools",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		pools, err := serviceOf(node).Pools(ctx)
		for _, pool := range pools {
			fmt.Fprintf(call.Stdout, "%s: %s, %d ready\n", pool.Name, pool.Image, pool.Ready)
			if pool.Problem != "" {
				fmt.Fprintf(call.Stdout, "  a sandbox does not get ready: %s\n", pool.Problem)
			}
		}
		return err
	},
}

var poolRemove = orchestrator.Command{
	Name:      "pool remove",
	Arguments: "NAME",
	Summary:   "delete a pool; the sandboxes in use stay",
	Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
		return serviceOf(node).RemovePool(ctx, call.Args[0])
	},
}
