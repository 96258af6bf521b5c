package podview

import (
	"cmp"
	"encoding/json"
	"path"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

type templateKey struct {
	owner, hash string
	created     raftstore.Revision
}

// template is what the pods of one revision of a set have in common. It is not modified.
type template struct {
	meta       metav1.ObjectMeta // what Kubernetes' controller would add
	finalizers []string
	spec       corev1.PodSpec
	shown      shownSpec
	number     int                // of the revision
	version    raftstore.Revision // of the revision's row
	// isGone means that the revision is not stored, so that only meta is known. A revision goes with its set, while the
	// last pods stop. An adopted pod may never have had one.
	isGone bool
}

func (v *view) findTemplate(r kube.Reader, p *workload.Pod) *template {
	key := templateKey{p.Owner, p.Origin.Template, p.Origin.Created}
	t, known := v.templates.get(key)
	row, found := r.Get(keys.Revisions + p.Owner + "|" + p.Origin.Template)
	if known && (!found || row.Mod == t.version) {
		return t
	}

	var revision workload.Revision
	if json.Unmarshal(row.Value, &revision) != nil {
		return &template{meta: v.describeOwner(r, p, workload.ReplicaSetRef{}), isGone: true}
	}

	var written struct{ Metadata struct{ Finalizers []string } }
	_ = json.Unmarshal(revision.Manifest, &written) // a set from Go has no manifest

	revision.Pod.Restart = p.Restart // a Job has another default
	t = &template{
		meta:       v.describeOwner(r, p, revision.ReplicaSet),
		finalizers: written.Metadata.Finalizers,
		spec:       v.completeSpec(revision.Manifest, &revision.Pod),
		number:     revision.Number,
		version:    row.Mod,
	}

	t.shown = showSpec(t.spec)
	v.templates.put(key, t, 4*len(t.shown.JSON))
	return t
}

func hasIndex(p *workload.Pod) bool {
	return p.Origin.Kind == workload.StatefulSet ||
		p.Origin.Kind == workload.Job && p.Labels[workload.LabelPodIndex] != ""
}

func (t *template) specOf(p *workload.Pod) shownSpec {
	if !hasIndex(p) {
		return t.shown
	}
	return showSpec(t.indexedSpec(p))
}

func (t *template) indexedSpec(p *workload.Pod) corev1.PodSpec {
	spec := t.spec
	if name := path.Base(p.Owner) + "-" + strconv.Itoa(p.Origin.Index); len(validation.IsDNS1123Label(name)) == 0 {
		spec.Hostname = name
	}
	if p.Origin.Kind != workload.StatefulSet {
		return spec
	}

	spec.Subdomain = p.Service
	spec.Volumes = slices.Clone(spec.Volumes)
	for _, claim := range slices.Backward(p.Claims) {
		// The row lacks a volume that a claim template replaces. Admission must see all that the row has.
		name, isOwn := strings.CutSuffix(claim, "-"+p.Name)
		if isOwn && !slices.ContainsFunc(p.Volumes, func(v workload.Volume) bool { return v.Name == name }) {
			source := corev1.VolumeSource{
				PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: claim},
			}
			others := slices.DeleteFunc(spec.Volumes, func(v corev1.Volume) bool {
				return v.Name == name || v.Name == claim && v.PersistentVolumeClaim != nil
			})
			spec.Volumes = slices.Insert(others, 0, corev1.Volume{Name: name, VolumeSource: source})
		}
	}

	return spec
}

const manifestPrefix = workload.Prefix + "manifests/"

// describeOwner returns what Kubernetes' controller adds to a pod. adopted is the ReplicaSet of the pod's template, if
// a Deployment has adopted one.
func (v *view) describeOwner(r kube.Reader, p *workload.Pod, adopted workload.ReplicaSetRef) (meta metav1.ObjectMeta) {
	name := path.Base(p.Owner)
	hash := p.Origin.Template
	uid := kube.UID(p.Owner, p.Origin.Created, "")

	owner := metav1.OwnerReference{
		APIVersion:         "apps/v1",
		Kind:               string(p.Origin.Kind),
		Name:               name,
		UID:                uid,
		Controller:         new(true),
		BlockOwnerDeletion: new(true),
	}
	if rest, isManifest := strings.CutPrefix(p.Owner, manifestPrefix); isManifest {
		owner.Kind, _, _ = strings.Cut(rest, "/")
	}

	switch owner.Kind {
	case "Deployment":
		owner.Kind = "ReplicaSet"
		owner.Name = name + "-" + hash
		owner.UID = kube.TemplateUID(p.Owner, p.Origin.Created, hash, adopted)
		if adopted.Name != "" {
			owner.Name = adopted.Name
			hash = adopted.HashLabel
		}

		if hash != "" {
			meta.Labels = map[string]string{appsv1.DefaultDeploymentUniqueLabelKey: hash}
		}
	case "ReplicaSet":
		if row, _ := r.Get(p.Owner); row.Create == p.Origin.Created {
			owner.UID = cmp.Or(types.UID(keys.KeptUID(row.Value)), uid)
		}
	case "ReplicationController":
		owner.APIVersion = "v1"
	case "StatefulSet":
		if revision := name + "-" + hash; len(revision) <= validation.LabelValueMaxLength {
			meta.Labels = map[string]string{appsv1.ControllerRevisionHashLabelKey: revision}
		}
	case "DaemonSet":
		meta.Labels = map[string]string{appsv1.ControllerRevisionHashLabelKey: hash}
	case "Job":
		owner.APIVersion = "batch/v1"
		meta.Labels = map[string]string{
			batchv1.ControllerUidLabel: string(uid),
			"controller-uid":           string(uid),
			batchv1.JobNameLabel:       name,
			"job-name":                 name,
		}
	}

	if !strings.HasPrefix(p.Owner, workload.Prefix) {
		kind := kube.UnservedOwner
		for prefix, served := range v.owners {
			if strings.HasPrefix(p.Owner, prefix) {
				kind = served
			}
		}

		owner.APIVersion = kind.GroupVersion().String()
		owner.Kind = kind.Kind
		owner.Name = name
		owner.UID = uid
	}

	meta.GenerateName = strings.TrimRight(owner.Name[:min(len(owner.Name), 252)], ".") + "-"
	meta.OwnerReferences = []metav1.OwnerReference{owner}
	return meta
}

func (s *stored) metaOfSet() (meta metav1.ObjectMeta) {
	if s.template == nil {
		return meta
	}
	if s.written.HasAllLabels {
		return metav1.ObjectMeta{OwnerReferences: s.template.meta.OwnerReferences}
	}

	meta = s.template.meta
	meta.GenerateName = s.findGenerateName()
	if s.Origin.Kind == workload.Job && hasIndex(s.Pod) {
		meta.Annotations = map[string]string{batchv1.JobCompletionIndexAnnotation: strconv.Itoa(s.Origin.Index)}
		meta.Labels = union(meta.Labels, meta.Annotations)
	}
	return meta
}

// findGenerateName returns the owner's whole name for a pod whose name is not generated.
func (s *stored) findGenerateName() string {
	index := -1
	if hasIndex(s.Pod) {
		index = s.Origin.Index
	}

	prefix := keys.GenerateName(s.template.meta.OwnerReferences[0].Name, index)
	if rest, found := strings.CutPrefix(s.Name, prefix); found && len(rest) == keys.GeneratedLength {
		return prefix
	}
	return s.template.meta.GenerateName
}
