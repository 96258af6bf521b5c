package podcheck

import (
	"slices"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
)

func holds(job *batchv1.Job, condition batchv1.JobConditionType) bool {
	return slices.ContainsFunc(job.Status.Conditions, func(c batchv1.JobCondition) bool {
		return c.Type == condition && c.Status == corev1.ConditionTrue
	})
}

func checkJobStatus(at place, old, now *batchv1.Job) {
	checkJobCounts(at, old, now)
	checkJobConditions(at.in("conditions"), old, now)
	checkJobTimes(at, old, now)
	checkJobIndexes(at, now)

	s := &now.Status
	uncounted, seen := valueOf(s.UncountedTerminatedPods), names{}
	checkUID := func(at place, uid string) {
		at.invalidIf(uid == "", "must not be empty")
		seen.addUnique(at, uid)
	}

	for i, uid := range uncounted.Succeeded {
		checkUID(at.in("uncountedTerminatedPods.succeeded").item(i), string(uid))
	}
	for i, uid := range uncounted.Failed {
		checkUID(at.in("uncountedTerminatedPods.failed").item(i), string(uid))
	}

	if holds(now, batchv1.JobComplete) || holds(now, batchv1.JobFailed) {
		const why = "a finished Job has no such pods"
		at.in("active").invalidIf(s.Active > 0, why)
		at.in("terminating").invalidIf(valueOf(s.Terminating) > 0, why)
		at.in("uncountedTerminatedPods").invalidIf(len(seen) > 0, why)

		hadNoWork := valueOf(now.Spec.Suspend) && now.Spec.Completions != nil && *now.Spec.Completions == 0
		at.in("startTime").requireIf(s.StartTime == nil && !hadNoWork, "for a finished Job")
	}
}

func checkJobCounts(at place, old, now *batchv1.Job) {
	s := &now.Status
	atLeast(at.in("active"), s.Active, 0)
	atLeastIfSet(at.in("terminating"), s.Terminating, 0)
	atLeast(at.in("failed"), s.Failed, old.Status.Failed)
	if s.Ready != nil {
		atLeast(at.in("ready"), *s.Ready, 0)
		notAbove(at.in("ready"), *s.Ready, s.Active, "active")
	}

	least := old.Status.Succeeded
	if isIndexed(&now.Spec) && isSame(now.Spec.Completions, now.Spec.Parallelism) { // it may have been scaled down
		least = 0
	}
	atLeast(at.in("succeeded"), s.Succeeded, least)
}

func checkJobConditions(at place, old, now *batchv1.Job) {
	for _, final := range []batchv1.JobConditionType{"Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"} {
		at.invalidIf(holds(old, final) && !holds(now, final), string(final)+" must stay True")
	}

	isComplete, isMet := holds(now, batchv1.JobComplete), holds(now, batchv1.JobSuccessCriteriaMet)
	hasFailed, isFailing := holds(now, batchv1.JobFailed), holds(now, batchv1.JobFailureTarget)
	at.invalidIf((isComplete || isMet) && (hasFailed || isFailing),
		"Complete and SuccessCriteriaMet exclude Failed and FailureTarget")
	at.invalidIf(isComplete && !isMet, "Complete needs the condition SuccessCriteriaMet")
	at.invalidIf(hasFailed && !isFailing, "Failed needs the condition FailureTarget")
}

func checkJobTimes(at place, old, now *batchv1.Job) {
	was, is := &old.Status, &now.Status
	isComplete := holds(now, batchv1.JobComplete)

	end := at.in("completionTime")
	end.requireIf(isComplete && is.CompletionTime == nil, "with the condition Complete")
	end.invalidIf(!isComplete && is.CompletionTime != nil, "needs the condition Complete")
	end.invalidIf(is.CompletionTime.Before(is.StartTime), "must not be before startTime")
	if was.CompletionTime != nil {
		end.immutable(was.CompletionTime, is.CompletionTime)
	}

	isResumed := holds(old, batchv1.JobSuspended) && !holds(now, batchv1.JobSuspended)
	if was.StartTime != nil && !valueOf(now.Spec.Suspend) && !isResumed {
		at.in("startTime").requireIf(!was.StartTime.Equal(is.StartTime), "can only change for a suspended Job")
	}
}

func checkJobIndexes(at place, job *batchv1.Job) {
	s, completions := &job.Status, valueOf(job.Spec.Completions)
	at.in("completedIndexes").invalidIf(s.CompletedIndexes != "" && !isIndexed(&job.Spec), needsIndexes)
	at.in("failedIndexes").invalidIf(s.FailedIndexes != nil && job.Spec.BackoffLimitPerIndex == nil,
		"needs backoffLimitPerIndex")

	completed := checkIndexes(at.in("completedIndexes"), s.CompletedIndexes, completions)
	failed := checkIndexes(at.in("failedIndexes"), valueOf(s.FailedIndexes), completions)
	for len(completed) > 0 && len(failed) > 0 {
		switch {
		case completed[0].last < failed[0].first:
			completed = completed[1:]
		case failed[0].last < completed[0].first:
			failed = failed[1:]
		default:
			at.in("failedIndexes").invalid(max(completed[0].first, failed[0].first), "is in completedIndexes too")
			return
		}
	}
}
