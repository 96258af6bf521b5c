package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// maxVolumeSize leaves room for rounding up.
const maxVolumeSize = 1 << 60

// PersistentVolumes is the table of persistent volumes, by name. Its methods are like the methods of a table.Table. A
// volume that is Deleting refuses Put and Update with raftstore.ErrConflict.
//
// Report, Attach and Release are for drivers. These three methods and Delete allow only the option raftstore.If.
type PersistentVolumes struct {
	store table.Store
	// Each is a *table.Table[PersistentVolume], which each importer would compile again if it could reach it.
	checked, raw any
}

func newPersistentVolumes(store table.Store, log *slog.Logger) *PersistentVolumes {
	checked := schema.Unchecked[PersistentVolume](store, volumePrefix)
	checked.Admit, checked.Logger = admitVolume, log
	return &PersistentVolumes{store, checked, schema.Unchecked[PersistentVolume](store, volumePrefix)}
}

// checkedVolumes returns the table with Admit.
//
//go:noinline
func checkedVolumes(t *PersistentVolumes) *table.Table[PersistentVolume] {
	return t.checked.(*table.Table[PersistentVolume])
}

// volumeRows returns the table without Admit.
//
//go:noinline
func volumeRows(t *PersistentVolumes) *table.Table[PersistentVolume] {
	return t.raw.(*table.Table[PersistentVolume])
}

// Prefix returns the prefix of the rows' store keys. To cache the volumes, call table.New with this prefix.
func (*PersistentVolumes) Prefix() string { return volumePrefix }

// Get returns a volume.
//
//go:noinline
func (t *PersistentVolumes) Get(
	ctx context.Context, name string, opts ...raftstore.ReadOption,
) (table.Row[PersistentVolume], error) {
	return checkedVolumes(t).Get(ctx, name, opts...)
}

// GetTx is Get in a transaction.
//
//go:noinline
func (t *PersistentVolumes) GetTx(tx *raftstore.Tx, name string) (table.Row[PersistentVolume], error) {
	return checkedVolumes(t).GetTx(tx, name)
}

// All yields the volumes, sorted by name.
//
//go:noinline
func (t *PersistentVolumes) All(
	ctx context.Context, opts ...raftstore.ReadOption,
) iter.Seq2[table.Row[PersistentVolume], error] {
	return checkedVolumes(t).All(ctx, opts...)
}

// Watch yields the volumes, and then their changes.
//
//go:noinline
func (t *PersistentVolumes) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[PersistentVolume], error] {
	return checkedVolumes(t).Watch(ctx)
}

// Put adds or replaces a volume.
//
//go:noinline
func (t *PersistentVolumes) Put(
	ctx context.Context, name string, v PersistentVolume, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return checkedVolumes(t).Put(ctx, name, v, opts...)
}

// PutTx is Put in a transaction.
//
//go:noinline
func (t *PersistentVolumes) PutTx(
	tx *raftstore.Tx, name string, v PersistentVolume, opts ...raftstore.WriteOption,
) error {
	return checkedVolumes(t).PutTx(tx, name, v, opts...)
}

// Update changes a volume. change may run several times.
//
//go:noinline
func (t *PersistentVolumes) Update(
	ctx context.Context, name string, change func(*PersistentVolume) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return checkedVolumes(t).Update(ctx, name, change, opts...)
}

