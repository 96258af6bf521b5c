package cluster

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/ledger"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/uplink"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// reconcileClaims makes the store and the node's directories of claims and volumes agree, before it first joins.
func (w *wiring) reconcileClaims(ctx context.Context) error {
	if w.volumes == nil {
		return nil
	}

	csiDir := filepath.Join(w.cfg.Dir, "csi")
	if w.worker != nil {
		return w.volumes.Reconcile(ctx, uplink.Ledger{Uplink: w.worker.uplink}, csiDir)
	}

	if kv, err := w.Store.Get(ctx, schema.Settings); err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	} else if err == nil && w.cfg.agreedSettings().Check(kv.Value) != nil {
		return nil //nolint:nilerr // joining reports it
	}

	return w.volumes.Reconcile(ctx, ledger.Ledger{Store: w.Store, Node: w.name, IsTrusted: true}, csiDir)
}

// withdrawDirectories takes a node that is forgotten out of the claims that have a directory on several.
func (w *wiring) withdrawDirectories(ctx context.Context, node string) error {
	return ledger.Ledger{Store: w.Store, Node: node}.WithdrawDirectories(ctx)
}

// markProvisioned does nothing if the row has changed, since the volumes then look at it again.
func (w *wiring) markProvisioned(ctx context.Context, key string, rev uint64) error {
	claims := table.NewOn[workload.Claim](w.KV, schema.Claims) // without Admit
	_, err := claims.Update(ctx, key, func(c *workload.Claim) error {
		c.Status.Provisioned, c.Status.New = true, false
		return nil
	},
		raftstore.If(raftstore.Cond{Key: schema.Claims + key, Number: rev}))

	if errors.Is(err, raftstore.ErrConflict) || errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}

	return err
}
