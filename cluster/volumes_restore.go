package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// reconcileVolumes tells a restored store what has become of this node's persistent volumes since the backup, before the node first
// joins. Until all nodes have, no claim is bound and no CSI driver is called.
func (w *wiring) reconcileVolumes(ctx context.Context) error {
	if kv, err := w.Store.Get(ctx, schema.Settings); err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	} else if err == nil && w.cfg.agreedSettings().Check(kv.Value) != nil {
		return nil //nolint:nilerr // joining reports it
	}
	store, recorded := w.Store.Stats(), map[string]bool{}
	for _, dir := range slices.Concat(listEntries(filepath.Join(w.cfg.Dir, "volumes")), listEntries(filepath.Join(w.cfg.Dir, "csi"))) {
		r, err := volume.ReadRecord(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			w.log.Warn("the record of a volume cannot be read", "dir", dir, "error", err)
		}
		isCopy := !r.Volume.IsCSI() && r.Volume.Handle != filepath.Base(dir) // that an operator has made
		if recorded[r.Volume.Name] = true; err != nil || isCopy || r.Cluster == store.Cluster {
			continue
		}
		if err := w.restoreVolume(ctx, r); err != nil {
			return fmt.Errorf("cluster: restoring the row of volume %s: %w", r.Volume.Name, err)
		}
		r.Cluster = store.Cluster
		if err := volume.WriteRecord(dir, r); err != nil { // the next start repeats this
			w.log.Warn("the record of a volume is not written", "dir", dir, "error", err)
		}
	}
	return w.doubtAttachments(ctx, store, recorded)
}

func listEntries(dir string) (paths []string) {
	entries, _ := os.ReadDir(dir) // there may be none
	for _, entry := range entries {
		paths = append(paths, filepath.Join(dir, entry.Name()))
	}
	return paths
}

func (w *wiring) volumeRows() *table.Table[workload.PersistentVolume] {
	return table.New[workload.PersistentVolume](w.Store, w.PersistentVolumes.Prefix()) // without Admit
}

func (w *wiring) restoreVolume(ctx context.Context, r volume.Record) error {
	known, wasMissing, wasDeleting := r.Volume, false, false
	if known.DeleteWithClaim = false; !known.IsCSI() { // the policy may have changed since the record was written
		known.Node = w.name
	}
	_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) error {
		wasMissing, wasDeleting = false, false
		if _, err := tx.Get(w.PersistentVolumes.Prefix() + known.Name); errors.Is(err, raftstore.ErrNotFound) {
			if w.PersistentVolumes.PutTx(tx, known.Name, known) != nil {
				return nil //nolint:nilerr // another row has its storage
			}
			wasMissing = true
		}
		return w.volumeRows().UpdateTx(tx, known.Name, func(v *workload.PersistentVolume) error {
			if v.Driver != known.Driver || v.Handle != known.Handle && v.Handle != "" || !v.IsCSI() && v.Node != w.name {
				return nil
			}
			wasDeleting = v.Status.Phase == workload.VolumeDeleting
			mergeRecord(v, r, w.name)
			return nil
		})
	})
	switch _, damaged := errors.AsType[*table.DecodeError](err); {
	case err != nil && !damaged:
		return err
	case wasMissing:
		w.log.Warn("a volume that the store lacks is put again, and is kept when its claim is deleted", "volume", known.Name, "claim", known.Status.Claim)
	case wasDeleting:
		w.log.Warn("the deletion of a volume is called off, since it may have been used after the backup", "volume", known.Name)
	}
	return nil
}

// mergeRecord changes a row out of a backup so that the volume's data goes to no other claim than its last, and is not deleted by a
// decision that may have been taken back.
func mergeRecord(v *workload.PersistentVolume, r volume.Record, node string) {
	s, known := &v.Status, r.Volume.Status
	isOfAnother := s.Claim != known.Claim
	if s.Phase == workload.VolumeDeleting {
		s.Phase, v.DeleteWithClaim = workload.VolumeReleased, false
	}
	switch v.DeleteWithClaim = v.DeleteWithClaim && r.Volume.DeleteWithClaim && (s.Claim == "" || !isOfAnother); {
	case s.Phase == workload.VolumeBound || !isOfAnother:
	case known.Phase == workload.VolumeBound:
		v.Claim, s.Phase, s.Claim, s.Removed = known.Claim, workload.VolumeAvailable, "", false
	case known.Phase == workload.VolumeReleased:
		s.Phase, s.Claim = workload.VolumeReleased, known.Claim
	}
	if !v.IsCSI() {
		return
	}
	// Only a mount that the backup knows of is trusted. For any other the driver is asked again, once the other nodes have let go.
	mounted, stored := r.Attachment(), s.Attachment(node)
	mounted.Node, mounted.InUse, mounted.Detaching = node, true, false
	mounted.Attached = stored != nil && stored.Attached && !stored.Detaching && stored.Since == mounted.Since && r.Boot == bootid.Read()
	if stored != nil {
		*stored = mounted
	} else {
		s.Attachments = append(s.Attachments, mounted)
	}
}

// doubtAttachments is for the volumes that a backup has on this node, and that are not mounted here. They may be on another by now.
func (w *wiring) doubtAttachments(ctx context.Context, store raftstore.Stats, mounted map[string]bool) error {
	for row, err := range w.volumeRows().All(ctx) {
		if _, damaged := errors.AsType[*table.DecodeError](err); err != nil && !damaged {
			return err
		}
		if row.Value.Status.Attachment(w.name) == nil || mounted[row.Key] {
			continue
		}
		_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return w.volumeRows().UpdateTx(tx, row.Key, func(v *workload.PersistentVolume) error {
				if a := v.Status.Attachment(w.name); a != nil && w.isRowFromBackupTx(tx, store) {
					a.Attached, a.InUse = false, false
				}
				return nil
			})
		})
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
	}
	return nil
}
