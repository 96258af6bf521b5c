// Package drivers is the API's side of the CSI drivers that run with their own sidecars. It shows CSINodes, copies
// CSIDrivers into the cluster's table, and turns the attachments of volumes into VolumeAttachments.
package drivers

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// annotationState marks the VolumeAttachments that the cluster has made. It tells whether the volume's row has heard
// that the object is attached.
const (
	annotationState = "clusterparts.github.io/attachment"
	stateAsked      = "asked"
	stateConfirmed  = "confirmed"
)

// Attacher keeps a VolumeAttachment for each attachment of an external volume, and copies the outcome into the volume's
// row. The row stays the truth: an attachment leaves it only after its object has gone, so that no second node gets the
// volume before the driver has detached it.
type Attacher struct {
	Store   *raftstore.Store
	Volumes *workload.PersistentVolumes
	Type    *kube.Type // VolumeAttachment
	Logger  *slog.Logger
}

// storedAttachment is what is cached of a VolumeAttachment's row.
type storedAttachment struct {
	Metadata struct{ Annotations map[string]string }
	Object   struct {
		Spec struct {
			Source struct{ PersistentVolumeName string }
		}
	}
}

// ownVolume lists the volume of an object that the cluster has made.
func (s storedAttachment) ownVolume() []string {
	if s.Metadata.Annotations[annotationState] == "" {
		return nil
	}
	return []string{s.Object.Spec.Source.PersistentVolumeName}
}

const byVolume = "volume"

// Run works until ctx ends or it fails.
func (a Attacher) Run(ctx context.Context) error {
	volumes, err := table.OpenCache(ctx, table.New[workload.PersistentVolume](a.Store, schema.Volumes))
	if err != nil {
		return fmt.Errorf("reading the volumes: %w", err)
	}
	defer volumes.Close()

	ofVolume := table.Index[storedAttachment]{Name: byVolume, Keys: storedAttachment.ownVolume}
	objects, err := table.OpenCache(ctx, table.New(a.Store, a.Type.View.Prefixes[0], ofVolume))
	if err != nil {
		return fmt.Errorf("reading the VolumeAttachments: %w", err)
	}
	defer objects.Close()

	var rejoining schema.Rejoining
	reconcile := func(ctx context.Context, name string) (time.Duration, error) {
		row, _ := volumes.Get(name)
		known := objects.By(byVolume, name)
		if len(known) == 0 && (!row.Value.IsExternal() || len(row.Value.Status.Attachments) == 0) {
			return 0, nil
		}

		// After a restore, a node that has yet to join may have the volume mounted.
		if node, err := rejoining.AwaitedNode(ctx, a.Store); err != nil || node != "" {
			return time.Second, err
		}

		_, err := a.Store.Update(ctx, func(tx *raftstore.Tx) error { return a.syncVolumeTx(tx, name, known) })
		return 0, err
	}

	volumesOfDriver := func(driver string, _ workload.CSIDriver) (names []string) {
		for _, row := range volumes.All() {
			if row.Value.Driver == driver {
				names = append(names, row.Key)
			}
		}
		return names
	}

	return table.Reconcile(ctx, volumes, reconcile, table.ReconcileConfig{
		Workers:    8,
		MaxBackoff: 5 * time.Second,
		Logger:     a.Logger,
		Also: []func(context.Context, func(string)) error{
			table.Mapped(objects.Watch, func(_ string, s storedAttachment) []string { return s.ownVolume() }),
			table.Mapped(workload.CSIDrivers(a.Store).Watch, volumesOfDriver),
		},
	})
}

// nameOf returns the name that Kubernetes gives the object. Some drivers compute it.
func nameOf(v *workload.PersistentVolume, node string) kube.Name {
	return kube.Name{Name: fmt.Sprintf("csi-%x", sha256.Sum256([]byte(v.Handle+v.Driver+node)))}
}

func (a Attacher) syncVolumeTx(tx *raftstore.Tx, name string, known []table.Row[storedAttachment]) error {
	var wanted []kube.Name
	err := a.Volumes.ReportTx(tx, name, func(v *workload.PersistentVolume) error {
		for _, at := range v.Status.Attachments {
			wanted = append(wanted, nameOf(v, at.Node))
		}

		if !v.IsCSI() || !v.IsExternal() || v.Handle == "" {
			return nil
		}

		return a.syncAttachmentsTx(tx, v)
	})
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	for _, row := range known {
		if object := (kube.Name{Name: row.Key}); !slices.Contains(wanted, object) {
			if _, err := a.deleteTx(tx, object); err != nil {
				return err
			}
		}
	}

	return nil
}

