package bare

import (
	"fmt"
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
)

// RefuseStreams replaces the logs of pods, and the connections to pods, for a cluster in which no pod runs.
func RefuseStreams(r *registry.Registry, types kube.Catalog) {
	pods := types.Kind("", "Pod")
	serve := func(w http.ResponseWriter, request *http.Request, q *kube.Request) error {
		pod, err := r.Get(request.Context(), pods, kube.Name{Namespace: q.Namespace, Name: q.Name})
		if err != nil {
			return err
		}

		if node := kube.Field[string](pod.Object(), "spec", "nodeName"); node != "" {
			return apierrors.NewServiceUnavailable(fmt.Sprintf("node %s has no kubelet", node))
		}
		if q.Subresource != "log" {
			return apierrors.NewBadRequest(fmt.Sprintf("pod %s does not have a host assigned", q.Name))
		}

		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	for _, subresource := range pods.Subresources {
		if subresource.Serve != nil {
			subresource.Serve = serve
		}
	}
}
