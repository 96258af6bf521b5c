package cluster

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// reconcileClaims makes the store and the node's directories of claims and volumes agree, before the node first joins.
func (w *wiring) reconcileClaims(ctx context.Context, store volume.Ledger) error {
	if w.volumes == nil {
		return nil
	}
	return w.volumes.Reconcile(ctx, store, filepath.Join(w.cfg.Dir, "csi"))
}

// markProvisioned does nothing if the row has changed, since the volumes then look at it again.
func (w *wiring) markProvisioned(ctx context.Context, key string, rev uint64) error {
	claims := schema.Unchecked[workload.Claim](w.KV, schema.Claims) // without Admit
	unchanged := raftstore.If(raftstore.Cond{Key: schema.Claims + key, Number: rev})
	mark := func(c *workload.Claim) error {
		c.Status.Provisioned = true
		c.Status.New = false
		return nil
	}

	_, err := claims.Update(ctx, key, mark, unchanged)
	if errors.Is(err, raftstore.ErrConflict) || errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}

	return err
}
