package registry

import (
	"context"
	"net/http"
)

// APIGroup and APIResource are what a role of Kubernetes' API names to grant access to repositories.
const (
	APIGroup    = "clusterparts.github.io"
	APIResource = "repositories"
)

// The verbs that a client may be allowed to apply to a repository. No verb includes another. Most clients that push
// also need VerbPull, because they first ask which blobs the repository has.
const (
	VerbPull   = "pull"   // read manifests and blobs, list tags, see the repository in the catalog, and mount its blobs
	VerbPush   = "push"   // add blobs and manifests, and move tags
	VerbDelete = "delete" // delete tags, manifests and blobs
)

// permission reports whether the client of a request may apply a verb to a repository.
type permission = func(ctx context.Context, verb, repository string) bool

// Describe returns the verb that a request of the distribution API needs, and the request's repository. Verb and
// repository are empty if the request is for no repository. Describe fits apiserver.PathHandler.
func Describe(req *http.Request) (verb, repository string) {
	parts := routePattern.FindStringSubmatch(req.URL.Path)
	switch {
	case parts == nil:
		return "", ""
	case parts[2] == "blobs/uploads":
		return VerbPush, parts[1]
	case req.Method == http.MethodGet || req.Method == http.MethodHead:
		return VerbPull, parts[1]
	case req.Method == http.MethodDelete:
		return VerbDelete, parts[1]
	}

	return VerbPush, parts[1]
}

// WriteError answers a request with an error in the format of the distribution API. WriteError fits
// apiserver.PathHandler.
func WriteError(w http.ResponseWriter, status int, message string) {
	code := "UNAVAILABLE"
	switch status {
	case http.StatusUnauthorized:
		code = "UNAUTHORIZED"
	case http.StatusForbidden:
		code = "DENIED"
	case http.StatusTooManyRequests:
		code = "TOOMANYREQUESTS"
	case http.StatusBadRequest, http.StatusNotFound:
		code = "UNSUPPORTED"
	}

	w.Header().Set(versionHeader, apiVersion)
	writeRefusal(w, &refusal{status, code, message})
}

// Handler is [Registry.ServeHTTP] for clients that the caller has authenticated, in place of Config.Users. allows
// reports whether the client may apply a verb to a repository, as apiserver.Allows does. allows gets a context that is
// derived from the request's context, and is called concurrently. A nil allows refuses everything.
func (r *Registry) Handler(allows func(ctx context.Context, verb, repository string) bool) http.Handler {
	if allows == nil {
		allows = func(context.Context, string, string) bool { return false }
	}

	return r.handle(func(w http.ResponseWriter, req *http.Request) error {
		verb, repository := Describe(req)
		if verb != "" && !allows(req.Context(), verb, repository) {
			r.denied.Add(1)
			return refuse(http.StatusForbidden, "DENIED", "this user may not %s in %.100q", verb, repository)
		}

		return r.routeFor(allows, w, req)
	})
}
