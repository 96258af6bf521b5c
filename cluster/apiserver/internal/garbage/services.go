package garbage

import (
	"context"
	"errors"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// annotatedKinds are the kinds that the cluster's leader deletes when their annotation names an owner that is gone.
var annotatedKinds = []string{
	"Service", "NetworkPolicy.networking.k8s.io", "ClusterNetworkPolicy.policy.networking.k8s.io",
}

// CheckAnnotatedOwner is validating admission. The leader asks no admission, so a user may give an existing object of
// those kinds an owner only if admission would let that user delete the object.
func (c *Collector) CheckAnnotatedOwner(ctx context.Context, change *kube.Change) error {
	if change.Old == nil || annotatedOwnerOf(change.New) == annotatedOwnerOf(change.Old) {
		return nil
	}
	if !slices.Contains(annotatedKinds, change.Type.GroupKind().String()) {
		return nil
	}

	trial := kube.Options{User: change.User, DryRun: true}
	_, _, err := c.Registry.Delete(ctx, change.Type, change.Name, trial, metav1.DeleteOptions{})
	if errors.As(err, new(*apierrors.StatusError)) {
		return change.Forbid("the annotation %s lets the cluster delete the object, and a deletion is refused: %w",
			clusterparts.AnnotationOwner, err)
	}

	return err
}

type annotatedOwner struct{ key, created string }

func annotatedOwnerOf(o *kube.Object) annotatedOwner {
	return annotatedOwner{
		key:     kube.Field[string](o, "metadata", "annotations", clusterparts.AnnotationOwner),
		created: kube.Field[string](o, "metadata", "annotations", clusterparts.AnnotationOwnerCreated),
	}
}
