package apiserver

import (
	"net/http"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/console"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/internal/control/page"
)

func (w *wiring) wireConsole() error {
	roles := rbac.New(w.registry, w.types)
	c := &console.Server{
		Page:       w.node.Handler().(*page.Handler),
		Store:      w.registry.Store,
		Namespaces: w.types.Kind("", "Namespace"),
		Roles:      roles,
	}

	w.routes["ui"] = c.ServeData
	guard := w.guard
	w.guard = func(out http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error {
		if console.ServeFile(out, r) { // the form for the login is among them
			return nil
		}
		return guard(out, r, q, next)
	}

	return nil
}
