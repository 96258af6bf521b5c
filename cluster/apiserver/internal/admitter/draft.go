package admitter

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/classes"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// draft is a row that awaits admission, with the object that Kubernetes' controller would post.
type draft struct {
	row    raftstore.KV
	change *kube.Change
	claims []draftClaim // that are to exist first
	// refuse writes the reason into the row. shownRefusal is the reason that the row has, if that is known.
	refuse       func(tx *raftstore.Tx, why string) error
	shownRefusal string

	refusal error
}

func (d *draft) lacksClaims() bool {
	return slices.ContainsFunc(d.claims, func(claim draftClaim) bool { return claim.change != nil })
}

// draftClaim is one of a pod's new claims.
type draftClaim struct {
	key    string       // of its row
	change *kube.Change // nil if the claim exists
	// isFromGo means that the claim may have more than its object can say. Admission then only judges the object, and
	// the claim is created with the pod.
	isFromGo bool
}

// controllers are the accounts that create pods in Kubernetes, by the kind of the pod's owner. Policies name them.
var controllers = map[string]string{
	"ReplicaSet":            "replicaset-controller",
	"ReplicationController": "replication-controller",
	"StatefulSet":           "statefulset-controller",
	"DaemonSet":             "daemon-set-controller",
	"Job":                   "job-controller",
}

// readDraft returns nil unless the row awaits admission.
func (a *admitter) readDraft(r kube.Reader, pods *podview.Drafter, key string) *draft {
	if name, isPod := strings.CutPrefix(key, keys.Pods); isPod {
		return a.draftPod(r, pods, kube.ParseName(name))
	}
	return a.draftJob(r, kube.ParseName(strings.TrimPrefix(key, a.Tables.Sets.Prefix())))
}

func newChange(t *kube.Type, o *kube.Object, row raftstore.KV, controller string) *kube.Change {
	return &kube.Change{
		Options: kube.Options{User: admission.Controller(controller)},
		Type:    t,
		Name:    kube.NameOf(o),
		New:     o,
		Planned: row.Mod,
	}
}

func (a *admitter) draftPod(r kube.Reader, pods *podview.Drafter, name kube.Name) *draft {
	planned := pods.Draft(r, name)
	if planned == nil {
		return nil
	}

	controller, isKnown := controllers[planned.Object.GetOwnerReferences()[0].Kind]
	if !isKnown { // the owner is a row of the application's
		controller = controllers[strings.Replace(string(planned.Pod.Origin.Kind), "Deployment", "ReplicaSet", 1)]
	}

	d := &draft{
		row:          planned.Row,
		change:       newChange(a.Types.Kind("", "Pod"), planned.Object, planned.Row, controller),
		shownRefusal: planned.Pod.Status.Message,
		refuse: func(tx *raftstore.Tx, why string) error {
			return a.Tables.Pods.RefuseTx(tx, name.String(), planned.Row.Mod, why)
		},
	}

	d.change.Draft = planned.Original

	for _, claim := range planned.Pod.Status.NewClaims {
		next := draftClaim{key: keys.Claims + claim.Key()}
		if _, exists := r.Get(next.key); !exists {
			o := a.Sets.DraftClaim(r, planned.Pod, claim.Name)
			next.isFromGo = o == nil
			if next.isFromGo {
				o = describeClaim(r, claim)
			}
			next.change = newChange(a.Types.Kind("", "PersistentVolumeClaim"), o, raftstore.KV{}, controller)
		}

		d.claims = append(d.claims, next)
	}

	return d
}

// describeClaim returns as much of a claim from Go as admission judges.
func describeClaim(r kube.Reader, c workload.Claim) *kube.Object {
	claim := &corev1.PersistentVolumeClaim{}
	claim.APIVersion, claim.Kind = "v1", "PersistentVolumeClaim"
	claim.Namespace, claim.Name = c.Namespace, c.Name

	spec := &claim.Spec
	spec.VolumeName = c.Volume
	spec.Resources.Requests = corev1.ResourceList{
		corev1.ResourceStorage: *resource.NewQuantity(max(c.Size, 1), resource.BinarySI),
	}
	for _, mode := range c.Modes.Names() {
		spec.AccessModes = append(spec.AccessModes, corev1.PersistentVolumeAccessMode(mode))
	}

	// What admission fills in does not reach this claim, so admission has to see the binder's choice.
	if c.Class == "" && c.Volume == "" {
		c.Class = classes.NewStorage(r).FirstDefault
	}
	if c.Class != "" {
		spec.StorageClassName = new(strings.TrimPrefix(c.Class, workload.NoClass))
	}

	return kube.From(claim)
}

func (a *admitter) draftJob(r kube.Reader, name kube.Name) *draft {
	row, o := a.Sets.DraftJob(r, name)
	if o == nil {
		return nil
	}

	change := newChange(a.Types.Kind("batch", "Job"), o, row, "cronjob-controller")
	change.Draft = o.DeepCopy()

	return &draft{
		row:    row,
		change: change,
		refuse: func(tx *raftstore.Tx, why string) error { return a.Sets.RefuseJobTx(tx, row, why) },
	}
}
