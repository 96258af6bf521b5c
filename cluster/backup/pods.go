package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// reprieve is how long a pod with an expiry lives at least after a restore. Its expiry may have been moved since.
const reprieve = time.Hour

// correctPods keeps outdated rows of pods from giving somebody's work away, replacing it with older files, or deleting
// it unannounced: a set's pod may have been taken since, a saved pod started, and an expiry moved. It returns the pods
// that their expiry will delete.
func correctPods(ctx context.Context, store *raftstore.Store) (expiring []workload.Pod, _ error) {
	if err := noteFormerClusters(ctx, store); err != nil {
		return nil, fmt.Errorf("noting which nodes have yet to rejoin: %w", err)
	}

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
		case p.KeepFiles && p.Status.Stop != workload.Delete:
			postponeExpiry(&p, earliest)
			protectFiles(&p)
			_, err = rows.Put(ctx, p.Key(), p)
		case postponeExpiry(&p, earliest):
			_, err = rows.Put(ctx, p.Key(), p)
		}
		if err != nil {
			return nil, fmt.Errorf("correcting pod %s: %w", p.Key(), err)
		}

		if !p.Expires.IsZero() && !p.SaveAtExpiry && p.Status.Stop != workload.Delete {
			expiring = append(expiring, p)
		}
	}

	return expiring, nil
}

func postponeExpiry(p *workload.Pod, earliest time.Time) (isChanged bool) {
	if p.Expires.IsZero() || !p.Expires.Before(earliest) {
		return false
	}

	p.Expires = earliest
	return true
}

// protectFiles is for a pod with KeepFiles, which may have run, moved, or been promised more time since the backup.
func protectFiles(p *workload.Pod) {
	s := &p.Status
	if !p.Expires.IsZero() && p.CanBeSaved() {
		p.SaveAtExpiry = true
	}

	switch {
	case p.Finished():
	case s.Node != "" && s.Started.IsZero(): // it counts as having run, so its node does not start it without files
		s.Restarts = max(s.Restarts, 1)
	case s.Node == "" && p.SaveAtExpiry: // any node would start it from its image, before the others are back
		leader.MarkSaved(p)
		p.Expires, s.Stopping = time.Time{}, time.Now().UTC().Truncate(time.Second)
	case s.Node == "":
		return
	}

	// The mark of an earlier restore stays, since a node may not have been back since.
	s.Restored = cmp.Or(s.Restored, max(s.Serial, s.Placement, 1))
}

// noteFormerClusters writes schema.FormerClusters.
func noteFormerClusters(ctx context.Context, store *raftstore.Store) error {
	var former []string
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Nodes}) {
		if err != nil {
			return err
		}

		var row schema.JoinedNode
		_ = json.Unmarshal(kv.Value, &row) // a damaged row names no cluster
		if id := row.Status.Cluster; id != "" && !slices.Contains(former, id) {
			former = append(former, id)
		}
	}

	if len(former) == 0 {
		return nil
	}

	data, _ := json.Marshal(former) // strings
	_, err := store.Put(ctx, schema.FormerClusters, data)
	return err
}

// holdBackSavedPods writes the mark that this server's registry takes back once it has entered its newer saves. The
// registry's own mark would come too late for a pod that starts as soon as the server has joined.
func holdBackSavedPods(ctx context.Context, store *raftstore.Store) error {
	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		for range tx.Range(raftstore.Range{Prefix: schema.Registry, KeysOnly: true}) { // the cluster has a registry
			tx.Put(schema.EnteringSaves+store.Stats().Name, nil)
			break
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("holding back the saved pods: %w", err)
	}

	return nil
}
