package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
)

func removalCommands() []Command {
	return []Command{
		{
			Name:          "leave",
			Summary:       "move this node's pods away, and take it out of the cluster",
			Flags:         defineRemoveFlags("leave although the node has data of volumes, or is the only server of workers"),
			Serve:         leaveCluster,
			needsMajority: true,
			OnWorkers:     true,
		},
		{
			Name:          "forget",
			Arguments:     "NODE",
			Summary:       "remove a node that is gone for good",
			Flags:         defineRemoveFlags("forget the node although it may still run pods of a StatefulSet"),
			Serve:         forgetNode,
			needsMajority: true,
		},
	}
}

func defineRemoveFlags(usage string) func(*flag.FlagSet) any {
	return func(flags *flag.FlagSet) any {
		opts := new(cluster.RemoveOptions)
		flags.BoolVar(&opts.Force, "force", false, usage)
		return opts
	}
}

func leaveCluster(ctx context.Context, call *Call, n *Node) error {
	if !n.leaving.TryLock() {
		return fmt.Errorf("%s is leaving already", n.Name())
	}
	defer n.leaving.Unlock()

	opts := *call.Flags.(*cluster.RemoveOptions)
	err := n.LeaveWith(ctx, opts)
	if errors.As(err, new(*cluster.LossError)) {
		return fmt.Errorf("%w. To leave all the same, use -force", err)
	}
	if errors.Is(err, raftstore.ErrNoMajority) {
		return fmt.Errorf("%w. %s", err, n.Store.Quorum().Advice())
	}
	if err != nil {
		return err
	}
	n.hasLeft = true

	if opts.Force {
		return call.printf("%s has left the cluster. The data of its volumes is still in %s.\n", n.Name(), call.Dir)
	}
	return call.printf("%s has left the cluster.\n", n.Name())
}

func forgetNode(ctx context.Context, call *Call, n *Node) error {
	name := call.Args[0]

	// To Forget, a mistyped name is no error. Forget runs all the same, since a peer or a key may outlast its row.
	_, unknown := n.Nodes.Get(ctx, name)
	failed := n.ForgetWith(ctx, name, *call.Flags.(*cluster.RemoveOptions))
	if errors.As(failed, new(*cluster.LossError)) {
		return fmt.Errorf("%w. Drain the node first or, if its machine is switched off, use -force", failed)
	}

	if err := errors.Join(failed, unknown); err != nil {
		return fmt.Errorf("node %q: %w", name, err)
	}

	return nil
}
