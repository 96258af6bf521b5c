package setview

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/clientstatus"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const annotationRevision = "deployment.kubernetes.io/revision"

// templateCounters are the annotations that have the number of the newest template, by kind.
var templateCounters = map[string]string{
	"Deployment": annotationRevision,
	"DaemonSet":  appsv1.DeprecatedTemplateGeneration,
}

// source is what the store has of one object.
type source struct {
	*kind
	reader      kube.Reader
	name        kube.Name
	row, hidden raftstore.KV

	status   workload.Status    // of a kind with pods
	report   keys.Report        // of another
	statusAt raftstore.Revision // 0 until the leader has seen the row

	side  storage.Side
	notes notes

	adoption *adoption // nil unless a Deployment has adopted this ReplicaSet
}

// notes are the Rest of a side row.
type notes struct {
	// SpecPuts is the row's KV.Version from which on it has had the side row's generation. Until the leader has seen
	// that, Observed is the observed generation.
	SpecPuts uint64 `json:"specPuts,omitempty"`
	Observed int64  `json:"observed,omitempty"`
	// Status is what a client has written, when the cluster's own status had the revision StatusAt.
	Status   json.RawMessage    `json:"status,omitempty"`
	StatusAt raftstore.Revision `json:"statusAt,omitempty"`
	// Skips are the gaps in the numbers of the set's ControllerRevisions.
	Skips []revisionSkip `json:"skips,omitempty"`
}

// findRows returns the older of a manifest and a Set, and the other. One that is missing has no Key.
func (k *kind) findRows(r kube.Reader, name kube.Name) (shown, hidden raftstore.KV) {
	manifest, hasManifest := r.Get(k.table.Prefix + name.String())
	if k.sets == nil {
		return manifest, hidden
	}

	var head struct{ Kind string }
	switch set, hasSet := r.Get(k.sets.Prefix() + name.String()); {
	case !hasSet || json.Unmarshal(set.Value, &head) != nil || cmp.Or(head.Kind, "Deployment") != k.Kind:
		return manifest, hidden
	case hasManifest && manifest.Create <= set.Create:
		return manifest, set
	default:
		return set, manifest
	}
}

func (k *kind) readSource(r kube.Reader, name kube.Name) (_ *source, exists bool) {
	s := &source{kind: k, reader: r, name: name}
	s.row, s.hidden = k.findRows(r, name)
	if s.row.Key == "" {
		return s, false
	}

	s.side = storage.ReadSide(r, s.row, name)
	_ = json.Unmarshal(s.side.Rest, &s.notes) // there may be none
	if uid := s.keptUID(); uid != "" {
		s.side.Metadata.UID = types.UID(uid)
	}

	var into any = &s.report
	if k.hasPods() {
		into = &s.status
	}

	kv, _ := r.Get(k.statusPrefix + s.row.Key)
	err := json.Unmarshal(kv.Value, into)
	isDryRun := s.row.Mod == 0
	isOfRow := cmp.Or(s.status.Created, s.report.Created) == s.row.Create // and not of an earlier row with the key
	if err == nil && (isDryRun || isOfRow) {
		s.statusAt = kv.Mod
	} else {
		s.status, s.report = workload.Status{}, keys.Report{}
	}

	s.status = withoutWaitingPods(s.status)
	s.adoption = s.findAdoption()
	return s, true
}

func (s *source) isSet() bool { return s.sets != nil && strings.HasPrefix(s.row.Key, s.sets.Prefix()) }

// uid is also right in a dry run, whose row has no revisions.
func (s *source) uid() types.UID {
	return kube.UID(s.row.Key, cmp.Or(s.row.Create, s.status.Created), "")
}

// keptUID is empty unless the object is a ReplicaSet that a Deployment has left behind.
func (s *source) keptUID() string {
	if s.Kind != "ReplicaSet" {
		return ""
	}
	return keys.KeptUID(s.row.Value)
}

func (k *kind) readEntry(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	s, exists := k.readSource(r, name)
	if !exists || s.isWaitingJob() {
		return nil, nil
	}
	return s.describeEntry(), nil
}

// describeEntry returns nil if the row cannot be shown.
func (s *source) describeEntry() *kube.Entry {
	o := s.decodeRow(s.row.Value)
	if o == nil {
		return nil
	}

	ownStatusAt := s.statusAt
	if s.adoption != nil {
		s.showAdoption(o)
		o.SetOwnerReferences(s.derivedOwners())
	}

	status := s.describeStatus(o)
	if written, err := kube.Decode(s.notes.Status); err == nil {
		s.overlayStatus(status, written, s.notes.StatusAt == ownStatusAt || s.isManagedElsewhere())
	}
	o.Object["status"] = status.Object

	revision := max(s.row.Mod, s.statusAt, s.side.Revision)
	return kube.NewEntry(s.describeMeta(o), revision, kube.Encode(kube.Without(o, "metadata")))
}

