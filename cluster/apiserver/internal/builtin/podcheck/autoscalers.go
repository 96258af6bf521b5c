package podcheck

import (
	"slices"
	"strings"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	"k8s.io/apimachinery/pkg/api/validate/content"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
)

func checkAutoscaler(root place, a *autoscalingv2.HorizontalPodAutoscaler) {
	at, spec := root.in("spec"), &a.Spec
	atLeastIfSet(at.in("minReplicas"), spec.MinReplicas, 0)
	atLeast(at.in("maxReplicas"), spec.MaxReplicas, max(1, valueOf(spec.MinReplicas)))

	target := spec.ScaleTargetRef
	checkReference(at.in("scaleTargetRef"), target)
	hasGroup := strings.Index(target.APIVersion, "/") > 0
	at.in("scaleTargetRef.apiVersion").invalidIf(!hasGroup && target.Kind != "ReplicationController",
		"must name the API group, as in apps/v1")

	each(at.in("metrics"), spec.Metrics, checkMetric)
	needsNoPods := func(m autoscalingv2.MetricSpec) bool { return m.Type == "Object" || m.Type == "External" }
	at.in("metrics").forbidIf(valueOf(spec.MinReplicas) == 0 && !slices.ContainsFunc(spec.Metrics, needsNoPods),
		"a minReplicas of 0 needs a metric of the type Object or External")

	ifSet(at.in("behavior.scaleUp"), valueOf(spec.Behavior).ScaleUp, checkScalingRules)
	ifSet(at.in("behavior.scaleDown"), valueOf(spec.Behavior).ScaleDown, checkScalingRules)
}

func checkReference(at place, ref autoscalingv2.CrossVersionObjectReference) {
	at.in("kind").required(ref.Kind, content.IsPathSegmentName)
	at.in("name").required(ref.Name, content.IsPathSegmentName)
	at.in("apiVersion").invalidIf(strings.Count(ref.APIVersion, "/") > 1, "must be GROUP/VERSION")
}

func checkMetric(at place, m *autoscalingv2.MetricSpec) {
	at.in("type").required(string(m.Type))
	oneOf(at.in("type"), m.Type, "ContainerResource", "External", "Object", "Pods", "Resource")

	count := countTrue(m.Object != nil, m.External != nil, m.Pods != nil, m.Resource != nil, m.ContainerResource != nil)
	source := func(name string, isSet bool) place {
		isNamed := string(m.Type) == strings.ToUpper(name[:1])+name[1:]
		at.in(name).requireIf(isNamed && !isSet, "for a metric of this type")
		at.in(name).forbidIf(!isNamed && isSet && count > 1, "for a metric of this type")
		return at.in(name)
	}

	ifSet(source("object", m.Object != nil), m.Object, checkObjectMetric)
	ifSet(source("external", m.External != nil), m.External, checkExternalMetric)
	ifSet(source("pods", m.Pods != nil), m.Pods, checkPodsMetric)
	ifSet(source("resource", m.Resource != nil), m.Resource, checkResourceMetric)
	ifSet(source("containerResource", m.ContainerResource != nil), m.ContainerResource, checkContainerMetric)
}

func checkNamedMetric(at place, metric autoscalingv2.MetricIdentifier, target autoscalingv2.MetricTarget) {
	at.in("metric.name").required(metric.Name, content.IsPathSegmentName)
	checkTarget(at.in("target"), target)
}

func checkObjectMetric(at place, m *autoscalingv2.ObjectMetricSource) {
	checkReference(at.in("describedObject"), m.DescribedObject)
	checkNamedMetric(at, m.Metric, m.Target)
	at.in("target.averageValue").requireIf(m.Target.Value == nil && m.Target.AverageValue == nil, "or value")
}

func checkExternalMetric(at place, m *autoscalingv2.ExternalMetricSource) {
	checkNamedMetric(at, m.Metric, m.Target)
	targets := countTrue(m.Target.Value != nil, m.Target.AverageValue != nil)
	at.in("target.averageValue").requireIf(targets == 0, "or value")
	at.in("target.value").forbidIf(targets == 2, "cannot be set together with averageValue")
}

func checkPodsMetric(at place, m *autoscalingv2.PodsMetricSource) {
	checkNamedMetric(at, m.Metric, m.Target)
	at.in("target.averageValue").requireIf(m.Target.AverageValue == nil, "")
}

func checkResourceMetric(at place, m *autoscalingv2.ResourceMetricSource) {
	at.in("name").required(string(m.Name))
	checkTarget(at.in("target"), m.Target)

	targets := countTrue(m.Target.AverageUtilization != nil, m.Target.AverageValue != nil)
	at.in("target.averageUtilization").requireIf(targets == 0, "or averageValue")
	at.in("target.averageValue").forbidIf(targets == 2, "cannot be set together with averageUtilization")
}

func checkContainerMetric(at place, m *autoscalingv2.ContainerResourceMetricSource) {
	checkResourceMetric(at, &autoscalingv2.ResourceMetricSource{Name: m.Name, Target: m.Target})
	at.in("container").required(m.Container, dnsLabel)
	if m.Name != "" {
		checkResourceName(at.in("name"), m.Name)
	}
}

func checkTarget(at place, t autoscalingv2.MetricTarget) {
	at.in("type").required(string(t.Type))
	invalidUnlessOneOf(at.in("type"), t.Type, "Utilization", "Value", "AverageValue")
	at.in("value").invalidIf(t.Value != nil && t.Value.Sign() <= 0, "must be positive")
	at.in("averageValue").invalidIf(t.AverageValue != nil && t.AverageValue.Sign() <= 0, "must be positive")
	atLeastIfSet(at.in("averageUtilization"), t.AverageUtilization, 1)
}

func checkScalingRules(at place, r *autoscalingv2.HPAScalingRules) {
	between(at.in("stabilizationWindowSeconds"), valueOf(r.StabilizationWindowSeconds), 0, 3600)
	oneOfIfSet(at.in("selectPolicy"), r.SelectPolicy, "Disabled", "Max", "Min")
	at.in("tolerance").invalidIf(r.Tolerance != nil && r.Tolerance.Sign() < 0, apivalidation.IsNegativeErrorMsg)

	at.in("policies").requireIf(len(r.Policies) == 0, "")
	each(at.in("policies"), r.Policies, func(at place, p *autoscalingv2.HPAScalingPolicy) {
		oneOf(at.in("type"), p.Type, "Percent", "Pods")
		atLeast(at.in("value"), p.Value, 1)
		between(at.in("periodSeconds"), p.PeriodSeconds, 1, 1800)
	})
}

func checkAutoscalerStatus(at place, _, now *autoscalingv2.HorizontalPodAutoscaler) {
	atLeast(at.in("currentReplicas"), now.Status.CurrentReplicas, 0)
	atLeast(at.in("desiredReplicas"), now.Status.DesiredReplicas, 0)
}
