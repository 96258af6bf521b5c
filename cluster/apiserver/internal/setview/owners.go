package setview

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Two references follow from rows: that of a job to its CronJob, and that of an adopted ReplicaSet to its Deployment.
// All other references are in the side row.

// adoption is what a Deployment has of a ReplicaSet that it has adopted.
type adoption struct {
	deployment *source
	template   workload.TemplateStatus
}

// findAdoption returns nil unless a Deployment has adopted the ReplicaSet.
func (s *source) findAdoption() *adoption {
	name, isAdopted := strings.CutPrefix(s.status.Adopter, manifestPrefix+"Deployment/")
	if !isAdopted || s.adopters == nil {
		return nil
	}

	deployment, _ := s.adopters.readSource(s.reader, kube.ParseName(name))
	for _, t := range deployment.status.Templates {
		if t.ReplicaSet.Name == s.name.Name && t.ReplicaSet.Created == s.row.Create {
			return &adoption{deployment, t}
		}
	}

	return nil
}

// showAdoption gives a ReplicaSet the numbers that its template has in the Deployment.
func (s *source) showAdoption(o *kube.Object) {
	t := s.adoption.template
	kube.SetField(o, int64(t.Replicas), "spec", "replicas")
	if t.Number > 0 {
		o.SetAnnotations(labels.Merge(o.GetAnnotations(), s.adoption.deployment.annotateReplicaSet(t)))
	}

	s.status.PodCounts = workload.PodCounts{Active: t.Active, Ready: t.Ready, Available: t.Available}
	s.status.Refusal = s.adoption.deployment.refusalOf(t)
	s.statusAt = max(s.statusAt, s.adoption.deployment.statusAt)
}

// derivedOwners returns the references that follow from rows.
func (s *source) derivedOwners() []metav1.OwnerReference {
	if s.adoption != nil {
		kind := appsv1.SchemeGroupVersion.WithKind("Deployment")
		return []metav1.OwnerReference{*metav1.NewControllerRef(&s.adoption.deployment.side.Metadata, kind)}
	}

	var job workload.Set
	if s.Kind == "Job" && s.isSet() && json.Unmarshal(s.row.Value, &job) == nil {
		return s.findCronJob(job)
	}

	return nil
}

// ownOwners returns the references of an object that belong in its side row.
func (s *source) ownOwners(o *kube.Object) []metav1.OwnerReference {
	owners := o.GetOwnerReferences()
	for _, derived := range s.derivedOwners() {
		owners = slices.DeleteFunc(owners, func(ref metav1.OwnerReference) bool { return ref.UID == derived.UID })
	}
	return owners
}

// isAdoptable reports whether an object is a ReplicaSet that a Deployment may take.
func (s *source) isAdoptable(o *kube.Object) bool {
	return s.Kind == "ReplicaSet" &&
		metav1.GetControllerOfNoCopy(&metav1.ObjectMeta{OwnerReferences: s.ownOwners(o)}) == nil
}

// followOwners gives the rows what a change means for the owners that follow from them.
func (s *source) followOwners(tx *raftstore.Tx, c *kube.Change) error {
	if s.adoption != nil && c.Delete != nil {
		return s.adoption.deployment.deleteTemplate(tx, c, s.adoption.template)
	}

	dropsOwner := len(s.derivedOwners()) > 0 && len(s.ownOwners(c.New)) == len(c.New.GetOwnerReferences())
	if s.Kind != "Job" || !dropsOwner {
		return nil
	}

	return s.sets.UpdateTx(tx, s.name.String(), func(job *workload.Set) error {
		job.AdmitPods = job.AdmitPods || isAdmittedManifest(tx, job.Owner) // the job may be from before an upgrade
		job.Owner, job.OwnerCreated = "", 0
		return nil
	}, raftstore.OnLease(s.row.Lease))
}

// deleteTemplate is the deletion of a ReplicaSet or ControllerRevision that stands for a template of the set.
func (s *source) deleteTemplate(tx *raftstore.Tx, c *kube.Change, t workload.TemplateStatus) error {
	orphans := slices.Contains(c.New.GetFinalizers(), metav1.FinalizerOrphanDependents)
	if s.Kind == "Deployment" && orphans && t.Active > 0 {
		return c.Forbid("its pods belong to the Deployment %s; delete that with the propagationPolicy Orphan",
			s.name.Name)
	}

	err := workload.DeleteRevisionTx(tx, s.row.Key, t.Hash)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}

// Retire tells the leader of a deletion that finalizers hold, given the store key of a row with pods and what its
// status says so far.
func Retire(tx *raftstore.Tx, c *kube.Change, rowKey string, soFar workload.Retirement) error {
	how := workload.KeepPods
	switch finalizers := c.New.GetFinalizers(); {
	case c.New.GetDeletionTimestamp() == nil:
		return nil
	case slices.Contains(finalizers, metav1.FinalizerOrphanDependents):
		how = workload.ReleasePods
	case slices.Contains(finalizers, metav1.FinalizerDeleteDependents):
		how = workload.DeletePods
	}

	hasBegun := soFar == workload.DeletePods || soFar == workload.ReleasePods && how == workload.KeepPods
	if soFar == how || hasBegun {
		return nil
	}

	return workload.RetireTx(tx, rowKey, how)
}
