package setview

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// annotationTemplate tells an earlier template from others that look the same.
const annotationTemplate = "clusterparts.github.io/template"

// template is one of a set's.
type template struct {
	workload.TemplateStatus
	revision raftstore.KV
	row      []byte       // the last version of the set's row that had it
	set      *kube.Object // of that row
}

// storedRevision is the part of a workload.Revision that the views need.
type storedRevision struct {
	kv            raftstore.KV
	Row, Manifest json.RawMessage
}

func (s *source) readRevision(hash string) (r storedRevision) {
	r.kv, _ = s.reader.Get(keys.Revisions + s.row.Key + "|" + hash)
	_ = json.Unmarshal(r.kv.Value, &r) // one that is missing has no Row
	return r
}

// readTemplate returns nil if it is not stored. Two templates look the same if they differ in what only Go can say, or
// by Set.RollOn. Then clients would take the older for the current one, and could not go back to it.
func (s *source) readTemplate(status workload.TemplateStatus) *template {
	r := s.readRevision(status.Hash)
	newest := s.newestTemplate().Hash

	t := &template{status, r.kv, r.Row, s.decodeRow(r.Row)}
	if s.templateOf(t.set) == nil {
		return nil
	}
	if status.Hash != newest && (s.isSet() || bytes.Equal(r.Manifest, s.readRevision(newest).Manifest)) {
		kube.SetField(t.set, status.Hash, append(s.templatePath(), "metadata", "annotations", annotationTemplate)...)
	}

	return t
}

// templateView has the objects that clients have stored, and under all other names the templates of some kinds, as
// NAME-HASH.
type templateView struct {
	stored   *kube.View
	derived  *kube.View // only for reading; it also has the templates whose names stored objects have taken
	owners   []*kind
	setOfKey func(kube.Reader, string) []kube.Name
	// encode completes the metadata, and returns the other members.
	encode func(*source, *template, *metav1.ObjectMeta) []byte
}

func addTemplates(
	t *kube.Type, encode func(*source, *template, *metav1.ObjectMeta) []byte, owners ...*kind,
) templateView {
	var prefixes []string
	for _, k := range owners {
		// A revision changes only with the status.
		outer := []string{"", keys.Statuses, storage.SidePrefix, storage.SidePrefix + keys.Revisions}
		prefixes = append(prefixes, k.prefixesBelow(outer...)...)
	}

	slices.Sort(prefixes)
	prefixes = slices.Compact(prefixes)
	v := templateView{stored: t.View, owners: owners, setOfKey: storage.NamesBelow(prefixes...), encode: encode}
	v.derived = &kube.View{
		Name:     "templates for " + t.View.Name,
		Prefixes: prefixes,
		Names:    v.listDerivedNames,
		Read:     v.readDerived,
	}

	t.View = &kube.View{
		Name:     t.View.Name + " and templates",
		Prefixes: slices.Concat(t.View.Prefixes, prefixes),
		Names:    v.listNames,
		Read:     v.readEntry,
		Write:    v.writeChange,
	}

	return v
}

func (v templateView) listNames(r kube.Reader, key string) []kube.Name {
	return append(v.stored.Names(r, key), v.listDerivedNames(r, key)...)
}

func (v templateView) listDerivedNames(r kube.Reader, key string) (names []kube.Name) {
	for _, set := range v.setOfKey(r, key) {
		set.Name, _, _ = strings.Cut(set.Name, "|") // the key of a revision ends with its hash
		for _, k := range v.owners {
			s, _ := k.readSource(r, set)
			for _, t := range s.status.Templates {
				names = append(names, kube.Name{Namespace: set.Namespace, Name: s.nameObjectOf(t)})
			}
		}
	}

	return names
}

// nameObjectOf returns the name of the ReplicaSet or ControllerRevision of a template.
func (s *source) nameObjectOf(t workload.TemplateStatus) string {
	return cmp.Or(t.ReplicaSet.Name, s.nameTemplate(t.Hash))
}

func (s *source) nameTemplate(hash string) string {
	if hash == "" {
		return ""
	}
	return s.name.Name + "-" + hash
}

func (s *source) findTemplate(hash string) (none workload.TemplateStatus) {
	for _, t := range s.status.Templates {
		if t.Hash == hash {
			return t
		}
	}
	return none
}

// findTemplate returns the set and the template that a name stands for, or a nil template.
func (v templateView) findTemplate(r kube.Reader, name kube.Name) (*source, *template) {
	set, hash, hasDash := strings.CutLast(name.Name, "-")
	if !hasDash {
		return nil, nil
	}

	for _, k := range v.owners {
		s, _ := k.readSource(r, kube.Name{Namespace: name.Namespace, Name: set})
		status := s.findTemplate(hash)
		if status.Hash == "" || status.Deleted || status.ReplicaSet.Name != "" {
			continue
		}

		if t := s.readTemplate(status); t != nil {
			return s, t
		}
	}

	return nil, nil
}

