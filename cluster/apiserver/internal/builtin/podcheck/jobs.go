package podcheck

import (
	"cmp"
	"fmt"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
)

// These bound the lists of indexes in a Job's status.
const (
	maxIndexes       = 100_000
	maxIndexesOfHuge = 10_000 // of a Job that has more than maxIndexes completions
)

func isIndexed(spec *batchv1.JobSpec) bool {
	return valueOf(spec.CompletionMode) == batchv1.IndexedCompletion
}

func checkJob(root place, job *batchv1.Job) {
	at, spec := root.in("spec"), &job.Spec
	checkJobSpec(at, spec)
	checkSelector(at.in("selector"), spec.Selector)

	if valueOf(spec.ManualSelector) {
		at.in("selector").requireIf(spec.Selector == nil, "")
		checkSelects(at, spec.Selector, spec.Template.Labels)
	} else {
		checkGeneratedSelector(at, job)
	}

	if count := valueOf(spec.Completions); isIndexed(spec) && count > 0 {
		root.in("metadata.name").invalidIf(len(dnsLabel(fmt.Sprint(job.Name, "-", count-1))) > 0,
			"with a pod's index after it, must be a DNS label")
	}
}

// checkGeneratedSelector takes a Job before or after the server has added its selector and labels.
func checkGeneratedSelector(at place, job *batchv1.Job) {
	has := job.Spec.Template.Labels
	uid := cmp.Or(string(job.UID), has[batchv1.ControllerUidLabel], has["controller-uid"])
	generated := labels.Set{
		batchv1.JobNameLabel: job.Name, "job-name": job.Name,
		batchv1.ControllerUidLabel: uid, "controller-uid": uid,
	}

	if job.UID == "" { // the labels are yet to be added
		has = labels.Merge(generated, has)
	}

	for key, want := range generated {
		value, isSet := has[key]
		label := at.in("template.metadata.labels").key(key)
		label.requireIf(!isSet, "must be '"+want+"'")
		label.invalidIf(isSet && value != want, "must be '"+want+"'")
	}

	if selector := job.Spec.Selector; selector != nil {
		at.in("selector").invalidIf(misses(selector, generated), "is generated unless manualSelector is true")
		checkSelects(at, selector, has)
	}
}

// checkJobSpec is also for the template of a CronJob, which has no defaults.
func checkJobSpec(at place, spec *batchv1.JobSpec) {
	atLeastIfSet(at.in("parallelism"), spec.Parallelism, 0)
	atLeastIfSet(at.in("completions"), spec.Completions, 0)
	atLeastIfSet(at.in("activeDeadlineSeconds"), spec.ActiveDeadlineSeconds, 0)
	atLeastIfSet(at.in("backoffLimit"), spec.BackoffLimit, 0)
	atLeastIfSet(at.in("ttlSecondsAfterFinished"), spec.TTLSecondsAfterFinished, 0)

	if manager := spec.ManagedBy; manager != nil {
		at.add(validation.IsDomainPrefixedPath(at.in("managedBy").path(), *manager)...)
		at.in("managedBy").maxLength(*manager, 63)
	}

	checkIndexing(at, spec)
	checkFailurePolicy(at, spec)
	checkSuccessPolicy(at.in("successPolicy"), spec)
	checkTemplate(at.in("template"), &spec.Template)

	switch restart, policy := at.in("template.spec.restartPolicy"), spec.Template.Spec.RestartPolicy; policy {
	case corev1.RestartPolicyAlways: // the default, so probably none was written
		restart.requireIf(true, `valid values: "OnFailure", "Never"`)
	case corev1.RestartPolicyOnFailure:
		restart.invalidIf(spec.PodFailurePolicy != nil, "must be Never with a podFailurePolicy")
	default:
		oneOf(restart, policy, "OnFailure", "Never")
	}
}

const needsIndexes = "needs the completionMode Indexed"

