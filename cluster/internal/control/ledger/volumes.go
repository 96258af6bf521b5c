package ledger

import (
	"cmp"
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

var errNotBelieved = errors.New("a worker's record is not believed")

func (l Ledger) restoreVolume(ctx context.Context, r volume.Record, boot string) ([]volume.Warning, error) {
	var what string
	_, err := l.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		what, err = l.restoreVolumeTx(tx, r, boot)
		return err
	})

	if errors.Is(err, errNotBelieved) {
		what, err = volume.RowRefused, nil
	}
	if err != nil || what == "" {
		return nil, ignoreUnreadable(err)
	}

	return []volume.Warning{{What: what}}, nil
}

func (l Ledger) restoreVolumeTx(tx *raftstore.Tx, r volume.Record, boot string) (warning string, err error) {
	known := r.Volume
	known.DeleteWithClaim, known.ClaimUID = false, ""
	if !known.IsCSI() { // the policy may have changed since the record was written
		known.Node = l.Node
	}
	if !l.IsTrusted && (!l.isRowFromBackupTx(tx) || !isPlausible(known)) {
		return "", errNotBelieved
	}

	if _, err := tx.Get(schema.Volumes + known.Name); errors.Is(err, raftstore.ErrNotFound) {
		// A CSI volume could name any disk and any Secret. One without a claim would take the next that fits.
		phase := known.Status.Phase
		if !l.IsTrusted && (known.IsCSI() || known.Status.Claim == "" ||
			phase != workload.VolumeBound && phase != workload.VolumeReleased) {
			return "", errNotBelieved
		}
		if l.putVolumeTx(tx, known) != nil {
			return "", nil //nolint:nilerr // another row has its storage
		}
		warning = volume.RowRestored
	}

	err = l.volumeRows().UpdateTx(tx, known.Name, func(v *workload.PersistentVolume) error {
		if v.Driver != known.Driver || v.Handle != known.Handle && v.Handle != "" || !v.IsCSI() && v.Node != l.Node {
			return nil
		}

		// Only its handle shows that a worker has had a volume which the backup has elsewhere.
		if !l.IsTrusted && v.IsCSI() &&
			(v.Handle == "" && v.Status.Attachment(l.Node) == nil || !l.mayUseNodeID(v.Status, r.Attachment().NodeID)) {
			return errNotBelieved
		}
		if v.Status.Phase == workload.VolumeDeleting {
			warning = volume.RowKept
		}

		mergeRecord(v, r, l.Node, boot)
		return l.rebindRetainedTx(tx, v)
	})

	return warning, err
}

// putVolumeTx also takes a retained directory, whose name the table rejects for a new row.
func (l Ledger) putVolumeTx(tx *raftstore.Tx, v workload.PersistentVolume) error {
	if schema.ClaimOfDirectory(v.Name) == "" || v.Driver != workload.DirectoryDriver {
		return workload.NewTables(l.Store, nil).PersistentVolumes.PutTx(tx, v.Name, v)
	}

	v.Status = workload.VolumeStatus{Phase: workload.VolumeAvailable, Size: v.Size}
	return l.volumeRows().PutTx(tx, v.Name, v)
}

// rebindRetainedTx gives a claim out of the backup its data, if its directory has become the volume v since.
func (l Ledger) rebindRetainedTx(tx *raftstore.Tx, v *workload.PersistentVolume) error {
	key := schema.ClaimOfDirectory(v.Name)
	if key == "" || key != cmp.Or(v.Status.Claim, v.Claim, key) {
		return nil
	}

	return ignoreUnreadable(l.claimRows().UpdateTx(tx, key, func(c *workload.Claim) error {
		if c.Status.Node == l.Node {
			c.Status = workload.ClaimStatus{Volume: v.Name, Class: cmp.Or(v.Class, workload.NoClass)}
			v.Status.Phase, v.Status.Claim, v.Status.Modes = workload.VolumeBound, key, c.Modes
		}
		return nil
	}))
}

// isPlausible also checks what mergeRecord takes from the status.
func isPlausible(v workload.PersistentVolume) bool {
	reserved := v
	reserved.Claim = v.Status.Claim
	return v.Driver != "" && v.Validate() == nil && reserved.Validate() == nil &&
		len(encodeRow(v.Status)) <= maxGrowth &&
		(v.Status.Claim != "" || v.Status.Phase != workload.VolumeBound)
}

// mergeRecord changes a row out of a backup so that the volume's data goes to no other claim than its last, and is not
// deleted by a decision that may have been taken back.
func mergeRecord(v *workload.PersistentVolume, r volume.Record, node, boot string) {
	s, known := &v.Status, r.Volume.Status
	isOfAnother := s.Claim != known.Claim
	if s.Phase == workload.VolumeDeleting {
		s.Phase, v.DeleteWithClaim = workload.VolumeReleased, false
	}

	v.DeleteWithClaim = v.DeleteWithClaim && r.Volume.DeleteWithClaim && (s.Claim == "" || !isOfAnother)
	switch {
	case s.Phase == workload.VolumeBound || !isOfAnother:
	case known.Phase == workload.VolumeBound:
		v.Claim, s.Phase, s.Claim, s.Removed = known.Claim, workload.VolumeAvailable, "", false
		v.ClaimUID = ""
	case known.Phase == workload.VolumeReleased:
		s.Phase, s.Claim = workload.VolumeReleased, known.Claim
	}

	if !v.IsCSI() {
		return
	}

	// Only a mount that the backup knows of is trusted. For any other the driver is asked again, once the other nodes
	// have let go.
	mounted, stored := r.Attachment(), s.Attachment(node)
	mounted.Node, mounted.InUse, mounted.Detaching = node, true, false
	mounted.Attached = stored != nil && stored.Attached && !stored.Detaching && stored.Since == mounted.Since &&
		r.Boot == boot
	if stored != nil {
		*stored = mounted
	} else {
		s.Attachments = append(s.Attachments, mounted)
	}
}

// doubtAttachment is for a volume that a backup has on the node, and that is not mounted there. It may be on another by
// now.
func (l Ledger) doubtAttachment(ctx context.Context, name string) error {
	_, err := l.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return l.volumeRows().UpdateTx(tx, name, func(v *workload.PersistentVolume) error {
			if a := v.Status.Attachment(l.Node); a != nil && l.isRowFromBackupTx(tx) {
				a.Attached, a.InUse = false, false
			}
			return nil
		})
	})
	return err
}
