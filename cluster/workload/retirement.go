package workload

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Retirement is what a set does while the deletion of its row waits for something. It creates no pods and no jobs then.
type Retirement string

// The ways to retire.
const (
	KeepPods   Retirement = "KeepPods"   // they go after the row
	DeletePods Retirement = "DeletePods" // they go now, and so do a CronJob's jobs
)

// RetireTx retires the set of a row, given its store key, for as long as that row exists. It puts the row again, and
// must come before any other write of it in the transaction.
//
// Errors: raftstore.ErrNotFound if the row does not exist; *clusterparts.FieldError for an unknown Retirement; those of
// the store.
func RetireTx(tx *raftstore.Tx, owner string, how Retirement) error {
	if how != KeepPods && how != DeletePods {
		return fieldError("Row", owner, "retirement", "must be KeepPods or DeletePods")
	}

	if _, err := tx.Get(owner); err != nil {
		return err
	}

	row, s := readStatusTx(tx, owner)
	s.Created, s.State, s.Retirement = row.Create, cmp.Or(s.State, Progressing), how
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
	s.Message, s.Succeeded, s.Failed = "it is being deleted", before.Succeeded, before.Failed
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
	r.out.DeleteJobs, s.Jobs = jobs[:min(len(jobs), r.room)], nil
}