func (v templateView) readEntry(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	if e, err := v.stored.Read(r, name); e != nil || err != nil {
		return e, err
	}
	return v.readDerived(r, name)
}

func (v templateView) readDerived(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	s, t := v.findTemplate(r, name)
	if t == nil {
		return nil, nil
	}

	meta, members := v.deriveObject(s, t, name)
	side := storage.ReadSide(r, t.revision, name)
	meta.Labels = labels.Merge(side.Metadata.Labels, meta.Labels)
	meta.Annotations = labels.Merge(side.Metadata.Annotations, meta.Annotations)
	meta.ManagedFields = side.Metadata.ManagedFields

	revision := max(s.statusAt, side.Revision)
	if len(s.notes.Skips) > 0 { // they are in the set's side row, and can change the template's number
		revision = max(revision, s.side.Revision)
	}

	e := kube.NewEntry(meta, revision, members)
	e.Derived = true
	return e, nil
}

// deriveObject returns the metadata and the other members of a template's object, without what clients have added.
func (v templateView) deriveObject(s *source, t *template, name kube.Name) (*metav1.ObjectMeta, []byte) {
	meta := &metav1.ObjectMeta{
		Namespace:         name.Namespace,
		Name:              name.Name,
		UID:               kube.UID(s.row.Key, s.row.Create, t.Hash),
		Annotations:       t.set.GetAnnotations(),
		CreationTimestamp: metav1.NewTime(cmp.Or(t.Created, s.status.Started)),
		OwnerReferences:   []metav1.OwnerReference{*metav1.NewControllerRef(&s.side.Metadata, s.GroupVersionKind)},
	}

	return meta, v.encode(s, t, meta)
}

func asReplicaSet(s *source, t *template, meta *metav1.ObjectMeta) []byte {
	kube.SetField(t.set, t.Hash, "spec", "selector", "matchLabels", appsv1.DefaultDeploymentUniqueLabelKey)
	kube.SetField(t.set, t.Hash, "spec", "template", "metadata", "labels", appsv1.DefaultDeploymentUniqueLabelKey)
	spec := kube.As[appsv1.Deployment](t.set).Spec
	meta.Generation = 1
	meta.Labels = spec.Template.Labels
	meta.Annotations = labels.Merge(meta.Annotations, s.annotateReplicaSet(t.TemplateStatus))

	return kube.Encode(map[string]any{
		"apiVersion": "apps/v1", "kind": "ReplicaSet",
		"spec": appsv1.ReplicaSetSpec{
			Replicas:        new(int32(t.Replicas)),
			MinReadySeconds: spec.MinReadySeconds,
			Selector:        spec.Selector,
			Template:        spec.Template,
		},
		"status": appsv1.ReplicaSetStatus{
			ObservedGeneration:   1,
			Replicas:             int32(t.Active),
			FullyLabeledReplicas: int32(t.Active),
			ReadyReplicas:        int32(t.Ready),
			AvailableReplicas:    int32(t.Available),
			Conditions:           s.describeFailure(s.refusalOf(t.TemplateStatus)),
		},
	})
}

// annotateReplicaSet returns what Kubernetes' controller of Deployments writes on the ReplicaSet of a template.
func (s *source) annotateReplicaSet(t workload.TemplateStatus) labels.Set {
	annotations := labels.Set{
		annotationRevision:                          strconv.Itoa(t.Number),
		"deployment.kubernetes.io/desired-replicas": strconv.Itoa(s.status.Replicas),
		"deployment.kubernetes.io/max-replicas":     strconv.Itoa(s.status.Memory.Ceiling),
	}
	if t.Earlier != "" {
		annotations["deployment.kubernetes.io/revision-history"] = t.Earlier
	}
	return annotations
}

func asControllerRevision(s *source, t *template, meta *metav1.ObjectMeta) []byte {
	pod := &kube.Object{Object: kube.Field[map[string]any](t.set, "spec", "template")}
	label := appsv1.DefaultDaemonSetUniqueLabelKey
	if s.Kind == "StatefulSet" {
		label = "controller.kubernetes.io/hash"
	} else {
		metav1.SetMetaDataAnnotation(meta, appsv1.DeprecatedTemplateGeneration, strconv.Itoa(cmp.Or(t.First, t.Number)))
	}

	meta.Labels = labels.Merge(pod.GetLabels(), labels.Set{label: t.Hash})
	pod.Object["$patch"] = "replace"
	members, _ := json.Marshal(map[string]any{
		// kubectl compares the bytes of data with its own, which have escapes for HTML.
		"apiVersion": "apps/v1",
		"kind":       "ControllerRevision",
		"revision":   s.showRevision(t.Number),
		"data":       map[string]any{"spec": map[string]any{"template": pod.Object}},
	})

	return members
}
