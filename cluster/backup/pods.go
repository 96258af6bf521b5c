package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// reprieve is how long a pod with an expiry lives at least after a restore. Its expiry may have been moved since.
const reprieve = time.Hour

// correctPods keeps outdated rows of pods from giving somebody's work away, or deleting it unannounced: a set's pod may
// have been taken since, and an expiry moved. It returns the pods that their expiry will delete.
func correctPods(ctx context.Context, store *raftstore.Store) (expiring []workload.Pod, _ error) {
	rows := schema.Unchecked[workload.Pod](store, schema.Pods)
	earliest := time.Now().Add(reprieve).UTC()
	isMarked := map[string]bool{} // by owner

	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Pods}) {
		if err != nil {
			return nil, fmt.Errorf("reading the pods: %w", err)
		}

		var p workload.Pod
		switch {
		case json.Unmarshal(kv.Value, &p) != nil:
		case p.Origin.Kind != "" && p.KeepFiles: // its node sets its files aside, which a deletion would remove
			_, err = store.Update(ctx, func(tx *raftstore.Tx) error {
				tx.Delete(p.PlacementFence().Key)
				return rows.DeleteTx(tx, p.Key())
			})
		case p.Origin.Kind == workload.Deployment && !isMarked[p.Owner]: // most have no takers, and keep their pods
			isMarked[p.Owner] = true
			_, err = store.Put(ctx, schema.RestoredSetKey(p.Owner), nil)
		case !p.Expires.IsZero() && p.Expires.Before(earliest):
			p.Expires = earliest
			_, err = rows.Put(ctx, p.Key(), p)
		}
		if err != nil {
			return nil, fmt.Errorf("correcting pod %s: %w", p.Key(), err)
		}

		outlivesExpiry := p.SaveAtExpiry || p.Status.Stop == workload.Save || p.Saved()
		if !p.Expires.IsZero() && !outlivesExpiry && p.Status.Stop != workload.Delete {
			expiring = append(expiring, p)
		}
	}

	return expiring, nil
}
