package setview

import (
	"strconv"

	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (k *kind) isPool(o *kube.Object) bool {
	has := func(name string) bool { return kube.Field[string](o, "metadata", "annotations", name) != "" }
	return k.Kind == "Deployment" &&
		(has(workload.AnnotationPoolBuffer) || has(workload.AnnotationPoolMin) || has(workload.AnnotationPoolMax))
}

// describeTaken returns the condition of a Deployment that is a pool, or that pods were taken from.
func (s *source) describeTaken(o *kube.Object) []appsv1.DeploymentCondition {
	if s.status.Taken == 0 && !s.isPool(o) {
		return nil
	}

	return []appsv1.DeploymentCondition{{
		Type:    kube.ConditionTaken,
		Status:  conditionStatus(s.status.Taken > 0),
		Message: strconv.Itoa(s.status.Taken),
	}}
}

// checkPoolReplicas refuses to scale a pool. Any other write only gets a warning, since a manifest that is applied
// again has the number that it was written with, or the default.
func (s *source) checkPoolReplicas(c *kube.Change) error {
	replicasOf := func(o *kube.Object) int64 { return kube.Field[int64](o, "spec", "replicas") }
	if c.Old == nil || !s.isPool(c.New) || replicasOf(c.New) == replicasOf(c.Old) {
		return nil
	}

	const why = "has no effect on a pool; change the annotation " + workload.AnnotationPoolBuffer
	if c.Subresource == "scale" {
		return apierrors.NewInvalid(c.Type.GroupKind(), c.Name.Name, field.ErrorList{
			field.Forbidden(field.NewPath("spec", "replicas"), why),
		})
	}

	c.Warnings.Addf("spec.replicas %s", why)
	return nil
}
