package setview

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	manifestPrefix = workload.Prefix + "manifests/"
	setPrefix      = workload.Prefix + "sets/"
)

// ownAnnotations are what the server tells package workload in a manifest. No client sees them, so none can drop them.
var ownAnnotations = []string{
	workload.AnnotationAdmitPods, workload.AnnotationAdoptable, keys.AnnotationManagedElsewhere,
	keys.AnnotationKeptUID,
}

// hasAnnotation reports whether a manifest has one of ownAnnotations.
func hasAnnotation(manifest []byte, name string) bool {
	var head struct {
		Metadata struct{ Annotations map[string]string }
	}
	return keys.MayMention(manifest, name) && json.Unmarshal(manifest, &head) == nil &&
		head.Metadata.Annotations[name] == "true"
}

// addOwnAnnotations is for a manifest that a change writes.
func (s *source) addOwnAnnotations(row *kube.Object, c *kube.Change) {
	if !s.hasPods() {
		return
	}

	kube.SetField(row, "true", "metadata", "annotations", workload.AnnotationAdmitPods)
	if s.isAdoptable(c.New) {
		kube.SetField(row, "true", "metadata", "annotations", workload.AnnotationAdoptable)
	}
	if uid := s.keptUID(); uid != "" {
		kube.SetField(row, uid, "metadata", "annotations", keys.AnnotationKeptUID)
	}

	// A Job that an earlier version has begun to run goes on.
	if s.isManagedElsewhere() || c.Old == nil && namesOtherManager(c.New) {
		kube.SetField(row, "true", "metadata", "annotations", keys.AnnotationManagedElsewhere)
	}
}

// AdmitsPods reports whether each pod that the set of a change creates from now on will pass admission.
func AdmitsPods(tx *raftstore.Tx, c *kube.Change) bool {
	if row, err := tx.Get(setPrefix + c.Name.String()); err == nil {
		var set struct{ AdmitPods bool }
		if json.Unmarshal(row.Value, &set) != nil || !set.AdmitPods {
			return false
		}
	}
	return true
}

// MarkEarlierRows turns admission on for the manifests that the API server of an earlier release has written, and then
// for the jobs of such CronJobs. One pass is enough, since no running node writes such rows.
//
// stored: v0.3.0
func (v *Views) MarkEarlierRows(ctx context.Context, store *raftstore.Store) error {
	for row, err := range store.Range(ctx, raftstore.Range{Prefix: manifestPrefix}) {
		if err != nil {
			return err
		}

		k, name := v.findKind(row.Key)
		if k == nil || hasAnnotation(row.Value, workload.AnnotationAdmitPods) {
			continue
		}

		_, err = store.Update(ctx, func(tx *raftstore.Tx) error { return k.markManifest(tx, name) })
		if err != nil {
			return fmt.Errorf("turning on admission for %s: %w", row.Key, err)
		}
	}

	return v.markEarlierJobs(ctx, store)
}

// findKind returns the kind with pods and the name that the store key of a manifest stands for, or nil.
func (v *Views) findKind(rowKey string) (*kind, kube.Name) {
	for _, k := range v.withPods {
		if name, isOfKind := strings.CutPrefix(rowKey, k.table.Prefix); isOfKind {
			return k, kube.ParseName(name)
		}
	}
	return nil, kube.Name{}
}

// markManifest changes nothing else in the row, so that no newer rule can refuse the row, and no pod is replaced.
func (k *kind) markManifest(tx *raftstore.Tx, name kube.Name) error {
	s, exists := k.readSource(kube.TxReader{Tx: tx}, name)
	isOfAPI := exists && !s.isSet() && s.side.Revision != 0 && s.side.Puts == s.row.Version
	if !isOfAPI || hasAnnotation(s.row.Value, workload.AnnotationAdmitPods) {
		return nil
	}

	shown := s.describeEntry().Object()
	row, err := kube.Decode(s.row.Value)
	if shown == nil || err != nil {
		return nil //nolint:nilerr // a row that cannot be shown has no client
	}

	kube.SetField(row, "true", "metadata", "annotations", workload.AnnotationAdmitPods)
	if s.isScalable() { // any write ends the number that an autoscaler has left
		kube.SetField(row, kube.Field[any](shown, "spec", "replicas"), "spec", "replicas")
	}

	tx.Put(s.row.Key, kube.Encode(row.Object), raftstore.OnLease(s.row.Lease))
	return s.putSide(tx, &kube.Change{Type: k.Type, Name: name, Old: shown, New: shown})
}

// isWaitingJob reports whether the row is a job that a CronJob has planned, and that is no object yet.
func (s *source) isWaitingJob() bool {
	return s.isSet() && AwaitsAdmission(s.row.Value)
}

