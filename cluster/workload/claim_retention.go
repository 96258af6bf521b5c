package workload

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// A plain directory has no row among the volumes, so its claim carries its reclaim policy. A directory that is to be
// retained gets such a row when its claim is deleted. No node of any version is then told to remove it.

// ReclaimPolicy says what happens to a claim's directory when the claim is deleted.
type ReclaimPolicy string

// The reclaim policies. With the zero value, the claim's class decides.
const (
	ReclaimDelete ReclaimPolicy = "Delete"
	ReclaimRetain ReclaimPolicy = "Retain" // the directory becomes a [PersistentVolume] that is Released
)

// SetReclaimPolicyTx decides whether a claim's data outlasts the claim, whatever its class says. That also works
// while a deleted claim waits for its pods. If the claim has a volume, the call sets the volume's DeleteWithClaim.
//
// Errors: raftstore.ErrNotFound; a *clusterparts.FieldError for an unknown policy, and for a claim that is Shared.
func (t *Claims) SetReclaimPolicyTx(tx *raftstore.Tx, key string, policy ReclaimPolicy) error {
	return t.raw.UpdateTx(tx, key, func(c *Claim) error {
		switch {
		case policy != ReclaimDelete && policy != ReclaimRetain:
			return fieldError("Claim", key, "status.reclaimPolicy", "must be Delete or Retain")
		case c.Shared:
			return fieldError("Claim", key, "shared", "is set, so the cluster has no data to reclaim")
		case c.Status.Volume != "":
			return checkedVolumes(t.volumes).UpdateTx(tx, c.Status.Volume, func(v *PersistentVolume) error {
				v.DeleteWithClaim = policy == ReclaimDelete
				return nil
			})
		}

		c.Status.ReclaimPolicy = policy
		if c.Status.Deleting {
			return t.retainDirectoryTx(tx, c)
		}
		return nil
	})
}

// shownClass returns the class that the API shows for a claim that has storage, or "".
func (c Claim) shownClass() string {
	return strings.TrimPrefix(cmp.Or(c.Class, c.Status.Class), NoClass)
}

// retains reports whether a claim's data outlasts it, if the claim has that class.
func (c Claim) retains(class StorageClass) bool {
	return c.Status.ReclaimPolicy == ReclaimRetain || c.Status.ReclaimPolicy == "" && class.Retain
}

func (c Claim) hasRetainedDirectoryTx(tx *raftstore.Tx) bool {
	if c.Status.Node == "" {
		return false
	}

	class, _ := schema.Unchecked[StorageClass](nil, classPrefix).GetTx(tx, c.shownClass()) // it may have no row
	return c.retains(class.Value)
}

// hasDirectoryRowTx reports whether a volume has the name of the directory of the claim with that key.
func hasDirectoryRowTx(tx *raftstore.Tx, claimKey string) bool {
	_, err := tx.Get(volumePrefix + schema.DirectoryVolume(claimKey))
	return !errors.Is(err, raftstore.ErrNotFound)
}

// retainDirectoryTx binds a claim that is being deleted to a new volume that stands for its directory, if the directory
// is to be retained. The volume keeps the name that the API has shown, which also tells the node where the data is.
func (t *Claims) retainDirectoryTx(tx *raftstore.Tx, c *Claim) error {
	if !c.hasRetainedDirectoryTx(tx) {
		return nil
	}

	v := PersistentVolume{
		Name:   schema.DirectoryVolume(c.Key()),
		Class:  c.shownClass(),
		Size:   min(max(c.Size, 1), maxVolumeSize),
		Modes:  c.Modes,
		Claim:  c.Key(),
		Node:   c.Status.Node,
		Driver: DirectoryDriver,
		Handle: newVolumeName(), // the data of an earlier volume of this name may still be on the node
		Status: VolumeStatus{Phase: VolumeBound, Claim: c.Key(), Modes: c.Modes},
	}
	if !c.Status.New {
		v.Status.Size = v.Size
	}

	c.Status = ClaimStatus{Volume: v.Name, Class: cmp.Or(v.Class, NoClass), Deleting: c.Status.Deleting}
	if hasDirectoryRowTx(tx, c.Key()) { // as after a restore; the node keeps a directory without a claim
		return nil
	}

	return volumeRows(t.volumes).PutTx(tx, v.Name, v)
}

// newVolumeName is unique also after a restore, since drivers go by it.
func newVolumeName() string { return "pvc-" + strings.ToLower(rand.Text()) }

// noteRetention writes a class's Retain into the claims that got their directories before the class had it. So the
// policy outlasts the class, as that of a volume does. It also rescues such a directory from a deletion by a server of
// an earlier version.
func (b *binder) noteRetention(ctx context.Context, rows ...table.Row[Claim]) (err error) {
	for _, row := range rows {
		s := row.Value.Status
		class, _ := b.classes.Get(row.Value.shownClass())
		isNoted := s.ReclaimPolicy != "" && !s.Deleting
		if s.Node == "" || isNoted || !row.Value.retains(class.Value) {
			continue
		}

		_, failed := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
			now, err := b.Claims.raw.GetTx(tx, row.Key)
			if err != nil || !now.Value.hasRetainedDirectoryTx(tx) {
				return ignoreNotFound(err)
			}
			return b.Claims.SetReclaimPolicyTx(tx, row.Key, ReclaimRetain)
		}, b.Fenced())

		err = errors.Join(err, failed)
	}

	return err
}
