package rowview

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// This file has what schedulers, external provisioners and resizers read and write in claims and volumes.

const (
	provisionedBy = "pv.kubernetes.io/provisioned-by"
	bindCompleted = "pv.kubernetes.io/bind-completed"
)

// resizeConditions end when the claim has its new capacity.
var resizeConditions = []string{
	string(corev1.PersistentVolumeClaimResizing), string(corev1.PersistentVolumeClaimFileSystemResizePending),
	string(corev1.PersistentVolumeClaimControllerResizeError), string(corev1.PersistentVolumeClaimNodeResizeError),
}

func annotate(o *kube.Object, key string, value any) {
	kube.SetField(o, value, "metadata", "annotations", key)
}

// showBinding gives a claim the name and the annotation by which a scheduler knows that it is bound.
func showBinding(o *kube.Object, c workload.Claim) {
	volume, directory := c.Status.Volume, keys.DirectoryVolume(c.Key())
	if hasDerivedVolume(c) {
		volume = directory
	}

	if volume == "" { // its manifest may have been exported while it was bound
		annotate(o, bindCompleted, nil)
		if kube.Field[string](o, "spec", "volumeName") == directory && c.Volume == "" {
			kube.SetField(o, nil, "spec", "volumeName")
		}
		return
	}

	kube.SetField(o, volume, "spec", "volumeName")
	annotate(o, bindCompleted, "yes")
	if c.Volume == "" {
		annotate(o, keys.AnnotationBoundByController, "yes")
	}
}

func nameProvisioner(claim *kube.Object, provisioner string) {
	annotate(claim, "volume.kubernetes.io/storage-provisioner", provisioner)
	annotate(claim, "volume.beta.kubernetes.io/storage-provisioner", provisioner)
}

func showBuiltInDriver(claim *kube.Object, driver, node string) {
	nameProvisioner(claim, driver)
	annotate(claim, selectedNode, node)
}

// isProvisionedHere reports whether a built-in driver has made a volume for a claim.
func isProvisionedHere(v workload.PersistentVolume) bool {
	return v.Driver != "" && !v.IsCSI() && strings.HasPrefix(v.Name, "pvc-")
}

// showProvisioner gives a claim the annotations that its external provisioner waits for.
func showProvisioner(o *kube.Object, c workload.Claim) {
	s := c.Status
	if s.Provisioner != "" {
		nameProvisioner(o, s.Provisioner)
	}

	if s.SelectedNode != "" {
		annotate(o, selectedNode, s.SelectedNode)
	} else if s.Volume == "" && s.Node == "" && o.GetAnnotations()[selectedNode] != "" {
		annotate(o, selectedNode, nil) // an update has copied it into the manifest
	}
}

// showOrigin gives a volume the annotations that say who has made it, and who has chosen its claim.
func showOrigin(o *kube.Object, v workload.PersistentVolume) {
	provisioner := v.Provisioner
	if provisioner == "" && isProvisionedHere(v) {
		provisioner = v.Driver
	}
	if provisioner != "" {
		annotate(o, provisionedBy, provisioner)
	}

	if v.Status.Phase != workload.VolumeAvailable && (provisioner != "" || v.Claim == "") {
		annotate(o, keys.AnnotationBoundByController, "yes")
	}
}

// prepareDataSource drops an empty dataSource, which charts write for none. Kubernetes also drops a mistyped source,
// and gives the claim an empty volume; here validation refuses that source.
func prepareDataSource(c *kube.Change) {
	source := kube.Field[map[string]any](c.New, "spec", "dataSource")
	isStored := kube.Field[any](c.Old, "spec", "dataSource") != nil
	if source["kind"] == "" && source["name"] == "" && !isStored {
		kube.SetField(c.New, nil, "spec", "dataSource")
	}

	mirrorDataSource(c.New)
}

