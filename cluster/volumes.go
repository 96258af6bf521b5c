package cluster

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// newVolumes connects the node's directories of claims to its caches and tables.
func (w *wiring) newVolumes(pods poddir.Root, access podAccess) *volume.Volumes {
	claims := func(v *view.View) *table.Cache[workload.Claim] { return v.Claims }
	nodeOf := func(c workload.Claim) string { return c.Status.Node }

	return volume.New(volume.Config{
		Node:   w.name,
		Dir:    filepath.Join(w.cfg.Dir, volume.ClaimsDir),
		Claims: ownRows(w, access, claims, nodeOf),
		InUse:  func(ctx context.Context, c workload.Claim) bool { return w.agent.UsesClaim(ctx, c) },
		Release: func(ctx context.Context, key string) error {
			_, err := w.Claims.Release(ctx, key, w.name)
			return err
		},
		MarkProvisioned: w.markProvisioned,
		ClaimOf:         w.claimOf,
		Pods:            pods,
		Persistent:      w.wirePersistentVolumes(pods, access),
		Logger:          w.log,
	})
}

// wirePersistentVolumes connects the node's side of persistent volumes to its caches and tables.
func (w *wiring) wirePersistentVolumes(pods poddir.Root, access podAccess) volume.PersistentConfig {
	volumes := func(v *view.View) *table.Cache[workload.PersistentVolume] { return v.Volumes }
	nodeOf := func(v workload.PersistentVolume) string { return v.Node }

	return volume.PersistentConfig{
		Node:        w.name,
		Dir:         filepath.Join(w.cfg.Dir, volume.VolumesDir),
		Pods:        pods,
		PreparePath: podfiles.PrepareHostPath,
		OfClaim:     w.volumeOfClaim,
		Own:         ownRows(w, access, volumes, nodeOf),
		Report: func(ctx context.Context, name string, change func(*workload.VolumeStatus)) error {
			_, err := w.PersistentVolumes.Report(ctx, name, func(v *workload.PersistentVolume) error {
				change(&v.Status)
				return nil
			})
			if errors.Is(err, raftstore.ErrNotFound) {
				return nil
			}
			return err
		},
		Release: func(ctx context.Context, name string) error {
			_, err := w.PersistentVolumes.Release(ctx, name)
			return err
		},
	}
}

// volumeOfClaim returns a volume without a source if the claim's cannot be read, so that its pod does not start.
func (w *wiring) volumeOfClaim(key string) (_ workload.PersistentVolume, bound bool) {
	v := w.caches.Load()
	if v == nil {
		return workload.PersistentVolume{}, false
	}
	claim, _ := v.Claims.Get(key)
	row, _ := v.Volumes.Get(claim.Value.Status.Volume)
	row.Value.Name = claim.Value.Status.Volume
	return row.Value, row.Value.Name != ""
}

func (w *wiring) claimOf(key string) workload.Claim {
	v := w.caches.Load()
	if v == nil {
		return workload.Claim{}
	}
	claim, _ := v.Claims.Get(key)
	return claim.Value
}