func admitVolume(tx *raftstore.Tx, key string, old, v *PersistentVolume) error {
	if v == nil {
		return nil
	}

	if err := validation.NameFromKey("PersistentVolume", key, nil, &v.Name); err != nil {
		return err
	}

	if claim := schema.ClaimOfDirectory(key); claim != "" && old == nil {
		return fieldError("PersistentVolume", key, "name", "stands for the directory of the claim "+claim+
			", which needs no volume; leave this one out")
	}

	if old != nil && v.Claim != old.Claim && v.ClaimUID == old.ClaimUID {
		v.ClaimUID = ""
	}
	if err := v.Validate(); err != nil {
		return err
	}

	if v.NFS != nil {
		// stored: v0.3.0
		v.Other = kindNFS
	}

	if old == nil || old.Status.Phase == VolumeAvailable && len(old.Status.Attachments) == 0 {
		v.Status = VolumeStatus{Phase: VolumeAvailable, Size: v.Size}
		if old != nil && old.Driver == v.Driver {
			v.Status.Provider = old.Status.Provider
		}
		return checkHandleTx(tx, v)
	}

	v.Status = old.Status
	switch {
	case v.Status.Phase == VolumeDeleting:
		return fmt.Errorf("workload: volume %s is being deleted: %w", key, raftstore.ErrConflict)
	case v.Path != old.Path || v.Driver != old.Driver || v.Handle != old.Handle || v.Other != old.Other ||
		v.Node != old.Node || hasOtherExport(old, v) ||
		len(v.Nodes)+len(old.Nodes) > 0 && !reflect.DeepEqual(v.Nodes, old.Nodes):
		return fieldError("PersistentVolume", key,
			"", "is "+string(v.Status.Phase)+"; its path, driver, handle, nfs, other, node and nodes cannot change")
	case v.Driver == "":
		v.Status.Size = v.Size
	default: // its claim may have grown since the manifest was written
		v.Size = max(v.Size, old.Size)
	}

	v.Status.Removed = false
	if v.Status.Phase != VolumeReleased {
		return nil
	}

	switch {
	case v.Claim != old.Claim && (len(v.Status.Attachments) > 0 || v.Status.Size == 0):
		return fmt.Errorf("workload: volume %s is still attached, or was never made: %w", key, raftstore.ErrConflict)
	case v.Claim != old.Claim:
		s := v.Status
		v.Status = VolumeStatus{Phase: VolumeAvailable, Size: s.Size, DeviceSize: s.DeviceSize, Provider: s.Provider}
	case !old.DeleteWithClaim:
		v.release()
	}

	return nil
}

// checkHandleTx refuses a second row for the same storage. Each would be attached as if it were the only one, and
// deleted with the other's data.
func checkHandleTx(tx *raftstore.Tx, v *PersistentVolume) error {
	if v.Driver == "" {
		return nil
	}
	if v.Handle == "" {
		return missingFieldError("PersistentVolume", v.Name, "handle")
	}

	for _, other := range readAllTx[PersistentVolume](tx, volumePrefix) {
		sharesNames := v.IsCSI() && other.Driver == v.Driver ||
			isBuiltIn(v.Driver) && isBuiltIn(other.Driver) && other.Node == v.Node
		if sharesNames && other.Handle == v.Handle && other.Name != v.Name {
			return fieldError("PersistentVolume", v.Name,
				"handle", "is that of the volume "+other.Name+"; must be unique")
		}
	}

	return nil
}

// release applies the reclaim policy. A Path is the operator's, and is never deleted.
func (v *PersistentVolume) release() {
	v.Status.Phase = VolumeReleased
	if v.DeleteWithClaim && v.Driver != "" && !v.IsExternal() {
		v.Status.Phase = VolumeDeleting
	}
}

// Delete removes a volume's row, and leaves the volume's data. The row of a volume that is Bound or attached stays
// until the volume is neither, and DeleteWithClaim still applies to that volume. A Put cancels such a pending deletion.
// Deleting a missing volume is not an error.
func (t *PersistentVolumes) Delete(
	ctx context.Context, name string, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.DeleteTx(tx, name) }, opts...)
}

// DeleteTx is Delete in a transaction.
func (t *PersistentVolumes) DeleteTx(tx *raftstore.Tx, name string) error {
	row, err := volumeRows(t).GetTx(tx, name)
	if s := row.Value.Status; err != nil || s.Phase != VolumeBound && len(s.Attachments) == 0 {
		return t.removeRowTx(tx, name)
	}
	return volumeRows(t).UpdateTx(tx, name, func(v *PersistentVolume) error { v.Status.Removed = true; return nil })
}

