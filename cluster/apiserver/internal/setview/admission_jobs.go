package setview

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// markEarlierJobs turns admission on for the jobs that a CronJob has started before it had admission.
//
// stored: v0.3.0
func (v *Views) markEarlierJobs(ctx context.Context, store *raftstore.Store) error {
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: setPrefix}) {
		if err == nil {
			err = v.markJob(ctx, store, kv.Key, kv.Value)
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// markJob does nothing for a row of Tables.Sets that is no such job.
func (v *Views) markJob(ctx context.Context, store *raftstore.Store, rowKey string, row []byte) error {
	cronJobKey := findOwnerOfUnmarkedJob(row)
	if cronJobKey == "" {
		return nil
	}

	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		if !isAdmittedManifest(tx, cronJobKey) {
			return nil
		}
		return v.jobs.markJobTx(tx, kube.ParseName(rowKey[len(setPrefix):]), cronJobKey)
	})
	if err != nil {
		return fmt.Errorf("turning on admission for %s: %w", rowKey, err)
	}

	return nil
}

// findOwnerOfUnmarkedJob returns "" unless a row of Tables.Sets is a CronJob's job without AdmitPods.
func findOwnerOfUnmarkedJob(row []byte) string {
	var job struct {
		Kind      workload.Kind
		Owner     string
		AdmitPods bool
	}
	if !keys.MayMention(row, keys.AnnotationCronJob) || json.Unmarshal(row, &job) != nil {
		return ""
	}
	if job.Kind != workload.Job || job.AdmitPods {
		return ""
	}

	return job.Owner
}

// isAdmittedManifest reports whether the row of a job's owner is a manifest whose pods pass admission.
func isAdmittedManifest(tx *raftstore.Tx, rowKey string) bool {
	if rowKey == "" {
		return false
	}

	row, _ := tx.Get(rowKey) // an error of the store also fails the transaction
	return hasAnnotation(row.Value, workload.AnnotationAdmitPods)
}

// markJobTx changes nothing else in the row, for the reasons of markManifest.
func (k *kind) markJobTx(tx *raftstore.Tx, name kube.Name, cronJobKey string) error {
	row, _ := tx.Get(setPrefix + name.String())
	var members map[string]json.RawMessage
	if findOwnerOfUnmarkedJob(row.Value) != cronJobKey || json.Unmarshal(row.Value, &members) != nil {
		return nil //nolint:nilerr // the row has changed, and needs no mark
	}

	members["admitPods"] = json.RawMessage("true")
	marked, err := json.Marshal(members)
	if err != nil {
		return err
	}

	s, _ := k.readSource(kube.TxReader{Tx: tx}, name)
	var shown *kube.Object
	if s.row.Key == row.Key { // and no manifest hides the job
		shown = s.describeEntry().Object()
	}

	tx.Put(row.Key, marked, raftstore.OnLease(row.Lease))
	if shown == nil {
		return nil
	}

	return s.putSide(tx, &kube.Change{Type: k.Type, Name: name, Old: shown, New: shown})
}
