package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// reprieve is how long a pod with an expiry lives at least after a restore. Its expiry may have been moved since.
const reprieve = time.Hour

// correctPods keeps outdated rows of pods from giving somebody's work away, or deleting it unannounced. It returns the
// pods that their expiry will delete.
func correctPods(ctx context.Context, store *raftstore.Store) (expiring []workload.Pod, _ error) {
	rows := schema.Unchecked[workload.Pod](store, schema.Pods)
	earliest := time.Now().Add(reprieve).UTC()

	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Pods}) {
		if err != nil {
			return nil, fmt.Errorf("reading the pods: %w", err)
		}

		var p workload.Pod
		switch {
		case json.Unmarshal(kv.Value, &p) != nil:
		case p.Origin.Kind != "":
			err = deleteIfOnOffer(ctx, store, &p)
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

// deleteIfOnOffer deletes a pod of a set if it may have been taken since the backup. The set makes a new one, and the
// node sets the kept files of the old one aside.
func deleteIfOnOffer(ctx context.Context, store *raftstore.Store, p *workload.Pod) error {
	isOnOffer, err := hasTakers(ctx, store, p.Owner)
	if err != nil || !isOnOffer && !p.KeepFiles {
		return err
	}

	_, err = store.Update(ctx, func(tx *raftstore.Tx) error {
		tx.Delete(p.PlacementFence().Key)
		tx.Delete(schema.Pods + p.Key())
		return nil
	})
	return err
}

// hasTakers reports whether a set has a pool, or has had a pod taken. Other sets serve, and keep their pods.
func hasTakers(ctx context.Context, store *raftstore.Store, owner string) (bool, error) {
	_, err := store.Get(ctx, schema.TakenFromKey(owner), raftstore.Local())
	if !errors.Is(err, raftstore.ErrNotFound) {
		return err == nil, err
	}

	row, err := store.Get(ctx, owner, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return false, nil
	}

	return describesPool(row.Value), err
}

// describesPool reports whether a row is a Set with a Pool, or the manifest of one.
func describesPool(row []byte) bool {
	var set struct {
		Pool     *workload.Pool `json:"pool"`
		Kind     string         `json:"kind"`
		Metadata struct {
			Annotations map[string]any `json:"annotations"`
		} `json:"metadata"`
	}
	if json.Unmarshal(row, &set) != nil {
		return false
	}

	// A ReplicaSet may have a copy of its Deployment's annotations, which means nothing.
	has := func(key string) bool { return set.Kind == "Deployment" && set.Metadata.Annotations[key] != nil }
	return set.Pool != nil ||
		has(workload.AnnotationPoolBuffer) || has(workload.AnnotationPoolMin) || has(workload.AnnotationPoolMax)
}
