package workload

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// replaceRestoredPods deletes the set's pods that a restore has brought back, since they may have been taken after the
// backup. It writes apart from the caller's transaction, which may never commit, and which conflicts if it takes one.
func (t *taker) replaceRestoredPods(ctx context.Context, caller *raftstore.Tx) error {
	mark, err := caller.Get(schema.RestoredSetKey(t.owner))
	if err != nil {
		return ignoreNotFound(err)
	}

	isRestored := func(p *Pod) bool { return p.Owner == t.owner && p.Origin.Kind != "" && p.Status.Serial < mark.Mod }
	restored, err := t.rows.readPodsWhere(ctx, t.key, isRestored)
	if err != nil {
		return err
	}

	pods := newPods(t.rows.store, nil, nil)
	for _, p := range restored {
		_, err := t.rows.store.Update(ctx, func(tx *raftstore.Tx) error {
			row, err := pods.GetTx(tx, p.Key())
			if err != nil || !isRestored(&row.Value) {
				return ignoreNotFound(err)
			}
			return pods.DeleteTx(tx, p.Key())
		})
		if err != nil {
			return err
		}
	}

	_, err = t.rows.store.Delete(ctx, mark.Key)
	return ignoreNotFound(err)
}
