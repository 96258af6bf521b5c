package workload

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Retirement says what a set does with its pods while the deletion of its row is pending. A retired set creates no pods
// and no jobs, and adopts no pods.
type Retirement string

// The ways to retire.
const (
	KeepPods   Retirement = "KeepPods"   // they go after the row
	DeletePods Retirement = "DeletePods" // they go now, and so do a CronJob's jobs
	// ReleasePods lets the set's pods, jobs and claims survive the row, as Kubernetes' policy Orphan does. The pods
	// become Adoptable, and a later set with the same template takes them without a restart. A Deployment of
	// Tables.Manifests also leaves a ReplicaSet for each of its templates. Delete the row only when Status.Released is
	// true, which is when [Table.Wait] returns for a set that is no Job.
	ReleasePods Retirement = "ReleasePods"
)

// RetireTx retires the set of a row, for as long as that row exists. owner is the row's key in the store. RetireTx puts
// the row again, and must come before any other write of the row in the transaction.
//
// Errors: raftstore.ErrNotFound if the row does not exist; a *clusterparts.FieldError for an unknown Retirement; the
// errors of the store.
func RetireTx(tx *raftstore.Tx, owner string, how Retirement) error {
	if how != KeepPods && how != DeletePods && how != ReleasePods {
		return fieldError("Row", owner, "retirement", "must be KeepPods, DeletePods or ReleasePods")
	}

	if _, err := tx.Get(owner); err != nil {
		return err
	}

	_, s := readStatusTx(tx, owner)
	retireTx(tx, owner, how, s.Adopter)
	return nil
}

// retireTx is for a row that exists. Without a Retirement the set takes up its work again.
func retireTx(tx *raftstore.Tx, owner string, how Retirement, adopter string) {
	row, s := readStatusTx(tx, owner)
	s.Created = row.Create
	s.State = cmp.Or(s.State, Progressing)
	s.Retirement = how
	s.Adopter = adopter
	tx.Put(statusPrefix+owner, encodeTree(s))
	tx.Put(owner, row.Value, raftstore.OnLease(row.Lease)) // so a plan that has missed it fails
}

func (c *ownerController) noteRetirement(ctx context.Context, m *managedSet) {
	if row, _ := Statuses(c.Store).Get(ctx, m.owner, raftstore.Local()); row.Value.Created == m.row.Create {
		m.status.Retirement = row.Value.Retirement
		m.status.Adopter = row.Value.Adopter
	}
}

func (r *plan) planRetirement() {
	s, before := r.status, r.in.Status
	s.Message = "it is being deleted"
	s.Succeeded = before.Succeeded

	s.Failed = before.Failed
	if !s.Finished.IsZero() {
		s.State = before.State
	}
	if s.Adopter != "" {
		s.State, s.Message = Complete, "a Deployment has adopted it"
	}

	r.removeDiscardedPods()
	switch s.Retirement {
	case DeletePods:
		r.deleteDependents()
	case ReleasePods:
		r.releaseDependents()
	}
}

func (r *plan) deleteDependents() {
	for _, p := range r.listRemainingPods() {
		if p.survivesItsSet() {
			r.orphanPod(p)
		} else {
			r.deletePod(p)
		}
	}

	r.out.DeleteJobs = r.listRemainingJobs()
	r.status.Jobs = nil
}

func (r *plan) releaseDependents() {
	s := r.status
	pods := r.listRemainingPods()
	for _, p := range pods {
		r.orphanPod(p)
	}

	for _, name := range r.listRemainingJobs() {
		if job := r.in.Jobs[name]; job.isOfWaitingJob() {
			r.deleteWaitingJobs(name)
		} else {
			r.out.ReleaseJobs = append(r.out.ReleaseJobs, name)
		}
	}
	s.Jobs = nil

	s.Released = len(pods)+len(r.in.Jobs) == 0 && !r.leaveTemplate()
	if s.Released && s.Finished.IsZero() {
		s.State = Complete
	}
}

// leaveTemplate reports whether a Deployment has a template left that is to become a ReplicaSet.
func (r *plan) leaveTemplate() bool {
	s := r.status
	i := slices.IndexFunc(s.Templates, func(t TemplateStatus) bool { return !t.Deleted })
	if i < 0 || !isManifestOf(r.in.Owner, "Deployment") {
		return false
	}

	r.out.leftTemplate = s.Templates[i]
	s.Templates = slices.Delete(s.Templates, i, i+1)
	r.planAgainAt(r.in.Now)
	return true
}

// listRemainingPods returns the pods that are not being deleted: as many as the plan has room for, and at least one.
func (r *plan) listRemainingPods() (pods []*indexedPod) {
	r.pods.numbers.Scan(func(number int) bool {
		if p := r.pods.byNumber[number]; p.Status.Stop != Delete && !r.deleted[p] {
			pods = append(pods, p)
		}
		return len(pods) <= r.room
	})
	return pods
}

func (r *plan) listRemainingJobs() []string {
	jobs := slices.Sorted(maps.Keys(r.in.Jobs))
	return jobs[:min(len(jobs), r.room)]
}
