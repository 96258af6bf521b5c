package apiserver

import (
	"context"
	"net/http"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func (w *wiring) wireAccess() error {
	w.authorize = func(_ context.Context, q *kube.Request) error {
		if !slices.Contains(q.User.Groups, "system:masters") {
			return kube.NewError(http.StatusForbidden, metav1.StatusReasonForbidden, "forbidden")
		}
		return nil
	}
	w.guard = func(out http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error {
		if w.cfg.Authenticate != nil {
			if user, err := w.cfg.Authenticate(r); err == nil && user != nil {
				q.User = kube.User(*user)
			}
		}
		if err := w.authorize(r.Context(), q); err != nil {
			return err
		}
		return next(out, r, q)
	}
	return nil
}
