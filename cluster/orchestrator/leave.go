package orchestrator

import (
	"context"
	"errors"
	"fmt"
)

func leaveCluster(ctx context.Context, call *Call, n *Node) error {
	if !n.leaving.TryLock() {
		return fmt.Errorf("%s is leaving already", n.Name())
	}
	defer n.leaving.Unlock()

	if err := n.Leave(ctx); err != nil {
		return err
	}
	n.hasLeft = true

	return call.printf("%s has left the cluster. The data of its volumes is still in %s.\n", n.Name(), call.Dir)
}

func forgetNode(ctx context.Context, call *Call, n *Node) error {
	name := call.Args[0]

	// To Forget, a mistyped name is no error. Forget runs all the same, since a peer or a key may outlast its row.
	_, unknown := n.Nodes.Get(ctx, name)
	failed := n.Forget(ctx, name)
	if err := errors.Join(failed, unknown); err != nil {
		return fmt.Errorf("node %q: %w", name, err)
	}

	return nil
}
