package builtin

import (
	"math"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv1 "k8s.io/api/autoscaling/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

var workloadDefaults = []defaulter{
	forEach(func(c *corev1.ReplicationController) {
		ifNil(&c.Spec.Replicas, 1)
		if c.Spec.Template != nil {
			ifEmpty(&c.Labels, c.Spec.Template.Labels)
			ifEmpty(&c.Spec.Selector, c.Spec.Template.Labels)
		}
	}),
	forEach(func(s *appsv1.ReplicaSetSpec) { ifNil(&s.Replicas, 1) }),
	forEach(func(s *appsv1.DeploymentSpec) {
		ifNil(&s.Replicas, 1)
		ifNil(&s.RevisionHistoryLimit, 10)
		ifNil(&s.ProgressDeadlineSeconds, 600)
		ifZero(&s.Strategy.Type, "RollingUpdate")
		if s.Strategy.Type == "RollingUpdate" {
			update := allocate(&s.Strategy.RollingUpdate)
			ifNil(&update.MaxSurge, intstr.FromString("25%"))
			ifNil(&update.MaxUnavailable, intstr.FromString("25%"))
		}
	}),
	forEach(func(s *appsv1.DaemonSetSpec) {
		ifNil(&s.RevisionHistoryLimit, 10)
		ifZero(&s.UpdateStrategy.Type, "RollingUpdate")
		if s.UpdateStrategy.Type == "RollingUpdate" {
			update := allocate(&s.UpdateStrategy.RollingUpdate)
			ifNil(&update.MaxSurge, intstr.FromInt32(0))
			ifNil(&update.MaxUnavailable, intstr.FromInt32(1))
		}
	}),
	forEach(defaultStatefulSet),
	forEach(defaultJob), // not its spec: the template of a CronJob gets none of these
	forEach(func(p *batchv1.PodFailurePolicyOnPodConditionsPattern) { ifZero(&p.Status, "True") }),
	forEach(func(s *batchv1.CronJobSpec) {
		ifZero(&s.ConcurrencyPolicy, "Allow")
		ifNil(&s.FailedJobsHistoryLimit, 1)
		ifNil(&s.SuccessfulJobsHistoryLimit, 3)
		ifNil(&s.Suspend, false)
	}),
	forEach(func(s *autoscalingv1.HorizontalPodAutoscalerSpec) { ifNil(&s.MinReplicas, 1) }),
	forEach(func(s *autoscalingv2.HorizontalPodAutoscalerSpec) {
		ifNil(&s.MinReplicas, 1)
		if len(s.Metrics) == 0 {
			s.Metrics = append(s.Metrics, cpuTarget(80))
		}
	}),
	forEach(func(b *autoscalingv2.HorizontalPodAutoscalerBehavior) {
		all := autoscalingv2.HPAScalingPolicy{Type: "Percent", Value: 100, PeriodSeconds: 15}
		defaultScaling(allocate(&b.ScaleDown), all)
		defaultScaling(allocate(&b.ScaleUp), autoscalingv2.HPAScalingPolicy{Type: "Pods", Value: 4, PeriodSeconds: 15},
			all)
		ifNil(&b.ScaleUp.StabilizationWindowSeconds, 0)
	}),
}

func defaultStatefulSet(s *appsv1.StatefulSetSpec) {
	ifNil(&s.Replicas, 1)
	ifNil(&s.RevisionHistoryLimit, 10)
	ifZero(&s.PodManagementPolicy, "OrderedReady")
	retention := allocate(&s.PersistentVolumeClaimRetentionPolicy)
	ifZero(&retention.WhenScaled, "Retain")
	ifZero(&retention.WhenDeleted, "Retain")

	if s.UpdateStrategy.Type == "" {
		s.UpdateStrategy.Type = "RollingUpdate"
		allocate(&s.UpdateStrategy.RollingUpdate)
	}

	if update := s.UpdateStrategy.RollingUpdate; update != nil {
		ifNil(&update.Partition, 0)
		ifNil(&update.MaxUnavailable, intstr.FromInt32(1))
	}

	for i := range s.VolumeClaimTemplates {
		s.VolumeClaimTemplates[i].TypeMeta = metav1.TypeMeta{APIVersion: "v1", Kind: "PersistentVolumeClaim"}
	}
}

func defaultJob(j *batchv1.Job) {
	s := &j.Spec
	if s.Parallelism == nil {
		ifNil(&s.Completions, 1)
	}
	if s.BackoffLimitPerIndex != nil {
		ifNil(&s.BackoffLimit, math.MaxInt32)
	}
	if s.PodFailurePolicy != nil {
		ifNil(&s.PodReplacementPolicy, "Failed")
	}

	ifNil(&s.Parallelism, 1)
	ifNil(&s.BackoffLimit, 6)
	ifNil(&s.PodReplacementPolicy, "TerminatingOrFailed")
	ifNil(&s.CompletionMode, "NonIndexed")
	ifNil(&s.ManualSelector, false)
	ifNil(&s.Suspend, false)
	ifEmpty(&j.Labels, s.Template.Labels)
}

func defaultScaling(r *autoscalingv2.HPAScalingRules, policies ...autoscalingv2.HPAScalingPolicy) {
	ifNil(&r.SelectPolicy, "Max")
	if r.Policies == nil {
		r.Policies = policies
	}
}
