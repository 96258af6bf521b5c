package setview

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/wording"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// selectJobPods adds what Kubernetes does when a Job is created. Here its UID is known only afterwards.
func (s *source) selectJobPods(o *kube.Object) {
	if kube.Field[bool](o, "spec", "manualSelector") {
		return
	}

	uid := string(s.uid())
	kube.SetField(o, map[string]any{"matchLabels": map[string]any{batchv1.ControllerUidLabel: uid}}, "spec", "selector")

	pod := &kube.Object{Object: kube.Field[map[string]any](o, "spec", "template")}
	if pod.Object["metadata"] == nil {
		delete(pod.Object, "metadata") // nothing can be set within null
	}

	pod.SetLabels(labels.Merge(pod.GetLabels(), labels.Set{
		batchv1.ControllerUidLabel: uid,
		"controller-uid":           uid,
		batchv1.JobNameLabel:       s.name.Name,
		"job-name":                 s.name.Name,
	}))
}

func namesOtherManager(o *kube.Object) bool {
	manager := kube.Field[string](o, "spec", "managedBy")
	return manager != "" && manager != batchv1.JobControllerName
}

// isManagedElsewhere reports whether the row is a Job whose pods and status are another controller's.
func (s *source) isManagedElsewhere() bool {
	return s.Kind == "Job" && hasAnnotation(s.row.Value, schema.AnnotationManagedElsewhere)
}

// findCronJob returns the one that has made a job, if any. A Set may belong to a row of any kind, on which the view
// cannot depend.
func (s *source) findCronJob(job workload.Set) []metav1.OwnerReference {
	name := job.Annotations[schema.AnnotationCronJob]
	if name == "" || !strings.HasPrefix(job.Owner, workload.Prefix) {
		// The rows of an application's Owner are no CronJobs here.
		return nil
	}
	meta := &metav1.ObjectMeta{Name: name, UID: kube.UID(job.Owner, job.OwnerCreated, "")}
	return []metav1.OwnerReference{*metav1.NewControllerRef(meta, batchv1.SchemeGroupVersion.WithKind("CronJob"))}
}

// firstPlanned returns when the oldest template of a Job was first seen, or zero.
func (s *source) firstPlanned() time.Time {
	if len(s.status.Templates) == 0 {
		return time.Time{}
	}
	byAge := func(a, b workload.TemplateStatus) int { return a.Created.Compare(b.Created) }
	return slices.MinFunc(s.status.Templates, byAge).Created
}

func describeJob(s *source, o *kube.Object) any {
	st := &s.status
	status := &batchv1.JobStatus{
		Active:                  int32(st.Active),
		Succeeded:               int32(st.Succeeded),
		Failed:                  int32(st.Failed),
		Ready:                   new(int32(st.Ready)),
		Terminating:             new(int32(st.Stopping)),
		StartTime:               optionalTime(st.Started),
		CompletedIndexes:        st.SucceededIndexes,
		UncountedTerminatedPods: &batchv1.UncountedTerminatedPods{},
	}
	if kube.Field[any](o, "spec", "backoffLimitPerIndex") != nil {
		status.FailedIndexes = &st.FailedIndexes
	}

	add := func(name batchv1.JobConditionType, holds bool, reason, message string) {
		status.Conditions = append(status.Conditions, batchv1.JobCondition{
			Type:               name,
			Status:             conditionStatus(holds),
			Reason:             reason,
			Message:            wording.JobFailure(reason, message),
			LastProbeTime:      s.lastTransition(),
			LastTransitionTime: s.lastTransition(),
		})
	}

	addOutcome := func(decided, ended batchv1.JobConditionType, usualReason, message string) {
		add(decided, true, cmp.Or(st.Reason, usualReason), message)
		if !st.Finished.IsZero() {
			add(ended, true, cmp.Or(st.Reason, usualReason), message)
		}
	}

	if created := s.firstPlanned(); st.State == workload.Paused {
		status.StartTime = nil
		add(batchv1.JobSuspended, true, "JobSuspended", "Job suspended")
	} else if !created.IsZero() && st.Started.After(created) {
		add(batchv1.JobSuspended, false, "JobResumed", "Job resumed")
	}

	if st.Memory.Failure != "" {
		addOutcome(batchv1.JobFailureTarget, batchv1.JobFailed, batchv1.JobReasonBackoffLimitExceeded,
			st.Memory.Failure)
	} else {
		status.CompletionTime = optionalTime(st.Finished)
		if status.CompletionTime != nil || st.Reason != "" {
			addOutcome(batchv1.JobSuccessCriteriaMet, batchv1.JobComplete, batchv1.JobReasonCompletionsReached,
				"Reached expected number of succeeded pods")
		}
	}

	return status
}

func describeCronJob(s *source, _ *kube.Object) any {
	status := &batchv1.CronJobStatus{
		LastScheduleTime:   optionalTime(s.status.Scheduled),
		LastSuccessfulTime: optionalTime(s.status.LastSuccess),
	}
	for _, name := range slices.Sorted(maps.Keys(s.status.Jobs)) {
		uid := kube.UID(s.sets.Prefix()+s.name.Namespace+"/"+name, s.status.Jobs[name], "")
		status.Active = append(status.Active, corev1.ObjectReference{
			APIVersion: "batch/v1",
			Kind:       "Job",
			Namespace:  s.name.Namespace,
			Name:       name,
			UID:        uid,
		})
	}

	return status
}