// mirrorDataSource fills in each of a claim's dataSource and dataSourceRef from the other, as Kubernetes does. A
// provisioner reads the first, and a populator the second.
func mirrorDataSource(o *kube.Object) {
	source := kube.Field[map[string]any](o, "spec", "dataSource")
	ref := kube.Field[map[string]any](o, "spec", "dataSourceRef")
	switch {
	case len(source) > 0 && len(ref) == 0:
		kube.SetField(o, maps.Clone(source), "spec", "dataSourceRef")
	case len(source) == 0 && len(ref) > 0 && ref["namespace"] == nil:
		kube.SetField(o, maps.Clone(ref), "spec", "dataSource")
	}
}

func referToSource(s workload.DataSource) *corev1.TypedObjectReference {
	if s == (workload.DataSource{}) {
		return nil
	}

	ref := &corev1.TypedObjectReference{Kind: s.Kind, Name: s.Name}
	if s.Group != "" {
		ref.APIGroup = &s.Group
	}
	if s.Namespace != "" {
		ref.Namespace = &s.Namespace
	}

	return ref
}

// afterClaimPut takes a change of the selected node into the row. A scheduler sets the annotation, as some operators do
// for a claim without a pod. A provisioner removes it to get another node.
func afterClaimPut(v *view, tx *raftstore.Tx, c *kube.Change) error {
	if c.Old == nil {
		warnOfSingleNode(v, tx, c)
	}

	selectedIn := func(o *kube.Object) string { return kube.Field[string](o, "metadata", "annotations", selectedNode) }
	if selectedIn(c.New) == selectedIn(c.Old) {
		return nil
	}

	return v.tables.Claims.SelectNodeTx(tx, c.Name.String(), selectedIn(c.New))
}

// warnOfSingleNode is for a new claim that asks for many nodes, and is going to get storage on one.
func warnOfSingleNode(v *view, tx *raftstore.Tx, c *kube.Change) {
	row, _ := v.tables.Claims.GetTx(tx, c.Name.String())
	claim := row.Value
	if claim.Modes&workload.ReadWriteMany == 0 || claim.Volume+claim.Status.Message != "" {
		return
	}

	class, _ := v.tables.StorageClasses.GetTx(tx, claim.Status.Class) // one without a row is built in
	driver := class.Value.ForScheduler().Driver
	if driver != workload.DirectoryDriver && driver != workload.LoopDriver {
		return
	}

	for other := range tx.Range(raftstore.Range{Prefix: keys.Volumes}) {
		pv := decodeOrZero[workload.PersistentVolume](other.Value)
		isOfClass := cmp.Or(pv.Class, workload.NoClass) == cmp.Or(claim.Status.Class, claim.Class, keys.DirectoryClass)
		if pv.Status.Phase == workload.VolumeAvailable && (isOfClass || pv.Claim == claim.Key()) {
			return // the claim may get that one
		}
	}

	c.Warnings.Addf("spec.accessModes has ReadWriteMany, but the claim's class keeps its data on one node: " +
		"all its pods will run there")
}

// putClaimStatus takes what a resizer has reached into the row of the claim's volume: the new capacity, or that only
// the file system is left for a node to grow.
func putClaimStatus(v *view, tx *raftstore.Tx, c *kube.Change) error {
	claim := kube.As[corev1.PersistentVolumeClaim](c.New)
	row, _ := v.tables.Claims.GetTx(tx, c.Name.String())
	if claim == nil || row.Value.Status.Volume == "" {
		return nil
	}

	awaitsNode := slices.ContainsFunc(claim.Status.Conditions, func(c corev1.PersistentVolumeClaimCondition) bool {
		return c.Type == corev1.PersistentVolumeClaimFileSystemResizePending && c.Status == corev1.ConditionTrue
	})

	err := v.tables.PersistentVolumes.ReportTx(tx, row.Value.Status.Volume, func(pv *workload.PersistentVolume) error {
		switch s := &pv.Status; {
		case !pv.IsExternal() || s.Claim != row.Key || s.Size >= pv.Size:
		case claim.Status.Capacity.Storage().Value() >= pv.Size:
			s.Size, s.DeviceSize = pv.Size, 0
		case awaitsNode:
			s.DeviceSize = pv.Size
		}
		return nil
	})
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}

	return err
}