// AwaitsAdmission reports whether a row of Tables.Sets is a job that awaits admission.
func AwaitsAdmission(row []byte) bool {
	var set workload.Set
	return keys.MayMention(row, workload.AnnotationAwaitsAdmission) && json.Unmarshal(row, &set) == nil &&
		set.AwaitsAdmission()
}

// DraftJob returns the row of a job that awaits admission, and what Kubernetes' controller would post. It returns a nil
// object for any other row.
func (v *Views) DraftJob(r kube.Reader, name kube.Name) (raftstore.KV, *kube.Object) {
	s := v.readPlannedJob(r, name)
	if !s.isWaitingJob() {
		return s.row, nil
	}

	o := s.decodeRow(s.row.Value)
	if o != nil {
		kube.SetField(o, nil, "metadata", "annotations", workload.AnnotationAwaitsAdmission)
	}
	return s.row, o
}

// readPlannedJob leaves out the status, whose changes would fail a transaction.
func (v *Views) readPlannedJob(r kube.Reader, name kube.Name) *source {
	row, _ := r.Get(setPrefix + name.String())
	return &source{kind: v.jobs, reader: r, name: name, row: row}
}

// RefuseJobTx says why a job is not admitted. Errors: raftstore.ErrConflict if the row has changed.
func (v *Views) RefuseJobTx(tx *raftstore.Tx, row raftstore.KV, why string) error {
	return v.jobs.editPlannedJob(tx, row.Key, row.Mod, func(set *workload.Set) error {
		set.Annotations[workload.AnnotationAwaitsAdmission] = fmt.Sprintf("%.1000s", why)
		return nil
	})
}

func (k *kind) editPlannedJob(
	tx *raftstore.Tx, rowKey string, seen raftstore.Revision, edit func(*workload.Set) error,
) error {
	if row, _ := tx.Get(rowKey); row.Mod != seen {
		return fmt.Errorf("%s has changed during its admission: %w", rowKey, raftstore.ErrConflict)
	}
	return k.sets.UpdateTx(tx, strings.TrimPrefix(rowKey, setPrefix), edit)
}

// admitJob writes into the row of a waiting job what admission has changed, and lets the job start.
func (v *Views) admitJob(tx *raftstore.Tx, c *kube.Change) error {
	s := v.readPlannedJob(kube.TxReader{Tx: tx}, c.Name)
	err := s.editPlannedJob(tx, setPrefix+c.Name.String(), c.Planned, func(set *workload.Set) (err error) {
		before := kube.Encode(s.trimToRow(s.decodeRow(s.row.Value)).Object)
		*set, _, err = changeSet(*set, before, kube.Encode(s.trimToRow(c.New).Object))
		delete(set.Annotations, workload.AnnotationAwaitsAdmission)
		return err
	})

	if err != nil {
		return err
	}

	return s.putSide(tx, c)
}

// DraftClaim returns what Kubernetes' controller would post for a new claim of a StatefulSet's pod. It returns nil
// unless the StatefulSet is a manifest.
func (v *Views) DraftClaim(r kube.Reader, pod *workload.Pod, claimName string) *kube.Object {
	k, name := v.findKind(pod.Owner)
	if k != v.statefulSets {
		return nil
	}

	s := &source{kind: k, reader: r, name: name}
	s.row, _ = r.Get(pod.Owner)
	set := kube.As[appsv1.StatefulSet](s.decodeRow(s.row.Value))
	if set == nil || set.Spec.Selector == nil {
		return nil
	}

	i := slices.IndexFunc(set.Spec.VolumeClaimTemplates, func(t corev1.PersistentVolumeClaim) bool {
		return t.Name+"-"+pod.Name == claimName
	})
	if i < 0 {
		return nil
	}

	template := &set.Spec.VolumeClaimTemplates[i]
	return kube.From(&corev1.PersistentVolumeClaim{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PersistentVolumeClaim"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace:   pod.Namespace,
			Name:        claimName,
			Labels:      labels.Merge(template.Labels, set.Spec.Selector.MatchLabels),
			Annotations: template.Annotations,
			Finalizers:  template.Finalizers,
		},
		Spec: template.Spec,
	})
}

// withoutWaitingPods returns a status as Kubernetes would have it, where a pod does not exist before it is admitted.
func withoutWaitingPods(s workload.Status) workload.Status {
	s.Active -= s.Waiting
	s.Pending -= s.Waiting
	for i := range s.Templates {
		t := &s.Templates[i]
		t.Active -= t.Waiting
		if i == len(s.Templates)-1 {
			s.Updated = max(s.Updated-t.Waiting, 0)
		}
	}

	return s
}
