package apiserver

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// wireHandlers comes last, so that it knows all paths of the API.
func (w *wiring) wireHandlers() error {
	errs := validation.FieldErrors{Object: "apiserver.Config"}
	for i, h := range w.cfg.Handlers {
		segment := strings.Trim(h.Path, "/")
		if w.routes[segment] != nil {
			errs.Addf(fmt.Sprintf("Handlers[%d].Path", i), "is %q, which is served already", h.Path)
			continue
		}

		w.routes[segment] = func(out http.ResponseWriter, r *http.Request, q *kube.Request) error {
			return w.callHandler(&h, out, r, q)
		}
	}

	return errs.Err()
}

func (w *wiring) callHandler(h *PathHandler, out http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if !q.IsForHandler { // the path lacks its final slash, so Describe has not seen the request
		return kube.ErrNoRoute
	}

	allows := allowsFunc(func(ctx context.Context, verb, name string) bool {
		grant, _ := w.roles.FindGrant(ctx, &kube.Request{ // after an error there is no grant
			User:         q.User,
			Verb:         verb,
			Group:        h.Group,
			Resource:     h.Resource,
			Name:         name,
			IsForHandler: true,
		})
		return grant != nil
	})

	ctx := r.Context()
	defer cutOffWhenLate(ctx, out, math.MaxInt64)()

	h.Handler.ServeHTTP(out, r.WithContext(context.WithValue(ctx, allowsKey{}, allows)))
	return nil
}
