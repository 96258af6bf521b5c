package rest

import (
	autoscalingv1 "k8s.io/api/autoscaling/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

var scaleType = kube.TypeOf(autoscalingv1.SchemeGroupVersion, &autoscalingv1.Scale{}, nil)

// shownType is that of what the client reads and writes.
func (c *call) shownType() *kube.Type {
	if c.scale != nil {
		return scaleType
	}
	return c.t
}

func scaleOf(paths *kube.Scale, o *kube.Object) *kube.Object {
	s := scaleType.Empty()
	for _, member := range []string{"namespace", "name", "uid", "resourceVersion", "creationTimestamp"} {
		kube.SetField(s, kube.Field[any](o, "metadata", member), "metadata", member)
	}

	kube.SetField(s, kube.Field[int64](o, paths.Replicas...), "spec", "replicas")
	kube.SetField(s, kube.Field[int64](o, paths.StatusReplicas...), "status", "replicas")
	if len(paths.Selector) == 0 {
		return s
	}

	switch selector := kube.Field[any](o, paths.Selector...).(type) {
	case string:
		kube.SetField(s, selector, "status", "selector")
	case map[string]any:
		if selector["matchLabels"] == nil && selector["matchExpressions"] == nil {
			selector = map[string]any{"matchLabels": selector}
		}
		kube.SetField(s, metav1.FormatLabelSelector(kube.As[metav1.LabelSelector](&kube.Object{Object: selector})),
			"status", "selector")
	}

	return s
}

// withScale gives an object replicas, and the preconditions of a Scale.
func withScale(paths *kube.Scale, o, scale *kube.Object, replicas any) *kube.Object {
	kube.SetField(o, replicas, paths.Replicas...)
	o.SetResourceVersion(scale.GetResourceVersion())
	o.SetUID(scale.GetUID())
	return o
}
