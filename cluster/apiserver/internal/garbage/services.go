package garbage

import (
	"context"
	"errors"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// CheckServiceOwner is validating admission. The cluster's leader deletes a Service whose annotation names an owner
// that is gone, and asks no admission. So a user may give an existing Service such an owner only if admission would let
// that user delete the Service.
func (c *Collector) CheckServiceOwner(ctx context.Context, change *kube.Change) error {
	isService := change.Type.Group == "" && change.Type.Kind == "Service"
	if !isService || change.Old == nil || annotatedOwnerOf(change.New) == annotatedOwnerOf(change.Old) {
		return nil
	}

	trial := kube.Options{User: change.User, DryRun: true}
	_, _, err := c.Registry.Delete(ctx, change.Type, change.Name, trial, metav1.DeleteOptions{})
	if errors.As(err, new(*apierrors.StatusError)) {
		return change.Forbid("the annotation %s lets the cluster delete the service, and a deletion is refused: %w",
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
