package builtin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// ShareViews makes the second versions of events and autoscalers show the objects of the first, once those have their
// views.
func ShareViews(catalog kube.Catalog) {
	share := func(first, second *kube.Type, from, to converter) {
		second.View = first.View
		second.FromView = convertAll(second, from)
		second.ToView = convertAll(first, to)
		second.Columns = first.Columns
		second.Cells = func(o *kube.Object) []any {
			_ = to(o) // it came from there
			return first.Cells(o)
		}
	}

	share(catalog.Kind("", "Event"), catalog.Kind(eventsv1.GroupName, "Event"), renameEventMembers(0, 1),
		renameEventMembers(1, 0))
	const autoscalers = "horizontalpodautoscalers"
	share(catalog.Find("autoscaling", "v2", autoscalers), catalog.Find("autoscaling", "v1", autoscalers),
		autoscalerToV1, autoscalerToV2)
}

// converter adds the fields of another version. Normalizing then drops those of its own.
type converter func(*kube.Object) error

func convertAll(to *kube.Type, convert converter) func(context.Context, []*kube.Object) ([]*kube.Object, error) {
	return func(_ context.Context, objects []*kube.Object) ([]*kube.Object, error) {
		for _, o := range objects {
			err := convert(o)
			o.SetGroupVersionKind(to.GroupVersionKind)
			if err == nil {
				_, err = to.Normalize(o)
			}
			if err != nil {
				return nil, apierrors.NewBadRequest(fmt.Sprintf("converting %s to %s: %.500v",
					o.GetName(), to.GroupVersion(), err))
			}
		}

		return objects, nil
	}
}

// eventMembers has the names in the core group and in events.k8s.io.
var eventMembers = [][2]string{
	{"involvedObject", "regarding"},
	{"message", "note"},
	{"reportingComponent", "reportingController"},
	{"source", "deprecatedSource"},
	{"firstTimestamp", "deprecatedFirstTimestamp"},
	{"lastTimestamp", "deprecatedLastTimestamp"},
	{"count", "deprecatedCount"},
}

func renameEventMembers(from, to int) converter {
	return func(o *kube.Object) error {
		for _, names := range eventMembers {
			o.Object[names[to]] = o.Object[names[from]]
		}
		return nil
	}
}

// beyondV1 is what autoscaling/v1 has no fields for. It is shown in an annotation, so that an update does not lose it.
type beyondV1 struct {
	Metrics  []autoscalingv2.MetricSpec                     `json:"metrics,omitempty"`
	Behavior *autoscalingv2.HorizontalPodAutoscalerBehavior `json:"behavior,omitempty"`
}

const beyondV1Annotation = "clusterparts.github.io/autoscaling-v2"

func cpuTarget(percent int32) autoscalingv2.MetricSpec {
	target := autoscalingv2.MetricTarget{Type: "Utilization", AverageUtilization: &percent}
	return autoscalingv2.MetricSpec{
		Type:     "Resource",
		Resource: &autoscalingv2.ResourceMetricSource{Name: "cpu", Target: target},
	}
}

func isCPUTarget(m autoscalingv2.MetricSpec) bool {
	return m.Resource != nil && m.Resource.Name == "cpu" && m.Resource.Target.AverageUtilization != nil
}

func autoscalerToV1(o *kube.Object) error {
	a := kube.As[autoscalingv2.HorizontalPodAutoscaler](o)
	i := slices.IndexFunc(a.Spec.Metrics, isCPUTarget)
	if i >= 0 {
		kube.SetField(o, int64(*a.Spec.Metrics[i].Resource.Target.AverageUtilization), "spec",
			"targetCPUUtilizationPercentage")
	}
	if i < 0 || len(a.Spec.Metrics) > 1 || a.Spec.Behavior != nil {
		kube.SetField(o, string(kube.Encode(beyondV1{a.Spec.Metrics, a.Spec.Behavior})), "metadata",
			"annotations", beyondV1Annotation)
	}

	for _, m := range a.Status.CurrentMetrics {
		if r := valueOf(m.Resource); r.Name == "cpu" && r.Current.AverageUtilization != nil {
			kube.SetField(o, int64(*r.Current.AverageUtilization), "status", "currentCPUUtilizationPercentage")
		}
	}

	return nil
}

func autoscalerToV2(o *kube.Object) error {
	old := kube.As[autoscalingv1.HorizontalPodAutoscaler](o)
	a := kube.As[autoscalingv2.HorizontalPodAutoscaler](o)
	var rest beyondV1
	if err := json.Unmarshal([]byte(cmp.Or(a.Annotations[beyondV1Annotation], "{}")), &rest); err != nil {
		return fmt.Errorf("annotation %s: %w", beyondV1Annotation, err)
	}

	delete(a.Annotations, beyondV1Annotation)
	var cpu []autoscalingv2.MetricSpec
	if percent := old.Spec.TargetCPUUtilizationPercentage; percent != nil {
		cpu = append(cpu, cpuTarget(*percent))
	}

	i := slices.IndexFunc(rest.Metrics, isCPUTarget)
	a.Spec.Metrics = slices.Replace(rest.Metrics, max(i, 0), i+1, cpu...)
	a.Spec.Behavior = rest.Behavior
	if percent := old.Status.CurrentCPUUtilizationPercentage; percent != nil {
		use := &autoscalingv2.ResourceMetricStatus{
			Name:    "cpu",
			Current: autoscalingv2.MetricValueStatus{AverageUtilization: percent},
		}
		a.Status.CurrentMetrics = []autoscalingv2.MetricStatus{{Type: "Resource", Resource: use}}
	}

	*o = *kube.From(a)
	return nil
}