// decodeRow returns a version of the row as a normalized object without a status, or nil.
func (s *source) decodeRow(data []byte) *kube.Object {
	var set workload.Set
	switch {
	case s.isSet():
		if json.Unmarshal(data, &set) != nil {
			return nil
		}
		data, _ = workload.ToManifest(s.name.String(), set) // nothing does not decode
	case s.Kind == "PodDisruptionBudget":
		data = s.encodeBudget()
	}

	written, err := kube.Decode(data)
	if err != nil {
		return nil
	}

	kube.HideStandIns(written)
	o := s.trimToRow(written) // the owners and finalizers of an exported manifest are those of another cluster
	switch {
	case written.GetAPIVersion() == "autoscaling/v1":
		upgradeAutoscaler(o)
	case s.Kind == "Job":
		s.selectJobPods(o)
		o.SetOwnerReferences(s.findCronJob(set))
	case s.isScalable():
		s.showScaledReplicas(o)
	}

	if _, err := s.Normalize(o); err != nil {
		return nil
	}

	return o
}

// trimToRow returns a copy of those parts of an object that belong in its row.
func (s *source) trimToRow(o *kube.Object) *kube.Object {
	row := s.Empty()
	row.SetNamespace(s.name.Namespace)
	row.SetName(s.name.Name)
	kube.SetField(row, o.Object["spec"], "spec")
	annotations := o.GetAnnotations()
	delete(annotations, corev1.LastAppliedConfigAnnotation)

	for _, name := range ownAnnotations {
		delete(annotations, name)
	}

	if counter, counts := templateCounters[s.Kind]; counts {
		delete(annotations, counter)
	}

	if len(annotations) > 0 {
		row.SetAnnotations(annotations)
	}

	row.SetLabels(o.GetLabels())
	return row
}

// showScaledReplicas gives the spec the number that is in effect, since Kubernetes' autoscaler writes it there.
func (s *source) showScaledReplicas(o *kube.Object) {
	written := kube.Field[any](o, "spec", "replicas")
	isInEffect := s.status.Observed == s.row.Mod || written == nil || s.isAutoscaled() && written != int64(0)
	if (isInEffect || s.isPool(o)) && len(s.status.Templates) > 0 && s.status.Retirement == "" {
		kube.SetField(o, int64(s.status.Replicas), "spec", "replicas")
	}
}

func (s *source) isAutoscaled() bool { return !s.status.Memory.Evaluated.IsZero() }

func (s *source) describeMeta(o *kube.Object) *metav1.ObjectMeta {
	meta := new(s.side.Metadata)
	meta.Labels = o.GetLabels()
	meta.Annotations = labels.Merge(o.GetAnnotations(), meta.Annotations)

	meta.Generation = s.generationAt(s.row.Version)
	number := s.newestTemplate().Number
	if s.Kind == "DaemonSet" { // which has the annotation from its creation on
		number = max(number, 1)
	}
	if counter, counts := templateCounters[s.Kind]; counts && number > 0 {
		meta.Annotations[counter] = strconv.Itoa(number)
	}

	for _, owner := range o.GetOwnerReferences() {
		isSame := func(other metav1.OwnerReference) bool { return other.UID == owner.UID }
		if !slices.ContainsFunc(meta.OwnerReferences, isSame) {
			meta.OwnerReferences = append(meta.OwnerReferences, owner)
		}
	}

	if meta.CreationTimestamp.IsZero() {
		meta.CreationTimestamp.Time = cmp.Or(s.status.Started, s.report.Started)
		if s.Kind == "Job" { // which starts again after a pause
			meta.CreationTimestamp.Time = cmp.Or(s.firstPlanned(), s.status.Started)
		}
	}

	return meta
}

func (s *source) newestTemplate() (t workload.TemplateStatus) {
	if n := len(s.status.Templates); n > 0 {
		t = s.status.Templates[n-1]
	}
	return t
}

// generationAt counts each write from Go, since nothing tells whether that has changed the spec.
func (s *source) generationAt(puts uint64) int64 {
	return s.side.Metadata.Generation + int64(max(puts, s.side.Puts)-s.side.Puts)
}

func (s *source) observedGeneration() int64 {
	seen := cmp.Or(s.status.Puts, s.report.Puts)
	// stored: v0.2.0
	if s.row.Mod != 0 && s.status.Observed == s.row.Mod { // a leader of an earlier release writes only this
		seen = s.row.Version
	}
	if seen < s.notes.SpecPuts {
		return s.notes.Observed
	}
	return s.generationAt(seen)
}

func (s *source) describeStatus(o *kube.Object) *kube.Object {
	if s.statusAt == 0 || s.isManagedElsewhere() {
		return &kube.Object{Object: kube.Field[map[string]any](kube.From(s.New()), "status")}
	}
	return kube.From(s.describe(s, o))
}

// overlayStatus adds to the cluster's status what a client has written.
func (k *kind) overlayStatus(status, written *kube.Object, isCurrent bool) {
	kube.SetField(status, written.Object["disruptedPods"], "disruptedPods") // the cluster never writes this field
	clientstatus.Untyped(k.conditions...).Overlay(&status.Object, &written.Object, isCurrent)
}
