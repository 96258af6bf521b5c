package setview

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (k *kind) writeChange(tx *raftstore.Tx, c *kube.Change) error {
	s, exists := k.readSource(kube.TxReader{Tx: tx}, c.Name)
	if s.hidden.Key != "" {
		c.Warnings.Addf("%s", describeHidden(s.hidden))
	}

	switch {
	case exists && c.Old == nil:
		return c.Forbid("the row %s has this name, and cannot be shown since it is invalid", s.row.Key)
	case c.Remove && s.isSet():
		tx.Delete(storage.SidePrefix + s.row.Key)
		return k.sets.DeleteTx(tx, c.Name.String())
	case c.Remove:
		tx.Delete(storage.SidePrefix + s.row.Key)
		return k.table.DeleteTx(tx, c.Name.Namespace, c.Name.Name)
	case !exists:
		s.row.Key = k.table.Prefix + c.Name.String()
	}

	if s.hasPods() {
		if err := Retire(tx, c, s.row.Key, s.status.Retirement); err != nil {
			return err
		}
	}

	// Putting the row makes the leader write its status again, as Kubernetes' controllers correct theirs.
	isStatusWrong := c.Subresource == "status" && s.noteStatus(c)
	row := s.trimToRow(c.New)
	if !exists || isStatusWrong || !reflect.DeepEqual(row, s.trimToRow(c.Old)) {
		if err := s.putRow(tx, c, row); err != nil {
			return err
		}
	}

	return s.putSide(tx, c)
}

// Retire tells the leader of a deletion that finalizers hold, given the store key of a row with pods and what its
// status says so far.
func Retire(tx *raftstore.Tx, c *kube.Change, rowKey string, soFar workload.Retirement) error {
	how := workload.KeepPods
	switch finalizers := c.New.GetFinalizers(); {
	case c.New.GetDeletionTimestamp() == nil:
		return nil
	case slices.Contains(finalizers, metav1.FinalizerOrphanDependents):
		return c.Forbid("pods cannot outlive their set in this cluster; use the propagationPolicy Background or Foreground, and not Orphan")
	case slices.Contains(finalizers, metav1.FinalizerDeleteDependents):
		how = workload.DeletePods
	}

	if soFar == how || soFar == workload.DeletePods {
		return nil
	}

	return workload.RetireTx(tx, rowKey, how)
}

// noteStatus keeps a client's status, and reports whether that contradicts the cluster's.
func (s *source) noteStatus(c *kube.Change) bool {
	written := &kube.Object{Object: kube.Field[map[string]any](c.New, "status")}
	s.notes.Status = kube.Encode(written.Object)
	s.notes.StatusAt = s.statusAt
	if written.Object["disruptedPods"] != nil {
		c.Warnings.Addf("status.disruptedPods has no effect in this cluster")
	}

	// What will be shown once the cluster has written its status again.
	lasting := s.describeStatus(c.New)
	s.overlayStatus(lasting, written, false)
	if bytes.Equal(kube.Encode(lasting.Object), s.notes.Status) {
		return false
	}

	c.Warnings.Addf("the cluster writes this status again; only conditions of other types than its own stay")
	return true
}

func (s *source) putRow(tx *raftstore.Tx, c *kube.Change, row *kube.Object) error {
	put := s.putManifest
	if s.isSet() {
		put = s.putSet
	}

	unread, err := put(tx, c, row)
	for _, path := range unread {
		c.Warnings.Addf("%s has no effect in this cluster, or is left to what runs its pods", path)
	}

	before := kube.Field[int64](c.Old, "spec", "replicas")
	after := kube.Field[int64](row, "spec", "replicas")
	if s.isAutoscaled() && after != before && (after != 0 || s.status.Memory.Autoscaler == "") {
		c.Warnings.Addf("spec.replicas has no effect while the %s is autoscaled", s.Kind)
	}
	isNewJob := s.Kind == "Job" && c.Old == nil
	if isNewJob && kube.Field[any](row, "spec", "selector") != nil && !kube.Field[bool](row, "spec", "manualSelector") {
		c.Warnings.Addf("spec.selector has no effect without spec.manualSelector")
	}

	return err
}

func (s *source) putManifest(tx *raftstore.Tx, c *kube.Change, row *kube.Object) (unread []string, err error) {
	if known, err := kube.Decode(s.findRowWithTemplate(c)); err == nil {
		kube.SetField(row, s.templateOf(known), s.templatePath()...)
	}

	data := kube.Encode(row.Object)
	unread, err = s.table.PutTx(tx, data)
	if err != nil || s.row.Lease == 0 {
		return unread, err
	}

	put, err := tx.Get(s.row.Key)
	tx.Put(s.row.Key, put.Value, raftstore.OnLease(s.row.Lease))
	return unread, err
}

func (s *source) putSet(tx *raftstore.Tx, c *kube.Change, row *kube.Object) (unread []string, err error) {
	var known workload.Set
	isKnown := json.Unmarshal(s.findRowWithTemplate(c), &known) == nil
	if isKnown {
		kube.SetField(row, s.templateOf(c.Old), s.templatePath()...)
	}

	err = s.sets.UpdateTx(tx, s.name.String(), func(set *workload.Set) (err error) {
		if isKnown {
			set.Pod, set.Manifest = known.Pod, known.Manifest
		}
		if s.isScalable() && set.Autoscale == nil { // an autoscaler may have left another number than the row's
			set.Replicas = int(kube.Field[int64](c.Old, "spec", "replicas"))
		}
		before := kube.Encode(s.trimToRow(c.Old).Object)
		*set, unread, err = workload.ChangeByManifest(*set, before, kube.Encode(row.Object))
		return err
	}, raftstore.OnLease(s.row.Lease)) // with an option it also puts a row that has not changed

	return unread, err
}

func (k *kind) templateOf(o *kube.Object) any {
	if !k.hasPods() {
		return nil
	}
	return kube.Field[any](o, k.templatePath()...)
}

// findRowWithTemplate returns the stored version of the row whose template is shown as the new object has it, or nil.
// What is shown has defaults, and lacks what Kubernetes does not know, so storing that would replace the pods.
func (s *source) findRowWithTemplate(c *kube.Change) []byte {
	wanted, current := s.templateOf(c.New), s.templateOf(c.Old)
	if current == nil {
		return nil
	}
	if reflect.DeepEqual(wanted, current) {
		return s.row.Value
	}

	for _, status := range slices.Backward(s.status.Templates) {
		if t := s.readTemplate(status); t != nil && reflect.DeepEqual(wanted, s.templateOf(t.set)) {
			return t.row
		}
	}

	return nil
}

func (s *source) putSide(tx *raftstore.Tx, c *kube.Change) error {
	side := storage.Side{Metadata: *kube.MetaOf(c.New), Puts: s.row.Version}
	row, err := tx.Get(s.row.Key)
	if isPut := row.Mod == 0; isPut {
		side.Puts++
	}

	s.notes.Observed = s.observedGeneration()
	if c.Old == nil || c.New.GetGeneration() != c.Old.GetGeneration() {
		s.notes.SpecPuts = side.Puts
	} else if s.row.Version != s.side.Puts {
		s.notes.SpecPuts = s.row.Version
	}

	maps.DeleteFunc(side.Metadata.Annotations, func(key, _ string) bool {
		return key != corev1.LastAppliedConfigAnnotation
	})

	side.Metadata.Labels, side.Rest = nil, kube.Encode(s.notes)
	side.PutTx(tx, s.row.Key)
	return err
}
