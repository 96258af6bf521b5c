package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"runtime"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	kubeversion "k8s.io/apimachinery/pkg/version"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

func serveVersion(w http.ResponseWriter, _ *http.Request, _ *kube.Request) error {
	kube.WriteJSON(w, http.StatusOK, kube.Encode(kubeversion.Info{
		Major:      "1",
		Minor:      kube.Minor,
		GitVersion: kube.Release,
		GoVersion:  runtime.Version(),
		Compiler:   runtime.Compiler,
		Platform:   runtime.GOOS + "/" + runtime.GOARCH,
	}))
	return nil
}

func serveLiveness(w http.ResponseWriter, _ *http.Request, _ *kube.Request) error {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprint(w, "ok")
	return nil
}

// serveReadiness gives no reason, since anybody may ask.
func (w *wiring) serveReadiness(out http.ResponseWriter, r *http.Request, q *kube.Request) error {
	ctx, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()
	if w.waitReady(ctx) != nil || w.registry.Sync(retry.HideDeadline(ctx)) != nil {
		return apierrors.NewServiceUnavailable("not ready")
	}
	return serveLiveness(out, r, q)
}
