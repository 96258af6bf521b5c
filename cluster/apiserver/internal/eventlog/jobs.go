package eventlog

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// eventsOfJob returns what a change of a Job's status tells of its suspension, and what it tells the Job's CronJob.
func (w *recorder) eventsOfJob(ctx context.Context, change raftstore.Change) (all []record) {
	was, s := decodeJobStatus(change.Prev), decodeJobStatus(&change.KV)
	if s != nil && was != nil && was.Created != s.Created {
		was = nil
	}

	last := cmp.Or(s, was)
	if last == nil {
		return nil
	}

	add := func(about corev1.ObjectReference, reason, message string) {
		if about.APIVersion != "" {
			all = append(all, record{About: about, Time: time.Now(), Reason: reason, Message: message})
		}
	}

	job := referToSet(strings.TrimPrefix(change.KV.Key, schema.Statuses), *last)
	switch wasPaused := was != nil && was.State == workload.Paused; {
	case s == nil || s.Retirement != "":
	case s.State == workload.Paused && !wasPaused:
		add(job, "Suspended", "Job suspended")
	case s.State == workload.Progressing && wasPaused:
		add(job, "Resumed", "Job resumed")
	}

	cronJob, replacedAt := w.findCronJob(ctx, last.Owner)
	switch {
	case was == nil:
		add(cronJob, "SuccessfulCreate", "Created job "+job.Name)
	case !was.Finished.IsZero():
	case s == nil && replacedAt.After(was.Templates[0].Created):
		add(cronJob, "SuccessfulDelete", "Deleted job "+job.Name)
	case s == nil:
		add(cronJob, "MissingJob", "Active job went missing: "+job.Name)
	case s.State == workload.Complete:
		add(cronJob, "SawCompletedJob", "Saw completed job: "+job.Name+", condition: Complete")
	case s.State == workload.JobFailed:
		add(cronJob, "SawCompletedJob", "Saw completed job: "+job.Name+", condition: Failed")
	}

	return all
}

// decodeJobStatus returns nil unless the row is the status of a Job that is an object, and so awaits no admission.
func decodeJobStatus(row *raftstore.KV) *workload.Status {
	var s workload.Status
	if row == nil || json.Unmarshal(row.Value, &s) != nil || s.Kind != workload.Job || len(s.Templates) == 0 {
		return nil
	}
	return &s
}

// findCronJob returns zero unless a job's owner is a CronJob. replacedAt is when that last replaced its running jobs.
func (w *recorder) findCronJob(ctx context.Context, owner string) (ref corev1.ObjectReference, replacedAt time.Time) {
	status, err := workload.Statuses(w.Store).Get(ctx, owner, raftstore.Local())
	if err != nil || status.Value.Kind != workload.CronJob || status.Value.Retirement != "" {
		return ref, replacedAt
	}

	var setOrManifest struct {
		Concurrency workload.Concurrency
		Spec        struct{ ConcurrencyPolicy workload.Concurrency }
	}
	row, err := w.Store.Get(ctx, owner, raftstore.Local())
	if err != nil || json.Unmarshal(row.Value, &setOrManifest) != nil {
		return ref, replacedAt
	}

	if cmp.Or(setOrManifest.Concurrency, setOrManifest.Spec.ConcurrencyPolicy) == workload.Replace {
		replacedAt = status.Value.Scheduled
	}
	return referToSet(owner, status.Value), replacedAt
}
