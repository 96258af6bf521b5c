package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// RotateOptions are the options of [Node.RotateKeys].
type RotateOptions struct {
	// Force rotates although a server is Away, Down or Lost. That server's key then opens the later backups too.
	Force bool
}

// RotateKeys replaces the CA of the nodes, if the cluster has one, and the key of the Secrets. RotateKeys then discards
// the store's history, so that the key of a server that has left or was forgotten opens nothing in a later backup. No
// node, client or pod stops. An interrupted call can be repeated.
//
// Errors: [ErrNodeInUse], before any change, if a server is Away, Down or Lost, because that server would get the new
// keys; [ErrNoStore] on a worker; the errors of state.Credentials.RotateAuthority and state.Secrets.RotateKey.
func (n *Node) RotateKeys(ctx context.Context, opts RotateOptions) error {
	if n.Store == nil {
		return ErrNoStore
	}

	if !opts.Force {
		if err := n.checkAllServersRun(ctx); err != nil {
			return err
		}
	}

	_, err := n.Credentials.RotateAuthority(ctx)
	if err != nil && !errors.Is(err, state.ErrNoAuthority) {
		return fmt.Errorf("cluster: replacing the CA: %w", err)
	}

	if err := n.Secrets.RotateKey(ctx); err != nil {
		return fmt.Errorf("cluster: replacing the key of the Secrets: %w", err)
	}

	// This node's replica may lack its own last write.
	if err := n.Store.WaitReady(ctx); err != nil {
		return fmt.Errorf("cluster: waiting for the new keys: %w", err)
	}

	err = n.Store.Compact(ctx, n.Store.Revision())
	if err != nil && !errors.As(err, new(*raftstore.CompactedError)) {
		return fmt.Errorf("cluster: discarding the history that the old keys open: %w", err)
	}

	return nil
}

func (n *Node) checkAllServersRun(ctx context.Context) error {
	for row, err := range n.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("cluster: reading the nodes: %w", err)
		}

		// A server that is Away may have been stopped for good, a moment ago.
		status := row.Value.Status
		isStopped := status.State == Away || status.State == Down || status.State == Lost
		if isStopped && !status.Worker {
			return fmt.Errorf("%w: the server %s is %s, and would get the new keys; start it or forget it first",
				ErrNodeInUse, row.Key, status.State)
		}
	}

	return nil
}
