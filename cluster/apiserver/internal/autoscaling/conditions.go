package autoscaling

import (
	"cmp"
	"fmt"
	"slices"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

type (
	condition = autoscalingv2.HorizontalPodAutoscalerCondition
	spec      = autoscalingv2.HorizontalPodAutoscalerSpec
)

const reasonNoScale = "FailedGetScale"

// Conditions returns those of a report in Kubernetes' words. The report may be of an earlier release, which has no
// Decision, or of an earlier version of the spec.
func Conditions(s spec, r *keys.Report) []condition {
	able, limited := describeAbility(r), describeLimit(s, r.Decision)
	able.Type, able.LastTransitionTime = autoscalingv2.AbleToScale, metav1.NewTime(r.Changed)
	if able.Reason == reasonNoScale {
		return []condition{able}
	}

	active := describeActivity(s, r)
	active.Type, active.LastTransitionTime = autoscalingv2.ScalingActive, able.LastTransitionTime
	if r.Decision == nil || r.Decision.Target < 0 && r.Decision.From == r.Decision.To {
		return []condition{able, active}
	}

	limited.Type = autoscalingv2.ScalingLimited
	limited.LastTransitionTime = metav1.NewTime(cmp.Or(r.Limited, r.Started))
	return []condition{able, active, limited}
}

func holds(reason, message string) condition {
	return condition{Status: corev1.ConditionTrue, Reason: reason, Message: message}
}

func fails(reason, message string) condition {
	return condition{Status: corev1.ConditionFalse, Reason: reason, Message: message}
}

func describeAbility(r *keys.Report) condition {
	switch d := r.Decision; {
	case r.Unable != "" && r.Reason == reasonNoUpdate:
		return fails(reasonNoUpdate, "the HPA controller was unable to update the target scale: "+r.Unable)
	case r.Unable != "":
		return fails(reasonNoScale, "the HPA controller was unable to get the target's current scale: "+r.Unable)
	case d != nil && d.To != d.From:
		return holds("SucceededRescale", fmt.Sprint("the HPA controller was able to update the target scale to ", d.To))
	case d == nil || d.Target < 0:
		return holds("SucceededGetScale", "the HPA controller was able to get the target's current scale")
	case d.Stabilized > d.Proposed:
		return holds("ScaleDownStabilized",
			"recent recommendations were higher than current one, applying the highest recent recommendation")
	case d.Stabilized < d.Proposed:
		return holds("ScaleUpStabilized",
			"recent recommendations were lower than current one, applying the lowest recent recommendation")
	}

	return holds("ReadyForNewScale", "recommended size matches current size")
}

func describeActivity(s spec, r *keys.Report) condition {
	const calculated = "the HPA was able to successfully calculate a replica count"
	missing := slices.Index(r.Metrics, nil)

	switch d := r.Decision; {
	case r.Reason != "" && r.Reason != reasonNoUpdate:
		return fails(r.Reason, r.Inactive)
	case d != nil && 0 <= d.Target && d.Target < len(s.Metrics):
		return holds("ValidMetricFound", calculated+" from "+describeMetric(s.Metrics[d.Target]))
	case r.Inactive == "":
		return holds("ValidMetricFound", calculated)
	case d == nil && r.Wanted == 0:
		return fails(keys.ReasonDisabled, r.Inactive)
	}

	reason, why := "FailedGetResourceMetric", r.Inactive
	if 0 <= missing && missing < len(s.Metrics) {
		reason = failureReason(s.Metrics[missing])
	}
	if 0 <= missing && missing < len(r.Failures) {
		why = cmp.Or(r.Failures[missing], why)
	}

	return fails(reason, "the HPA was unable to compute the replica count: "+why)
}

func failureReason(m autoscalingv2.MetricSpec) string { return "FailedGet" + string(m.Type) + "Metric" }

func describeLimit(s spec, d *keys.Decision) condition {
	switch {
	case d == nil || d.To == d.Stabilized:
		return fails("DesiredWithinRange", "the desired count is within the acceptable range")
	case d.To < d.Stabilized && d.To >= int(s.MaxReplicas):
		return holds("TooManyReplicas", "the desired replica count is more than the maximum replica count")
	case d.To < d.Stabilized:
		return holds("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
	case s.MinReplicas != nil && d.To <= int(*s.MinReplicas):
		return holds("TooFewReplicas", "the desired replica count is less than the minimum replica count")
	}

	return holds("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
}

func describeMetric(m autoscalingv2.MetricSpec) string {
	named := func(metric autoscalingv2.MetricIdentifier) string {
		if metric.Selector == nil {
			return metric.Name
		}
		return metric.Name + "(" + metav1.FormatLabelSelector(metric.Selector) + ")"
	}

	measured := func(what string, target autoscalingv2.MetricTarget) string {
		if target.Type == autoscalingv2.UtilizationMetricType {
			return what + " utilization (percentage of request)"
		}
		return what
	}

	switch {
	case m.Resource != nil:
		return measured(string(m.Resource.Name)+" resource", m.Resource.Target)
	case m.ContainerResource != nil:
		return measured(string(m.ContainerResource.Name)+" container resource", m.ContainerResource.Target)
	case m.Pods != nil:
		return "pods metric " + named(m.Pods.Metric)
	case m.Object != nil:
		return m.Object.DescribedObject.Kind + " metric " + named(m.Object.Metric)
	case m.External != nil:
		return "external metric " + named(m.External.Metric)
	}

	return "a metric"
}
