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

// reprieve is how long a pod with kept files lives at least after a restore. Its expiry may have been moved since.
const reprieve = time.Hour

// correctKeptPods keeps outdated rows of pods with KeepFiles from deleting somebody's work, or giving it away.
func correctKeptPods(ctx context.Context, store *raftstore.Store) error {
	rows := schema.Unchecked[workload.Pod](store, schema.Pods)
	earliest := time.Now().Add(reprieve).UTC()

	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Pods}) {
		if err != nil {
			return fmt.Errorf("reading the pods: %w", err)
		}

		var p workload.Pod
		switch {
		case json.Unmarshal(kv.Value, &p) != nil || !p.KeepFiles:
		case p.Origin.Kind != "": // it may have been taken since; its node sets its files aside
			_, err = store.Update(ctx, func(tx *raftstore.Tx) error {
				tx.Delete(p.PlacementFence().Key)
				return rows.DeleteTx(tx, p.Key())
			})
		case !p.Expires.IsZero() && p.Expires.Before(earliest):
			p.Expires = earliest
			_, err = rows.Put(ctx, p.Key(), p)
		}
		if err != nil {
			return fmt.Errorf("correcting pod %s: %w", p.Key(), err)
		}
	}

	return nil
}
