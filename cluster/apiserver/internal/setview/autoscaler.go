package setview

import (
	"math"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/autoscaling"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

// upgradeAutoscaler turns the spec of a row that was applied as autoscaling/v1 into that of v2.
func upgradeAutoscaler(o *kube.Object) {
	if percent := kube.Field[any](o, "spec", "targetCPUUtilizationPercentage"); percent != nil {
		cpu := map[string]any{
			"name":   "cpu",
			"target": map[string]any{"type": "Utilization", "averageUtilization": percent},
		}
		kube.SetField(o, []any{map[string]any{"type": "Resource", "resource": cpu}}, "spec", "metrics")
	}
}

func describeAutoscaler(s *source, o *kube.Object) any {
	r := &s.report
	status := &autoscalingv2.HorizontalPodAutoscalerStatus{
		ObservedGeneration: new(s.observedGeneration()),
		CurrentReplicas:    int32(r.Current),
		DesiredReplicas:    int32(r.Wanted),
		LastScaleTime:      optionalTime(r.Scaled),
	}

	spec := kube.As[autoscalingv2.HorizontalPodAutoscaler](o).Spec
	status.Conditions = autoscaling.Conditions(spec, r)

	specs := spec.Metrics
	if r.Unable == "" && len(specs) == len(r.Metrics) && r.Puts >= s.notes.SpecPuts {
		for i, spec := range specs {
			status.CurrentMetrics = append(status.CurrentMetrics, describeMetric(spec, r.Metrics[i]))
		}
	}

	return status
}

func describeMetric(spec autoscalingv2.MetricSpec, reading *keys.Metric) (status autoscalingv2.MetricStatus) {
	if reading == nil {
		return status
	}

	current := func(target autoscalingv2.MetricTarget, of corev1.ResourceName) (value autoscalingv2.MetricValueStatus) {
		quantity := func(n float64) *resource.Quantity {
			if of != corev1.ResourceCPU { // that is in millicores
				n *= 1000
			}
			return resource.NewMilliQuantity(int64(math.Round(n)), resource.DecimalSI)
		}

		if target.Type == autoscalingv2.ValueMetricType {
			value.Value = quantity(reading.Value)
		} else {
			value.AverageValue = quantity(reading.PerPod)
			if target.Type == autoscalingv2.UtilizationMetricType {
				value.AverageUtilization = new(int32(reading.Utilization))
			}
		}

		return value
	}

	status.Type = spec.Type
	if m := spec.Resource; m != nil {
		status.Resource = &autoscalingv2.ResourceMetricStatus{Name: m.Name, Current: current(m.Target, m.Name)}
	}

	if m := spec.ContainerResource; m != nil {
		status.ContainerResource = &autoscalingv2.ContainerResourceMetricStatus{
			Name:      m.Name,
			Container: m.Container,
			Current:   current(m.Target, m.Name),
		}
	}
	if m := spec.Pods; m != nil {
		status.Pods = &autoscalingv2.PodsMetricStatus{Metric: m.Metric, Current: current(m.Target, "")}
	}

	if m := spec.Object; m != nil {
		status.Object = &autoscalingv2.ObjectMetricStatus{
			Metric:          m.Metric,
			DescribedObject: m.DescribedObject,
			Current:         current(m.Target, ""),
		}
	}
	if m := spec.External; m != nil {
		status.External = &autoscalingv2.ExternalMetricStatus{Metric: m.Metric, Current: current(m.Target, "")}
	}

	return status
}
