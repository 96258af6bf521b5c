package apiserver

import (
	"context"
	"fmt"

	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/managedfields"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
)

// wireOpenAPI completes the types, which all have their views by now, and describes them.
func (w *wiring) wireOpenAPI() error {
	builtin.ShareViews(w.types)
	for _, t := range w.types {
		if t.Structure == nil {
			t.Structure = func() (managedfields.TypeConverter, error) { return openapi.Structure(t) }
		}
	}

	documents := &openapi.Server{Catalog: w.registry.Catalog, Extensions: w.aggregator.DescribeExtensions}
	w.routes["openapi"] = w.aggregator.ServeOpenAPI(documents.Serve)
	w.defaults = append(w.defaults, w.publishServiceRanges)
	return nil
}

// publishServiceRanges creates the object from which programs learn where services get their addresses.
func (w *wiring) publishServiceRanges(ctx context.Context) error {
	ranges := &networkingv1.ServiceCIDR{ObjectMeta: metav1.ObjectMeta{Name: "kubernetes"}}
	for _, prefix := range w.node.Config().PodNetwork.Services {
		ranges.Spec.CIDRs = append(ranges.Spec.CIDRs, prefix.Masked().String())
	}

	if len(ranges.Spec.CIDRs) == 0 {
		return nil
	}

	t := w.types.Kind(networkingv1.GroupName, "ServiceCIDR")
	if _, err := w.registry.Get(ctx, t, kube.NameOf(ranges)); !apierrors.IsNotFound(err) {
		return err
	}

	_, err := w.registry.Create(ctx, t, kube.From(ranges))
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("creating the ServiceCIDR %s: %w", ranges.Name, err)
	}

	return nil
}
