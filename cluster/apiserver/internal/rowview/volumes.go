package rowview

import (
	"cmp"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/classes"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	defaultClass = "storageclass.kubernetes.io/is-default-class"
	selectedNode = classes.SelectedNode
)

var claimTraits = traits{
	fromRow: claimFromRow, rowLacks: labelsAndAnnotations, complete: completeClaim, dependsOn: keys.Volumes,
	prepare: prepareClaim, protection: keys.ClaimProtection,
	afterPut: afterClaimPut, putStatus: putClaimStatus, passing: resizeConditions,
	dependents: func(volume raftstore.KV) []kube.Name {
		if key := decodeOrZero[workload.PersistentVolume](volume.Value).Status.Claim; key != "" {
			return []kube.Name{kube.ParseName(key)}
		}
		return nil
	},
	controllerOf:  controllerOfClaim,
	putOwners:     followPodOwner,
	takesStandIns: true,
}

var volumeTraits = traits{
	fromRow:       volumeFromRow,
	rowLacks:      []string{"annotations"},
	complete:      completeVolume,
	beforePut:     freeVolume,
	protection:    volumeProtection,
	addDerived:    addDirectories,
	takesStandIns: true,
}

func prepareClaim(c *kube.Change) {
	prepareDataSource(c)
	keepDirectoryName(c)
}

// statefulSetOfClaim returns the set that a claim is deleted with, or nil.
func statefulSetOfClaim(row raftstore.KV) *metav1.OwnerReference {
	c := decodeOrZero[workload.Claim](row.Value)
	name, isOfSet := strings.CutPrefix(c.Owner, workload.Prefix+"manifests/StatefulSet/"+c.Namespace+"/")
	if !isOfSet || c.OwnerCreated == 0 {
		return nil
	}

	set := &metav1.ObjectMeta{Name: name, UID: kube.UID(c.Owner, c.OwnerCreated, "")}
	return metav1.NewControllerRef(set, appsv1.SchemeGroupVersion.WithKind("StatefulSet"))
}

func storageOf(size int64) corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceStorage: *resource.NewQuantity(size, resource.BinarySI)}
}

func modesOf(m workload.AccessModes) (modes []corev1.PersistentVolumeAccessMode) {
	for _, name := range m.Names() {
		modes = append(modes, corev1.PersistentVolumeAccessMode(name))
	}
	return modes
}

func claimFromRow(in *reading) (*kube.Object, error) {
	c := decodeOrZero[*workload.Claim](in.Row.Value)
	if c == nil {
		return nil, nil
	}

	spec := corev1.PersistentVolumeClaimSpec{AccessModes: modesOf(c.Modes), VolumeName: c.Volume}
	spec.Resources.Requests = storageOf(max(c.Size, 1))
	spec.DataSourceRef = referToSource(c.Source)
	if c.Class != "" { // Kubernetes has no claims without a size
		spec.StorageClassName = new(strings.TrimPrefix(c.Class, workload.NoClass))
	}

	if selector, err := clusterparts.ParseSelector(c.Selector); err == nil && c.Selector != "" {
		spec.Selector = decodeOrZero[*metav1.LabelSelector](kube.Encode(selector))
	}

	return kube.From(&corev1.PersistentVolumeClaim{Spec: spec}), nil
}

func completeClaim(in *reading, o *kube.Object) {
	c := decodeOrZero[workload.Claim](in.Row.Value)
	in.showDeletion(c.Status.Deleting)
	in.showProtection(c.Status.Volume != "" || hasDerivedVolume(c))
	showBinding(o, c)
	showProvisioner(o, c)
	mirrorDataSource(o)
	if class := c.Status.Class; c.Class == "" && class != "" && class != workload.NoClass {
		kube.SetField(o, class, "spec", "storageClassName")
	}

	status := corev1.PersistentVolumeClaimStatus{
		Phase:       corev1.ClaimBound,
		AccessModes: modesOf(c.Modes),
		Capacity:    storageOf(c.Size),
	}

	switch {
	case c.Status.Volume != "":
		row, _ := in.Get(keys.Volumes + c.Status.Volume)
		if v := decodeOrZero[workload.PersistentVolume](row.Value); v.Status.Claim == c.Key() {
			in.revision = max(in.revision, row.Mod)
			status.AccessModes = modesOf(v.Modes)
			status.Capacity = storageOf(v.Status.Size)
			if isProvisionedHere(v) {
				showBuiltInDriver(o, v.Driver, v.Node)
			}
		} else {
			status.Phase = corev1.ClaimLost
		}
	case c.Status.Node != "":
		showBuiltInDriver(o, workload.DirectoryDriver, c.Status.Node)
	case !hasDerivedVolume(c):
		status = corev1.PersistentVolumeClaimStatus{Phase: corev1.ClaimPending}
		if why := c.Status.Message; why != "" && c.Status.Provisioner == "" {
			status.Conditions = []corev1.PersistentVolumeClaimCondition{
				{Type: "Unbound", Status: corev1.ConditionTrue, Reason: "FailedBinding", Message: why},
			}
		}
	}

	o.Object["status"] = kube.From(&status).Object
}

