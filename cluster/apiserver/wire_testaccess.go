package apiserver

import (
	"context"
	"crypto/tls"
	"net/http"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/guard"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// wireTestAccess replaces keys and guards as the flags of envtest ask.
func (w *wiring) wireTestAccess(g *guard.Guard) {
	access := w.mode.Access
	if access == nil {
		return
	}

	w.tls = &tls.Config{
		MinVersion:   tls.VersionTLS12,
		Certificates: []tls.Certificate{access.Certificate},
		ClientAuth:   tls.RequestClientCert,
	}
	w.issuer.ClientCAs = access.ClientCAs
	w.issuer.TokenKey = access.TokenKey

	g.AllowsAnonymous = access.AllowsAnonymous
	w.roles.AllowsAll = access.AllowsAll
	if access.RefusesPrivileged {
		w.registry.Validate = append(w.registry.Validate, refusePrivileged)
	}

	w.guard = func(out http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error {
		if err := access.Intercept(r, q.Resource != ""); err != nil {
			return err
		}
		return g.Serve(out, r, q, next)
	}
}

func refusePrivileged(_ context.Context, c *kube.Change) error {
	pod, hasPod := c.Type.PodPath()
	if !hasPod || c.Delete != nil {
		return nil
	}

	for _, list := range []string{"initContainers", "containers", "ephemeralContainers"} {
		path := slices.Concat(pod, []string{"spec", list})
		for i, container := range kube.Field[[]any](c.New, path...) {
			members, _ := container.(map[string]any)
			if kube.Field[bool](&kube.Object{Object: members}, "securityContext", "privileged") {
				at := field.NewPath(path[0], path[1:]...).Index(i).Child("securityContext", "privileged")
				causes := field.ErrorList{field.Forbidden(at, "disallowed by cluster policy")}
				return apierrors.NewInvalid(c.Type.GroupKind(), c.Name.Name, causes)
			}
		}
	}

	return nil
}
