package aggregator

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
)

// resource is one whose objects can be listed and deleted.
type resource struct {
	schema.GroupVersionResource
	kind         string
	isNamespaced bool
}

// object is the metadata of one of any server.
type object struct {
	*metav1.ObjectMeta
	resource resource
}

func (r resource) pathOf(namespace string, name ...string) []string {
	if !r.isNamespaced {
		namespace = ""
	}
	return inprocess.Path(r.GroupVersion(), namespace, append([]string{r.Resource}, name...)...)
}

func (o object) String() string {
	return o.resource.GroupResource().String() + " " + strings.TrimPrefix(o.Namespace+"/"+o.Name, "/")
}

// storedResources returns the resources that the backend was last known to have. The APIs of metrics store nothing, so
// an adapter that has never answered holds up nothing.
func (b *backend) storedResources() (all []resource, isKnown bool) {
	if group := b.version.Group; group == resourceMetrics || strings.HasSuffix(group, "."+resourceMetrics) {
		return nil, true
	}

	discovered := b.checked.Load().resources
	for _, r := range discovered {
		if slices.Contains(r.Verbs, "list") && slices.Contains(r.Verbs, "delete") {
			isNamespaced := r.Scope == apidiscoveryv2.ScopeNamespace
			all = append(all, resource{b.version.WithResource(r.Resource), r.ResponseKind.Kind, isNamespaced})
		}
	}

	return all, discovered != nil
}

const onlyMetadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"

// maxListed bounds the memory that an extension server can take.
const maxListed = 200_000

// listObjects takes "" for all namespaces.
func listObjects(ctx context.Context, api inprocess.Client, r resource, namespace string) (all []object, _ error) {
	call := inprocess.Call{
		Path:   r.pathOf(namespace),
		Query:  url.Values{"limit": {"500"}},
		Header: http.Header{"Accept": {onlyMetadata}},
	}

	for pages := 0; len(all) < maxListed && pages < maxListed; pages++ {
		var page metav1.PartialObjectMetadataList
		if err := api.Do(ctx, call, &page); err != nil {
			return nil, fmt.Errorf("listing %s: %w", r.GroupResource(), err)
		}

		for _, item := range page.Items {
			meta := item.ObjectMeta
			meta.Labels, meta.Annotations, meta.ManagedFields = nil, nil, nil
			all = append(all, object{&meta, r})
		}

		if page.Continue == "" {
			return all, nil
		}

		call.Query.Set("continue", page.Continue)
	}

	return nil, fmt.Errorf("listing %s: there are more than %d", r.GroupResource(), maxListed)
}

// deleteObject takes an object that has changed or gone for no error. The caller looks again.
func deleteObject(ctx context.Context, api inprocess.Client, o object, policy metav1.DeletionPropagation) error {
	how := metav1.DeleteOptions{
		TypeMeta:          metav1.TypeMeta{APIVersion: "v1", Kind: "DeleteOptions"},
		PropagationPolicy: &policy,
		Preconditions:     &metav1.Preconditions{},
	}
	if o.UID != "" {
		how.Preconditions.UID = &o.UID
	}

	if o.ResourceVersion != "" {
		how.Preconditions.ResourceVersion = &o.ResourceVersion
	}

	call := inprocess.Call{Method: http.MethodDelete, Path: o.resource.pathOf(o.Namespace, o.Name), Body: how}
	if err := api.Do(ctx, call, nil); !isDoneOrOvertaken(err) {
		return fmt.Errorf("deleting %s: %w", o, err)
	}

	return nil
}

// patchMetadata replaces one list in the metadata, unless the object has changed or gone.
func patchMetadata(ctx context.Context, api inprocess.Client, o object, member string, list any) error {
	patch := map[string]any{"metadata": map[string]any{member: list, "resourceVersion": o.ResourceVersion}}
	call := inprocess.Call{Method: http.MethodPatch, Path: o.resource.pathOf(o.Namespace, o.Name), Body: patch}
	if err := api.Do(ctx, call, nil); !isDoneOrOvertaken(err) {
		return fmt.Errorf("writing the %s of %s: %w", member, o, err)
	}

	return nil
}

func isDoneOrOvertaken(err error) bool {
	return err == nil || apierrors.IsNotFound(err) || apierrors.IsConflict(err)
}