// showDeletion is for rows that outlast their deletion. One from Go has no time, so that of the creation stands in.
func (in *reading) showDeletion(isDeleted bool) {
	if meta := &in.side.Metadata; isDeleted {
		meta.DeletionTimestamp = cmp.Or(meta.DeletionTimestamp,
			new(metav1.Unix(max(meta.CreationTimestamp.Unix(), 0), 0)))
	} else if len(meta.Finalizers) == 0 {
		meta.DeletionTimestamp, meta.DeletionGracePeriodSeconds = nil, nil
	}
}

func reclaimPolicy(deletes bool) corev1.PersistentVolumeReclaimPolicy {
	if deletes {
		return corev1.PersistentVolumeReclaimDelete
	}
	return corev1.PersistentVolumeReclaimRetain
}

func volumeFromRow(in *reading) (*kube.Object, error) {
	v := decodeOrZero[*workload.PersistentVolume](in.Row.Value)
	if v == nil {
		return nil, nil
	}

	meta := metav1.ObjectMeta{Labels: v.Labels}
	return kube.From(&corev1.PersistentVolume{ObjectMeta: meta, Spec: specOfVolume(v)}), nil
}

func specOfVolume(v *workload.PersistentVolume) corev1.PersistentVolumeSpec {
	spec := corev1.PersistentVolumeSpec{
		Capacity:                      storageOf(v.Size),
		AccessModes:                   modesOf(v.Modes),
		StorageClassName:              v.Class,
		MountOptions:                  v.MountOptions,
		PersistentVolumeReclaimPolicy: reclaimPolicy(v.DeleteWithClaim),
		NodeAffinity:                  affinityOf(v),
	}

	secret := func(use string) *corev1.SecretReference {
		if namespace, name, has := strings.Cut(v.Secrets[use], "/"); has {
			return &corev1.SecretReference{Namespace: namespace, Name: name}
		}
		return nil
	}

	switch {
	case v.NFS != nil:
		spec.NFS = &corev1.NFSVolumeSource{Server: v.NFS.Server, Path: v.NFS.Path, ReadOnly: v.NFS.ReadOnly}
	case v.Driver != "":
		spec.CSI = &corev1.CSIPersistentVolumeSource{
			Driver:                     v.Driver,
			VolumeHandle:               v.Handle,
			FSType:                     v.FSType,
			ReadOnly:                   v.ReadOnly,
			VolumeAttributes:           v.Attributes,
			ControllerPublishSecretRef: secret("controller-publish"),
			ControllerExpandSecretRef:  secret("controller-expand"),
			NodeStageSecretRef:         secret("node-stage"),
			NodePublishSecretRef:       secret("node-publish"),
			NodeExpandSecretRef:        secret("node-expand"),
		}
	case v.Local && spec.NodeAffinity != nil:
		spec.Local = &corev1.LocalVolumeSource{Path: v.Path}
	case v.Path != "":
		spec.HostPath = &corev1.HostPathVolumeSource{Path: v.Path, Type: new(corev1.HostPathType(v.PathType))}
	}

	return spec
}

func affinityOf(v *workload.PersistentVolume) *corev1.VolumeNodeAffinity {
	convert := func(all []clusterparts.Requirement) []corev1.NodeSelectorRequirement {
		return decodeOrZero[[]corev1.NodeSelectorRequirement](kube.Encode(all))
	}

	var terms []corev1.NodeSelectorTerm
	for _, t := range (workload.PersistentVolume{Node: v.Node, Nodes: v.Nodes}).ForScheduler().Nodes {
		terms = append(terms, corev1.NodeSelectorTerm{
			MatchExpressions: convert(t.Labels),
			MatchFields:      convert(t.Names),
		})
	}

	if terms == nil {
		return nil
	}

	return &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: terms}}
}

