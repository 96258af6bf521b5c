package garbage

import (
	"context"
	"fmt"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
)

// Dependent is an object that the API has given owners.
type Dependent struct {
	Type *kube.Type
	Meta *metav1.ObjectMeta
}

// FindDependents returns the objects that have a wanted owner. It is for owners that the Collector cannot look up.
func FindDependents(
	ctx context.Context, r *registry.Registry, isWanted func(metav1.OwnerReference) bool,
) (found []Dependent, _ error) {
	catalog, err := r.Catalog(ctx)
	if err != nil {
		return nil, err
	}

	all, err := r.List(ctx, links, "")
	if err != nil {
		return nil, fmt.Errorf("listing the objects that have owners: %w", err)
	}

	for _, link := range all {
		if !slices.ContainsFunc(link.Meta.OwnerReferences, isWanted) {
			continue
		}

		t, name := targetOf(catalog, link)
		if t == nil {
			continue
		}

		e, err := r.Read(ctx, t.View, name)
		if err != nil {
			return nil, fmt.Errorf("reading %s %s: %w", t.Kind, name, err)
		}
		if e != nil {
			found = append(found, Dependent{t, e.Meta})
		}
	}

	return found, nil
}