func (a Attacher) syncAttachmentsTx(tx *raftstore.Tx, v *workload.PersistentVolume) error {
	driver, _ := workload.CSIDrivers(a.Store).GetTx(tx, v.Driver) // a driver needs no row

	var kept []workload.VolumeAttachment
	message := ""
	for _, at := range v.Status.Attachments {
		var problem string
		var err error
		switch {
		case at.NodeID == "": // its node has not asked yet
		case at.Detaching:
			var left *storagev1.VolumeAttachment
			left, err = a.deleteTx(tx, nameOf(v, at.Node))
			if err == nil && left == nil {
				continue
			}
			problem = describeError("detaching it from "+at.Node, left)
		case hasRival(v, at.Node):
			problem = "it waits until only one node has it"
		case driver.Value.SkipAttach:
			at.Attached, at.Revocable = true, false
		default:
			problem, err = a.attachTx(tx, v, &at)
		}

		if err != nil {
			return err
		}

		kept, message = append(kept, at), cmp.Or(message, problem)
	}

	v.Status.Attachments = kept
	if message != "" || v.Status.DeviceSize <= v.Status.Size { // otherwise it is a node's, which grows the volume
		v.Status.Message = fmt.Sprintf("%.300s", message)
	}

	return nil
}

// hasRival can be true only after a restore.
func hasRival(v *workload.PersistentVolume, node string) bool {
	return v.IsExclusive() && slices.ContainsFunc(v.Status.Attachments, func(other workload.VolumeAttachment) bool {
		return other.Node != node && other.NodeID != ""
	})
}

func describeError(step string, o *storagev1.VolumeAttachment) string {
	if o == nil {
		return ""
	}

	failure := o.Status.AttachError
	if o.DeletionTimestamp != nil {
		failure = o.Status.DetachError
	}
	if failure == nil {
		return ""
	}

	return step + ": " + failure.Message
}

// attachTx returns what keeps the driver from attaching the volume, or "".
func (a Attacher) attachTx(
	tx *raftstore.Tx, v *workload.PersistentVolume, at *workload.VolumeAttachment,
) (problem string, _ error) {
	err := registry.EnsureTx(tx, a.Type, nameOf(v, at.Node), func(o *storagev1.VolumeAttachment) bool {
		before := o.Annotations[annotationState]
		state := cmp.Or(before, stateAsked)
		problem = describeError("attaching it to "+at.Node, o)

		switch {
		case o.Spec.Attacher == "":
			o.Spec = storagev1.VolumeAttachmentSpec{Attacher: v.Driver, NodeName: at.Node}
			o.Spec.Source.PersistentVolumeName = new(v.Name)
		case o.DeletionTimestamp != nil: // somebody has deleted it, and it is made again once it has gone
			return false
		case state == stateConfirmed && !at.Attached: // a restore has put it in doubt, so the driver is asked again
			state, o.Status = stateAsked, storagev1.VolumeAttachmentStatus{}
		case o.Status.Attached:
			// An attacher sets its finalizer only if the driver can attach, and so can be asked to detach.
			at.Attached, at.Revocable, at.Context = true, len(o.Finalizers) > 0, o.Status.AttachmentMetadata
			state = stateConfirmed
		}

		metav1.SetMetaDataAnnotation(&o.ObjectMeta, annotationState, state)
		return state != before
	})

	return problem, err
}

// deleteTx returns the object if a finalizer holds it.
func (a Attacher) deleteTx(tx *raftstore.Tx, name kube.Name) (*storagev1.VolumeAttachment, error) {
	e, err := a.Type.View.Read(kube.TxReader{Tx: tx}, name)
	if e == nil {
		return nil, err
	}

	o := cmp.Or(kube.Typed[storagev1.VolumeAttachment](e), new(storagev1.VolumeAttachment))
	change := &kube.Change{Type: a.Type, Name: name, Old: e.Object(), New: e.Object()}
	switch {
	case len(o.Finalizers) == 0:
		o, change.Remove = nil, true
	case o.DeletionTimestamp != nil:
		return o, nil
	default:
		o.DeletionTimestamp = new(metav1.Now())
		change.New.SetDeletionTimestamp(o.DeletionTimestamp)
		change.New.SetDeletionGracePeriodSeconds(new(int64(0)))
	}

	return o, a.Type.View.Write(tx, change)
}