func referToClaim(key string) *corev1.ObjectReference {
	name := kube.ParseName(key)
	return &corev1.ObjectReference{
		APIVersion: "v1",
		Kind:       "PersistentVolumeClaim",
		Namespace:  name.Namespace,
		Name:       name.Name,
	}
}

func completeVolume(in *reading, o *kube.Object) {
	v := decodeOrZero[workload.PersistentVolume](in.Row.Value)
	in.showDeletion(v.Status.Removed)
	in.showProtection(v.Status.Phase == workload.VolumeBound)
	showOrigin(o, v)

	switch key := cmp.Or(v.Status.Claim, v.Claim); {
	case key == "":
		kube.SetField(o, nil, "spec", "claimRef")
	case key == keys.NoClaim() && in.Written != nil: // it is shown as it was written
	default:
		ref := referToClaim(key)

		// The claim goes in the transaction that releases the volume, so the view need not follow it.
		if claim, found := in.Get(keys.Claims + key); found && v.Status.Phase == workload.VolumeBound {
			ref.UID = kube.UID(claim.Key, claim.Create, "")
		} else if v.ClaimUID != "" && v.Status.ClaimCreated == 0 {
			ref.UID = types.UID(v.ClaimUID)
		} else if v.Status.Phase == workload.VolumeReleased || v.Status.Phase == workload.VolumeDeleting {
			ref.UID = kube.UID(keys.Claims+key, v.Status.ClaimCreated, "") // of no claim, if that is not known
		}

		kube.SetField(o, kube.From(ref).Object, "spec", "claimRef")
	}

	if v.Status.Phase == workload.VolumeDeleting {
		v.Status.Phase = workload.VolumeReleased
	}

	message := v.Status.Message
	o.Object["status"] = map[string]any{"phase": string(v.Status.Phase), "message": message}
}

// freeVolume makes a Released volume Available when a client removes its claimRef, or removes or changes the uid in it.
// For the table that takes a change of Claim, also if the volume is to stay reserved for the same name.
func freeVolume(v *view, tx *raftstore.Tx, c *kube.Change) error {
	refOf := func(o *kube.Object, member string) string { return kube.Field[string](o, "spec", "claimRef", member) }
	row, _ := v.tables.PersistentVolumes.GetTx(tx, c.Name.Name) // a new one has no phase
	if row.Value.Status.Phase != workload.VolumeReleased || refOf(c.New, "uid") == refOf(c.Old, "uid") {
		return nil
	}

	// The manifest follows, and changes Claim from the name that was shown, unless it keeps that.
	volume, shown := row.Value, cmp.Or(row.Value.Status.Claim, row.Value.Claim)
	if volume.Claim != "" {
		volume.Claim = ""
		if err := v.tables.PersistentVolumes.PutTx(tx, row.Key, volume); err != nil {
			return err
		}
	}

	volume.Claim = shown
	return v.tables.PersistentVolumes.PutTx(tx, row.Key, volume)
}

func classFromRow(in *reading) (*kube.Object, error) {
	c := decodeOrZero[*workload.StorageClass](in.Row.Value)
	if c == nil {
		return nil, nil
	}

	return objectOfClass(c), nil
}

func objectOfClass(c *workload.StorageClass) *kube.Object {
	class := &storagev1.StorageClass{
		ObjectMeta:           metav1.ObjectMeta{Name: c.Name},
		Provisioner:          cmp.Or(c.Provisioner, workload.DirectoryDriver),
		Parameters:           c.Parameters,
		MountOptions:         c.MountOptions,
		ReclaimPolicy:        new(reclaimPolicy(!c.Retain)),
		AllowVolumeExpansion: &c.Expandable,
		VolumeBindingMode:    new(storagev1.VolumeBindingWaitForFirstConsumer),
	}
	if c.Immediate {
		*class.VolumeBindingMode = storagev1.VolumeBindingImmediate
	}

	if c.Default {
		class.Annotations = map[string]string{defaultClass: "true"}
	}

	for _, t := range c.Nodes {
		var all []corev1.TopologySelectorLabelRequirement
		for _, r := range t.Labels {
			if r.Operator == clusterparts.OpIn { // a topology has no others
				all = append(all, corev1.TopologySelectorLabelRequirement{Key: r.Key, Values: r.Values})
			}
		}

		if all != nil {
			class.AllowedTopologies = append(class.AllowedTopologies, corev1.TopologySelectorTerm{
				MatchLabelExpressions: all,
			})
		}
	}

	return kube.From(class)
}