func (t *PersistentVolumes) removeRowTx(tx *raftstore.Tx, name string) error {
	tx.Delete(schema.ObjectKey(volumePrefix + name))
	return volumeRows(t).DeleteTx(tx, name)
}

// Report lets a driver change a volume, without the checks of Update. The function change may run several times. If
// change leaves the volume unchanged, the row is not written. Errors: raftstore.ErrNotFound, and the errors of change
// and of the store.
//
//go:noinline
func (t *PersistentVolumes) Report(
	ctx context.Context, name string, change func(*PersistentVolume) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.ReportTx(tx, name, change) }, opts...)
}

// ReportTx is Report in a transaction.
//
//go:noinline
func (t *PersistentVolumes) ReportTx(tx *raftstore.Tx, name string, change func(*PersistentVolume) error) error {
	return volumeRows(t).UpdateTx(tx, name, change)
}

// Release removes the row of a volume that is Deleting. The volume's driver calls Release when the data is gone.
func (t *PersistentVolumes) Release(
	ctx context.Context, name string, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		if row, err := volumeRows(t).GetTx(tx, name); err != nil || row.Value.Status.Phase != VolumeDeleting {
			return ignoreNotFound(err)
		}
		return t.removeRowTx(tx, name)
	}, opts...)
}

// Attach asks for a CSI volume on behalf of a node, and marks the attachment InUse. nodeID is the driver's name for the
// node. Attach fails if the volume is not Bound, is being detached from that node, or is exclusive and attached to
// another node.
func (t *PersistentVolumes) Attach(
	ctx context.Context, name, node, nodeID string, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return volumeRows(t).UpdateTx(tx, name, func(v *PersistentVolume) error {
			if err := v.reserveFor(node, tx.Revision()); err != nil {
				return err
			}

			a := v.Status.Attachment(node)
			if a.Detaching {
				return fmt.Errorf("workload: volume %s is being detached from %s", name, node)
			}

			a.NodeID = cmp.Or(a.NodeID, nodeID)
			if !a.Attached && !a.InUse { // the node has had no access yet
				a.Revocable = true
			}

			a.InUse = true
			return nil
		})
	}, opts...)
}

// reserveFor is the only place that adds an attachment.
func (v *PersistentVolume) reserveFor(node string, now raftstore.Revision) error {
	switch s := &v.Status; {
	case s.Phase != VolumeBound:
		return fmt.Errorf("workload: volume %s is %s", v.Name, s.Phase)
	case s.Attachment(node) != nil:
	case v.IsExclusive() && len(s.Attachments) > 0:
		return fmt.Errorf("workload: volume %s is attached to %s", v.Name, s.Attachments[0].Node)
	default:
		s.Attachments = append(s.Attachments, VolumeAttachment{Node: node, Since: now})
	}

	return nil
}

// placeTx checks that a pod that is being placed on a node reaches a volume, and keeps an exclusive one from the other
// nodes.
func (t *PersistentVolumes) placeTx(tx *raftstore.Tx, name, claim, node string) error {
	row, err := volumeRows(t).GetTx(tx, name)
	if err != nil {
		return fmt.Errorf("workload: volume %s: %v", name, err) //nolint:errorlint // the pod is not what is missing
	}

	v := row.Value
	if v.Status.Phase != VolumeBound || v.Status.Claim != claim {
		return fmt.Errorf("workload: volume %s is no longer bound to the claim %s", name, claim)
	}

	isNew := v.IsCSI() && v.Status.Attachment(node) == nil
	if isNew {
		if err := v.reserveFor(node, tx.Revision()); err != nil {
			return err
		}
	}
	if !reachesNodeTx(tx, node)(v.ForScheduler().Nodes) {
		return fmt.Errorf("workload: node %s does not reach volume %s", node, name)
	}

	if isNew {
		return volumeRows(t).PutTx(tx, name, v)
	}

	return nil
}

