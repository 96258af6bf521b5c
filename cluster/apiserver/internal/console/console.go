// Package console serves the node's page at /ui/, for the API's users. It only narrows the page's state to what a user
// may list. For logs and actions, its scripts call the ordinary API with the user's token, so roles, admission and the
// audit log hold for them too.
package console

import (
	"context"
	"embed"
	"net/http"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/control/page"
)

//go:embed files
var files embed.FS

// ServeFile answers a request for one of the page's files, which are the same in every cluster, and reports whether it
// was one.
func ServeFile(w http.ResponseWriter, r *http.Request) bool {
	name, isBelow := strings.CutPrefix(r.URL.Path, "/ui/")
	if !isBelow && name != "/ui" || strings.HasSuffix(name, ".json") {
		return false
	}

	w.Header().Set("Cross-Origin-Opener-Policy", "same-origin")
	switch {
	case !page.Admit(w, r):
	case name == "" || !isBelow:
		addition, _ := files.ReadFile("files/console.html") // it is embedded
		page.ServeIndex(w, r, addition)
	default:
		page.ServeFile(w, r, name, files)
	}

	return true
}

// Server is safe for concurrent use.
type Server struct {
	Page       *page.Handler
	Store      *storage.Store
	Namespaces *kube.Type
	Roles      *rbac.Authorizer
}

// ServeData is the kube.Handler of all else below /ui/.
func (s *Server) ServeData(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	viewer := page.Viewer{
		Name:      q.User.Name,
		Namespace: q.Query.Get("namespace"),
		MayList: func(resource, namespace string) bool {
			resource, group, _ := strings.Cut(resource, ".")
			// Unlike Authorize, this needs no majority, without which the page is needed most.
			grant, err := s.Roles.FindGrant(r.Context(), &kube.Request{
				User:      q.User,
				Verb:      "list",
				Group:     group,
				Resource:  resource,
				Namespace: namespace,
			})

			return grant != nil && err == nil
		},
	}

	switch {
	case viewer.Namespace != "" && len(apivalidation.ValidateNamespaceName(viewer.Namespace, false)) > 0:
		return apierrors.NewBadRequest("namespace must be a DNS label")
	case !page.Admit(w, r):
	case q.Path == "/ui/state.json":
		s.Page.ServeViewer(w, r, viewer)
	case q.Path == "/ui/session.json":
		return s.serveSession(r.Context(), w, viewer)
	default:
		return kube.ErrNoRoute
	}

	return nil
}

// serveSession tells who has logged in, and the namespaces to choose from: those where that user may list pods or
// deployments, with "" for all.
func (s *Server) serveSession(ctx context.Context, w http.ResponseWriter, v page.Viewer) error {
	all, err := s.Store.List(ctx, s.Namespaces.View, "")
	if err != nil {
		return err
	}

	names := []string{""}
	for _, e := range all {
		names = append(names, e.Meta.Name)
	}

	names = slices.DeleteFunc(names, func(name string) bool {
		return !v.MayList("pods", name) && !v.MayList("deployments.apps", name)
	})

	if slices.Contains(names, "") && !v.MayList("namespaces", "") { // they would be that list
		names = []string{""}
	}

	kube.WriteJSON(w, http.StatusOK, kube.Encode(map[string]any{"user": v.Name, "namespaces": names}))
	return nil
}
