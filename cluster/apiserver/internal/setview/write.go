package setview

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/unsupported"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (k *kind) writeChange(tx *raftstore.Tx, c *kube.Change) error {
	if c.Planned != 0 {
		return k.admit(tx, c)
	}

	s, exists := k.readSource(kube.TxReader{Tx: tx}, c.Name)
	if s.hidden.Key != "" {
		c.Warnings.Addf("%s", describeHidden(s.hidden))
	}

	if c.Old != nil {
		if err := s.followOwners(tx, c); err != nil {
			return err
		}
	}

	if c.Remove && s.revisions != nil && s.status.Retirement == workload.ReleasePods {
		if err := s.revisions.leaveTemplates(tx, s); err != nil {
			return err
		}
	}

	switch {
	case exists && s.isWaitingJob():
		return apierrors.NewAlreadyExists(k.GroupResource(), c.Name.Name)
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
	isNew := !exists || !reflect.DeepEqual(row, s.trimToRow(c.Old)) || s.isAdoptable(c.New) != s.isAdoptable(c.Old)
	if isNew || isStatusWrong {
		if err := s.putRow(tx, c, row); err != nil {
			return err
		}
	}

	return s.putSide(tx, c)
}

// noteStatus keeps a client's status, and reports whether that contradicts the cluster's.
func (s *source) noteStatus(c *kube.Change) bool {
	written := &kube.Object{Object: kube.Field[map[string]any](c.New, "status")}
	s.notes.Status = kube.Encode(written.Object)
	s.notes.StatusAt = s.statusAt
	if s.isManagedElsewhere() {
		return false
	}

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
	if err := s.checkPoolReplicas(c); err != nil {
		return err
	}

	put := s.putManifest
	if s.isSet() {
		put = s.putSet
	}

	unread, err := put(tx, c, row)
	for _, path := range unread {
		if !s.isSet() && isReadByAdmission(row, path) {
			continue
		}
		unsupported.WarnOfUnread(c, path, "has no effect in this cluster, or is left to what runs its pods")
	}

	before := kube.Field[int64](c.Old, "spec", "replicas")
	after := kube.Field[int64](row, "spec", "replicas")
	if s.isAutoscaled() && after != before && (after != 0 || s.status.Memory.Autoscaler == "") {
		c.Warnings.Addf("spec.replicas has no effect while the %s is autoscaled", s.Kind)
	}
	if s.adoption != nil && after != before {
		c.Warnings.Addf("spec.replicas has no effect while the Deployment %s owns the ReplicaSet",
			s.adoption.deployment.name.Name)
	}

	isNewJob := s.Kind == "Job" && c.Old == nil
	if isNewJob && kube.Field[any](row, "spec", "selector") != nil && !kube.Field[bool](row, "spec", "manualSelector") {
		c.Warnings.Addf("spec.selector has no effect without spec.manualSelector")
	}

	return err
}

// isReadByAdmission reports whether a field of a template, which the reader of manifests leaves out, takes effect when
// a pod is admitted.
func isReadByAdmission(row *kube.Object, path string) bool {
	if strings.HasSuffix(path, "template.metadata.finalizers") || strings.HasSuffix(path, ".spec.priorityClassName") {
		return true
	}

	// The label that the key names may be one of those that a set gives its pods.
	isKey := strings.Contains(path, ".matchLabelKeys[") || strings.Contains(path, ".mismatchLabelKeys[")
	return isKey && row.GetKind() != "ReplicaSet" && row.GetKind() != "ReplicationController"
}

func (s *source) putManifest(tx *raftstore.Tx, c *kube.Change, row *kube.Object) (unread []string, err error) {
	if known, err := kube.Decode(s.findRowWithTemplate(c)); err == nil {
		kube.SetField(row, s.templateOf(known), s.templatePath()...)
	}

	s.addOwnAnnotations(row, c)
	faults, err := kube.TryStandIns(kube.Encode(row.Object), func(manifest []byte) (err error) {
		unread, err = s.table.PutTx(tx, manifest)
		return err
	})

	c.Warnings.AddStandIns(faults)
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

		// An autoscaler may have left another number than the row's.
		if s.isScalable() && set.Autoscale == nil && set.Pool == nil {
			set.Replicas = int(kube.Field[int64](c.Old, "spec", "replicas"))
		}

		if isAdmittedManifest(tx, set.Owner) {
			set.AdmitPods = true // the job is from before an upgrade
		}

		before := kube.Encode(s.trimToRow(c.Old).Object)
		*set, unread, err = changeSet(*set, before, kube.Encode(row.Object))
		return err
	})
	if err != nil {
		return unread, err
	}

	// An unchanged row is written too: that ends the number of replicas that a deleted autoscaler has left.
	put, err := tx.Get(s.row.Key)
	tx.Put(s.row.Key, put.Value, raftstore.OnLease(s.row.Lease))
	return unread, err
}

// changeSet reads the job of a manifest's CronJob with stand-ins, since its template may have them. Without, such a
// template would fall back to the first reading, and lose the change.
func changeSet(set workload.Set, before, after []byte) (_ workload.Set, unread []string, _ error) {
	if strings.HasPrefix(set.Owner, manifestPrefix) {
		before = kube.AskForStandIns(before)
		after = kube.AskForStandIns(after)
	}
	return workload.ChangeByManifest(set, before, after)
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

	side.Metadata.OwnerReferences = s.ownOwners(c.New)
	side.Metadata.Labels, side.Rest = nil, kube.Encode(s.notes)
	side.PutTx(tx, s.row.Key)
	return err
}
