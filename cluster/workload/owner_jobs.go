package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strconv"

	"github.com/clusterparts/clusterparts/raftstore"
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
				return fmt.Errorf("workload: %s forbids a second job beside %s: %w", key, running, raftstore.ErrConflict)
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

// listConflictingJobsTx returns the keys of the jobs of a CronJob that a new one must not run beside.
func listConflictingJobsTx(tx *raftstore.Tx, row raftstore.KV, key string, set *Set) (keys []string) {
	if set.Concurrency != Forbid && set.Concurrency != Replace {
		return nil
	}
	for kv := range tx.Range(raftstore.Range{Prefix: setPrefix + splitSetKey(key) + "-"}) {
		var job Set
		if json.Unmarshal(kv.Value, &job) != nil || job.asDependent() != (dependent{row.Key, row.Create}) {
			continue
		}
		if _, status := readStatusTx(tx, kv.Key); status.Finished.IsZero() {
			keys = append(keys, kv.Key[len(setPrefix):])
		}
	}
	return keys
}

// createJobTx does nothing if the key is taken. The job is not admitted again: its CronJob was, perhaps under earlier rules.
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

// writeJobsTx deletes and creates the jobs of a CronJob's plan.
func (c *ownerController) writeJobsTx(tx *raftstore.Tx, m *managedSet, changes *Changes) error {
	namespace := path.Dir(splitSetKey(m.key)) + "/"
	for _, name := range changes.DeleteJobs {
		if err := c.Sets.DeleteTx(tx, namespace+name); err != nil {
			return err
		}
	}
	for name, job := range changes.CreateJobs {
		if len(listConflictingJobsTx(tx, m.row, m.key, &m.set)) > 0 { // RunNow has come between
			return errOutdated
		}
		if _, err := createJobTx(tx, namespace+name, job); err != nil {
			return err
		}
	}
	return nil
}