func checkIndexing(at place, spec *batchv1.JobSpec) {
	perIndex, maxFailed := at.in("backoffLimitPerIndex"), at.in("maxFailedIndexes")
	atLeastIfSet(perIndex, spec.BackoffLimitPerIndex, 0)
	atLeastIfSet(maxFailed, spec.MaxFailedIndexes, 0)
	perIndex.requireIf(spec.MaxFailedIndexes != nil && spec.BackoffLimitPerIndex == nil, "with maxFailedIndexes")

	oneOfIfSet(at.in("completionMode"), spec.CompletionMode, "NonIndexed", "Indexed")
	if !isIndexed(spec) {
		isPlain := spec.CompletionMode == nil || *spec.CompletionMode == batchv1.NonIndexedCompletion
		perIndex.invalidIf(isPlain && spec.BackoffLimitPerIndex != nil, needsIndexes)
		maxFailed.invalidIf(isPlain && spec.MaxFailedIndexes != nil, needsIndexes)
		return
	}

	at.in("completions").requireIf(spec.Completions == nil, "with the completionMode Indexed")
	if spec.Completions != nil && spec.MaxFailedIndexes != nil {
		notAbove(maxFailed, *spec.MaxFailedIndexes, *spec.Completions, "completions")
	}

	most := int32(maxIndexes)
	if valueOf(spec.Completions) > maxIndexes && spec.BackoffLimitPerIndex != nil {
		most = maxIndexesOfHuge
		maxFailed.requireIf(spec.MaxFailedIndexes == nil, "with backoffLimitPerIndex and so many completions")
	}

	notAbove(at.in("parallelism"), valueOf(spec.Parallelism), most, fmt.Sprint(most))
	notAbove(maxFailed, valueOf(spec.MaxFailedIndexes), most, fmt.Sprint(most))
}

func checkJobUpdate(root place, before, after *batchv1.Job) {
	at, old, now := root.in("spec"), &before.Spec, &after.Spec
	at.in("selector").immutable(old.Selector, now.Selector)
	at.in("completionMode").immutable(old.CompletionMode, now.CompletionMode)
	at.in("podFailurePolicy").immutable(old.PodFailurePolicy, now.PodFailurePolicy)
	at.in("successPolicy").immutable(old.SuccessPolicy, now.SuccessPolicy)
	at.in("backoffLimitPerIndex").immutable(old.BackoffLimitPerIndex, now.BackoffLimitPerIndex)
	at.in("managedBy").immutable(old.ManagedBy, now.ManagedBy)

	if !isIndexed(now) {
		at.in("completions").immutable(old.Completions, now.Completions)
	} else if now.Completions != nil && !isSame(old.Completions, now.Completions) {
		at.in("completions").invalidIf(!isSame(now.Completions, now.Parallelism),
			"can only change together with parallelism, to the same number")
	}

	allowed := old.Template.DeepCopy()
	if isAtRest(before) {
		takeDirectives(allowed, &now.Template)
	}
	at.in("template").immutable(allowed, &now.Template)
}

// isAtRest reports whether a Job is suspended, and has either never started or stopped all its pods.
func isAtRest(job *batchv1.Job) bool {
	isHalted := job.Status.StartTime == nil || holds(job, batchv1.JobSuspended)
	return valueOf(job.Spec.Suspend) && isHalted && job.Status.Active == 0
}

// takeDirectives copies what a queue may decide before it resumes a Job.
func takeDirectives(into, from *corev1.PodTemplateSpec) {
	into.Labels, into.Annotations = from.Labels, from.Annotations
	into.Spec.Tolerations = from.Spec.Tolerations
	into.Spec.SchedulingGates = from.Spec.SchedulingGates
	takeNodeChoice(&into.Spec, &from.Spec)

	takeResources := func(into, from []corev1.Container) {
		for i := range min(len(into), len(from)) {
			into[i].Resources = from[i].Resources
		}
	}
	takeResources(into.Spec.Containers, from.Spec.Containers)
	takeResources(into.Spec.InitContainers, from.Spec.InitContainers)
}
