package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func (t *ownedRows) runNow(ctx context.Context, key string) (job string, err error) {
	_, err = t.store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := tx.Get(t.prefix + key)
		if err != nil {
			return err
		}

		set, err := t.decode(key, row.Value)
		if err != nil {
			return err
		}
		if set.Kind != CronJob {
			return fieldError(string(set.effectiveKind()), key, "kind", "must be CronJob to be run now")
		}

		for _, running := range listConflictingJobsTx(tx, row, key, &set) {
			if set.Concurrency == Forbid {
				return fmt.Errorf("workload: %s forbids a second job beside %s: %w",
					key, running, raftstore.ErrConflict)
			}
			tx.Delete(setPrefix + running)
		}

		for n := tx.Revision(); ; n++ { // the letter keeps it apart from the names of scheduled jobs
			job = splitSetKey(key) + "-r" + strconv.FormatUint(n, 36)
			if created, err := createJobTx(tx, job, set.makeJob(row.Key, row.Create)); created || err != nil {
				return err
			}
		}
	})

	if err != nil {
		return "", err
	}

	return job, nil
}

// cancelJob notes the request in the status, since a row has one author and may be of any type.
func (t *ownedRows) cancelJob(ctx context.Context, key string) error {
	_, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		if _, err := tx.Get(t.prefix + key); err != nil {
			return err
		}

		row, s := readStatusTx(tx, t.prefix+key)
		if s.Kind == "" { // no controller has made a plan
			set, err := t.decode(key, row.Value)
			if err != nil {
				return err
			}
			s = Status{Kind: set.effectiveKind(), Created: row.Create, Owner: set.Owner, State: Progressing}
		}

		if s.Kind != Job {
			return fieldError(string(s.Kind), key, "kind", "must be Job to be cancelled")
		}
		if s.Cancelled || !s.Finished.IsZero() || s.isDecided() {
			return nil
		}

		s.Cancelled = true
		return table.NewOn[Status](t.store, statusPrefix).PutTx(tx, row.Key, s)
	})

	return err
}

// rowsToPlanFor returns the rows that a status concerns: the CronJob of a job, the set's autoscaler, and the set itself
// if somebody has cancelled it or deleted one of its templates.
func (c *ownerController) rowsToPlanFor(owner string, s Status) []string {
	rows := c.rowsOf(s.Owner)
	if s.Memory.Autoscaler != "" {
		rows = append(rows, c.rowsOf(manifestPrefix+s.Memory.Autoscaler)...)
	}

	hasDeleted := slices.ContainsFunc(s.Templates, func(t TemplateStatus) bool { return t.Deleted })
	if s.Cancelled && s.Finished.IsZero() || hasDeleted {
		rows = append(rows, c.rowsOf(owner)...)
	}

	return rows
}

// noteCancellation takes over the one field of a status that is not the controller's.
func (c *ownerController) noteCancellation(m *managedSet) {
	if row, _ := c.statuses.Get(m.owner); row.Value.Cancelled && row.Value.Created == m.row.Create {
		m.status.Cancelled = true
	}
}

// missesCancellationTx reports whether writing s would undo a cancellation.
func missesCancellationTx(tx *raftstore.Tx, owner string, s *Status) bool {
	if s.Kind != Job || s.Cancelled {
		return false
	}
	_, stored := readStatusTx(tx, owner)
	return stored.Cancelled
}

// listConflictingJobsTx returns the keys of the jobs of a CronJob that a new one must not run beside.
func listConflictingJobsTx(tx *raftstore.Tx, row raftstore.KV, key string, set *Set) (keys []string) {
	if set.Concurrency != Forbid && set.Concurrency != Replace {
		return nil
	}

	for kv := range tx.Range(raftstore.Range{Prefix: setPrefix + splitSetKey(key) + "-"}) {
		var job Set
		if json.Unmarshal(kv.Value, &job) != nil || job.asDependent() != ownedBy(row.Key, row.Create) {
			continue
		}
		_, status := readStatusTx(tx, kv.Key)
		if status.Finished.IsZero() && !status.isDismissedUnder(set.Concurrency) {
			keys = append(keys, kv.Key[len(setPrefix):])
		}
	}

	return keys
}

// createJobTx does nothing if the key is taken. The table does not check the job: it has checked the CronJob, perhaps
// under earlier rules.
func createJobTx(tx *raftstore.Tx, key string, job Set) (created bool, err error) {
	if _, err := tx.Get(setPrefix + key); err == nil || ignoreNotFound(err) != nil {
		return false, err
	}
	data, err := json.Marshal(job)
	if err == nil {
		tx.Put(setPrefix+key, data)
	}
	return err == nil, err
}

// retireHeldJobTx reports whether finalizers hold a Job that is to be deleted. If so, only the Job's pods go now.
func retireHeldJobTx(tx *raftstore.Tx, owner string) bool {
	row, err := tx.Get(owner)
	if err != nil || !schema.AwaitFinalizersTx(tx, row) {
		return false
	}

	if _, s := readStatusTx(tx, owner); s.Retirement == "" {
		retireTx(tx, owner, DeletePods, "")
	}
	return true
}

// writeJobsTx deletes, releases and creates the jobs of a CronJob's plan.
func (c *ownerController) writeJobsTx(tx *raftstore.Tx, m *managedSet, changes *Changes) error {
	namespace := path.Dir(splitSetKey(m.key)) + "/"
	for _, name := range changes.waitingJobs { // the job's status, by which the plan went, lags behind its admission
		if row, err := c.Sets.GetTx(tx, namespace+name); err == nil && !row.Value.AwaitsAdmission() {
			return errOutdated
		}
	}

	for _, name := range changes.DeleteJobs {
		if retireHeldJobTx(tx, setPrefix+namespace+name) {
			continue
		}
		if err := c.Sets.DeleteTx(tx, namespace+name); err != nil {
			return err
		}
	}

	for _, name := range changes.ReleaseJobs {
		err := schema.Unchecked[Set](c.Store, setPrefix).UpdateTx(tx, namespace+name, func(job *Set) error {
			job.Owner, job.OwnerCreated = "", 0
			return nil
		})
		if ignoreNotFound(err) != nil {
			return err
		}
	}

	stays := func(key string) bool { return !slices.Contains(changes.DeleteJobs, path.Base(key)) }
	for name, job := range changes.CreateJobs {
		if slices.ContainsFunc(listConflictingJobsTx(tx, m.row, m.key, &m.set), stays) { // RunNow has come between
			return errOutdated
		}
		if _, err := createJobTx(tx, namespace+name, job); err != nil {
			return err
		}
	}

	return nil
}