// bindTx gives an unbound claim what it can get now, and sets its status. node is "" if no pod is being placed.
// mayPromise means that a pod awaits the claim, and its scheduler places it only once the claim is bound.
func (t *PersistentVolumes) bindTx(tx *raftstore.Tx, c *Claim, node string, mayPromise bool) error {
	var reaches reachesNode
	if node != "" {
		reaches = reachesNodeTx(tx, node)
	}

	volumes := listVolumesForTx(tx, *c)
	b := planBinding(*c, readAllTx[StorageClass](tx, classPrefix), volumes, reaches)
	b.promised = b.promised || mayPromise
	b.refuseFormerNamespaceTx(tx, *c)

	var v PersistentVolume
	switch {
	case b.volume != "":
		v = volumes[slices.IndexFunc(volumes, func(v PersistentVolume) bool { return v.Name == b.volume })]
	case !b.provision:
		c.Status = b.waitingStatus()
		return nil
	case b.isPlainDirectory() && !hasDirectoryRowTx(tx, c.Key()): // or it would share that volume's name
		c.Status = ClaimStatus{Node: node, New: true, Class: cmp.Or(b.class.Name, NoClass), ReclaimPolicy: b.policy}
		return nil
	default:
		v = b.newVolume(newVolumeName(), *c, node)
	}

	v.Status.Phase = VolumeBound
	v.Status.Claim = c.Key()
	v.Status.Modes = c.Modes
	v.Status.ReleasedAt, v.Status.ClaimCreated = 0, 0

	asked := c.Status
	c.Status = ClaimStatus{Volume: v.Name, Class: cmp.Or(v.Class, NoClass)}
	if asked.Provisioner != "" && v.IsExternal() {
		c.Status.Provisioner, c.Status.SelectedNode = asked.Provisioner, asked.SelectedNode
	}

	return volumeRows(t).PutTx(tx, v.Name, v)
}

// waitingStatusTx returns the status of a claim that is being written and has no volume, so that the scheduler knows
// its class from the start. Most claims need no look at the volumes.
func waitingStatusTx(tx *raftstore.Tx, c Claim) ClaimStatus {
	classes := readAllTx[StorageClass](tx, classPrefix)
	b := planBinding(c, classes, nil, nil)
	if b.obstacle != "" || b.asks {
		b = planBinding(c, classes, listVolumesForTx(tx, c), nil)
		b.refuseFormerNamespaceTx(tx, c)
	}

	if b.volume != "" && c.Status.Provisioner != "" { // the binder is about to bind what was asked for
		return c.Status
	}

	return b.waitingStatus()
}

// refuseFormerNamespaceTx keeps a Released volume from a claim that only has the name of its last one: a namespace that
// has been created since may be another team's.
func (b *binding) refuseFormerNamespaceTx(tx *raftstore.Tx, c Claim) {
	if b.volume == "" {
		return
	}

	var v PersistentVolume
	row, _ := tx.Get(volumePrefix + b.volume) // an error of the store also fails the transaction
	if json.Unmarshal(row.Value, &v) != nil || v.Status.Phase != VolumeReleased {
		return
	}

	// An earlier version has not noted the release, which was at the row's last change or before.
	namespace, _ := tx.Get(schema.Namespaces + c.Namespace)
	if namespace.Create > cmp.Or(v.Status.ReleasedAt, row.Mod) {
		b.volume, b.obstacle = "", "the volume "+v.Name+" is Released, for a claim of an earlier namespace of this name"
	}
}

