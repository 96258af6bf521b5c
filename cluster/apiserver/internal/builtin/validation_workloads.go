package builtin

import (
	"context"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func setWorkloadRules(t *kube.Type) {
	if t.GroupVersion() == autoscalingv1.SchemeGroupVersion {
		t.Validate = validateAutoscalerV1
	} else if validate := podcheck.For(t.Kind); validate != nil {
		t.Validate = validate
	}
}

// validateAutoscalerV1 names the fields of autoscaling/v2, as Kubernetes does.
func validateAutoscalerV1(ctx context.Context, c *kube.Change) field.ErrorList {
	converted := &kube.Change{Options: c.Options, Old: c.Old.DeepCopy(), New: c.New.DeepCopy()}
	if c.Old != nil {
		_ = autoscalerToV2(converted.Old) // it came from there
	}
	if err := autoscalerToV2(converted.New); err != nil {
		return nil // the conversion for the store refuses it
	}

	return podcheck.For("HorizontalPodAutoscaler")(ctx, converted)
}
