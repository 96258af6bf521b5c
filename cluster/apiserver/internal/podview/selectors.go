package podview

import (
	"context"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// labelsOnlyShown are those that a set's pod has as an object, and not in its row.
var labelsOnlyShown = []string{
	appsv1.DefaultDeploymentUniqueLabelKey, appsv1.ControllerRevisionHashLabelKey, batchv1.ControllerUidLabel,
	"controller-uid", batchv1.JobCompletionIndexAnnotation,
}

// WarnOfSelectors is admission for the kinds that select the rows of pods.
func WarnOfSelectors(_ context.Context, c *kube.Change) error {
	switch c.Type.GroupResource().String() {
	case "services", "poddisruptionbudgets.policy", "networkpolicies.networking.k8s.io",
		"clusternetworkpolicies.policy.networking.k8s.io":
		for _, label := range labelsOnlyShown {
			if c.Delete == nil && selectsBy(c.New.Object["spec"], label) {
				c.Warnings.Addf(
					"spec: a %s does not see the label %q that a set gives its pods; select by a label of the template",
					c.Type.Kind, label,
				)
			}
		}
	}

	return nil
}

func selectsBy(value any, label string) bool {
	switch v := value.(type) {
	case map[string]any:
		for name, member := range v {
			if name == label || name == "key" && member == label || selectsBy(member, label) {
				return true
			}
		}
	case []any:
		return slices.ContainsFunc(v, func(item any) bool { return selectsBy(item, label) })
	}

	return false
}