// resizeTx passes a bound claim's new size on to its volume. A size that the volume has not reached yet can be taken
// back.
func (t *PersistentVolumes) resizeTx(tx *raftstore.Tx, old, c *Claim) error {
	return volumeRows(t).UpdateTx(tx, c.Status.Volume, func(v *PersistentVolume) error {
		class, _ := findClass(cmp.Or(v.Class, NoClass), readAllTx[StorageClass](tx, classPrefix))
		reached := max(v.Status.Size, v.Status.DeviceSize)
		switch {
		case c.Size < old.Size && c.Size < max(reached, 1):
			return fieldError("Claim", c.Key(), "size", fmt.Sprintf("is %d; must not shrink", c.Size))
		case c.Size > maxVolumeSize:
			return fieldError("Claim", c.Key(),
				"size", fmt.Sprintf("is %d; must be at most %d", c.Size, int64(maxVolumeSize)))
		case c.Size > v.Size && (v.Driver == "" || !class.Expandable):
			return fieldError("Claim", c.Key(),
				"size", fmt.Sprintf("is %d; volume %s has %d, and no class that lets it grow", c.Size, v.Name, v.Size))
		case v.IsCSI() && v.Handle == "": // its driver knows a repeated request by the size too
			return fmt.Errorf("workload: the volume of claim %s is not made yet: %w", c.Key(), raftstore.ErrConflict)
		case v.IsExternal(): // its resizer raises v.Size
		case v.Driver != "":
			v.Size = max(c.Size, reached)
		}

		return nil
	})
}

// readAllTx leaves out rows that cannot be decoded.
func readAllTx[T any](tx *raftstore.Tx, prefix string) (all []T) {
	for kv := range tx.Range(raftstore.Range{Prefix: prefix}) {
		var v T
		if json.Unmarshal(kv.Value, &v) == nil {
			all = append(all, v)
		}
	}
	return all
}

// nodeRow is what this package reads of a state.NodeInfo.
type nodeRow struct {
	Labels   clusterparts.Labels `json:"labels"`
	Taints   []scheduler.Taint   `json:"taints"`
	Cordoned bool                `json:"cordoned"`
	Draining bool                `json:"draining"`
	Status   struct {
		Cordoned bool                `json:"cordoned"`
		Draining bool                `json:"draining"`
		RunsPods bool                `json:"runsPods"`
		Taints   []scheduler.Taint   `json:"taints"`
		State    string              `json:"state"`
		Labels   clusterparts.Labels `json:"labels"`
		Session  uint64              `json:"session"`
	} `json:"status"`
}

func (n nodeRow) isSilent() bool { return n.Status.State == "Down" || n.Status.State == "Lost" }

func (n nodeRow) isOutOfService() bool {
	return n.isSilent() &&
		slices.ContainsFunc(n.Taints, func(t scheduler.Taint) bool { return t.Key == TaintOutOfService })
}

func readNodeTx(tx *raftstore.Tx, name string) (row nodeRow, exists bool) {
	kv, err := tx.Get(schema.Nodes + name)
	_ = json.Unmarshal(kv.Value, &row) // without a row the node has only its name
	return row, !errors.Is(err, raftstore.ErrNotFound)
}

// findSoleNodeTx returns the cluster's only node if that takes any pod, and otherwise "".
func findSoleNodeTx(tx *raftstore.Tx) string {
	rows := slices.Collect(tx.Range(raftstore.Range{Prefix: schema.Nodes, Limit: 2}))
	var n nodeRow
	if len(rows) != 1 || json.Unmarshal(rows[0].Value, &n) != nil {
		return ""
	}

	isClosed := n.Cordoned || n.Draining || n.Status.Cordoned || n.Status.Draining
	if !n.Status.RunsPods || isClosed || len(n.Taints)+len(n.Status.Taints) > 0 {
		return ""
	}

	return strings.TrimPrefix(rows[0].Key, schema.Nodes)
}

// reachesNodeTx reads the node's row only if there are terms, so that other placements do not conflict with its
// changes.
func reachesNodeTx(tx *raftstore.Tx, node string) reachesNode {
	var labels clusterparts.Labels
	return func(terms []scheduler.NodeTerm) bool {
		if len(terms) > 0 && labels == nil {
			row, _ := readNodeTx(tx, node)
			labels = clusterparts.Labels{}
			maps.Copy(labels, row.Status.Labels)
			maps.Copy(labels, row.Labels)
			labels[clusterparts.LabelHostname] = node
		}

		return len(terms) == 0 || slices.ContainsFunc(terms, func(t scheduler.NodeTerm) bool {
			return t.Matches(node, labels)
		})
	}
}
