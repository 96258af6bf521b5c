package workload

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Retirement says what a set does with its pods while the deletion of its row is pending. A retired set creates no pods
// and no jobs.
type Retirement string

// The ways to retire.
const (
	KeepPods   Retirement = "KeepPods"   // they go after the row
	DeletePods Retirement = "DeletePods" // they go now, and so do a CronJob's jobs
)

// RetireTx retires the set of a row, for as long as that row exists. owner is the row's key in the store. RetireTx puts
// the row again, and must come before any other write of the row in the transaction.
//
// Errors: raftstore.ErrNotFound if the row does not exist; a *clusterparts.FieldError for an unknown Retirement; the
// errors of the store.
func RetireTx(tx *raftstore.Tx, owner string, how Retirement) error {
	if how != KeepPods && how != DeletePods {
		return fieldError("Row", owner, "retirement", "must be KeepPods or DeletePods")
	}

	if _, err := tx.Get(owner); err != nil {
		return err
	}

	row, s := readStatusTx(tx, owner)
	s.Created = row.Create
	s.State = cmp.Or(s.State, Progressing)
	s.Retirement = how
	tx.Put(statusPrefix+owner, encodeTree(s))
	tx.Put(owner, row.Value, raftstore.OnLease(row.Lease)) // so a plan that has missed it fails
	return nil
}

func (c *ownerController) noteRetirement(ctx context.Context, m *managedSet) {
	if row, _ := Statuses(c.Store).Get(ctx, m.owner, raftstore.Local()); row.Value.Created == m.row.Create {
		m.status.Retirement = row.Value.Retirement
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

	r.removeDiscardedPods()
	if s.Retirement != DeletePods {
		return
	}

	r.pods.active.Scan(func(number int) bool { return r.deletePod(r.pods.byNumber[number]) })
	r.pods.finished.Scan(r.deletePod)
	jobs := slices.Sorted(maps.Keys(r.in.Jobs))
	r.out.DeleteJobs = jobs[:min(len(jobs), r.room)]
	s.Jobs = nil
}
