package registry

import (
	"context"
	_ "crypto/sha512" // an algorithm of digests
	"io"
	"net/http"
	"regexp"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	clientTimeout = time.Minute // for one read or write

	versionHeader = "Docker-Distribution-Api-Version"
	apiVersion    = "registry/2.0"
)

var (
	routePattern      = regexp.MustCompile(`^/v2/(.+)/(blobs/uploads|blobs|manifests|tags|referrers)/([^/]*)$`)
	repositoryPattern = regexp.MustCompile(`^[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*$`)
	tagPattern        = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}$`)
)

func isRepository(name string) bool { return len(name) <= 255 && repositoryPattern.MatchString(name) }

func parseDigest(text string) (digest.Digest, error) {
	id, err := digest.Parse(text)
	if err != nil {
		return "", refuse(http.StatusBadRequest, "DIGEST_INVALID", "%.150q is no digest", text)
	}
	return id, nil
}

// request is a call for something in a repository.
type request struct {
	*http.Request
	repository string
	reference  string     // the last part of the path
	allows     permission // nil for a node of the cluster
}

func (q request) location(kind, reference string) string {
	return "/v2/" + q.repository + "/" + kind + "/" + reference
}

// ServeHTTP serves the OCI distribution API under /v2/ to Config.Users. The requests carry passwords, so serve the
// handler with TLS. A client that neither sends nor reads for a minute is cut off; this limit replaces the server's
// ReadTimeout and WriteTimeout.
func (r *Registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	name, password, hasLogin := req.BasicAuth()
	switch user, isKnown := r.cfg.findUser(name, password); {
	case !isKnown:
		if hasLogin {
			r.denied.Add(1)
		}
		w.Header().Set("Www-Authenticate", `Basic realm="registry"`)
		r.writeError(w, req, refuse(http.StatusUnauthorized, "UNAUTHORIZED",
			"the user or the password is missing or wrong"))
	case user.ReadOnly && req.Method != http.MethodGet && req.Method != http.MethodHead:
		r.denied.Add(1)
		r.writeError(w, req, refuse(http.StatusForbidden, "DENIED", "this user may only pull"))
	default:
		allows := func(_ context.Context, verb, _ string) bool { return !user.ReadOnly || verb == VerbPull }
		r.Handler(allows).ServeHTTP(w, req)
	}
}

// handle runs a request as a call that Close can end, and answers its error.
func (r *Registry) handle(serve func(http.ResponseWriter, *http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, req *http.Request) {
		client := &exchange{ResponseWriter: w, body: req.Body, control: http.NewResponseController(w)}
		err := r.call(req.Context(), func(ctx context.Context) error {
			defer client.finish()
			defer context.AfterFunc(ctx, client.interrupt)()
			inner := req.WithContext(ctx)
			inner.Body = io.NopCloser(client)
			return serve(client, inner)
		})

		if err != nil {
			r.writeError(w, req, err)
		}
	}
}

// exchange gives each read and write of a request a deadline.
type exchange struct {
	http.ResponseWriter
	body    io.Reader
	control *http.ResponseController

	mu     sync.Mutex
	isOver bool
}

// setDeadline ignores a server that has no deadlines.
func (e *exchange) setDeadline(set func(time.Time) error, t time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.isOver {
		_ = set(t)
	}
}

// Read and Write take their deadline back, since the node's own work may be longer.
func (e *exchange) Read(p []byte) (int, error) {
	e.setDeadline(e.control.SetReadDeadline, time.Now().Add(clientTimeout))
	n, err := e.body.Read(p)
	if err == nil || err == io.EOF {
		e.setDeadline(e.control.SetReadDeadline, time.Time{})
	}
	return n, err
}

func (e *exchange) Write(p []byte) (int, error) {
	e.setDeadline(e.control.SetWriteDeadline, time.Now().Add(clientTimeout))
	defer e.setDeadline(e.control.SetWriteDeadline, time.Time{})
	return e.ResponseWriter.Write(p)
}

func (e *exchange) Unwrap() http.ResponseWriter { return e.ResponseWriter }

func (e *exchange) interrupt() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.isOver {
		_, _, e.isOver = e.control.SetReadDeadline(time.Now()), e.control.SetWriteDeadline(time.Now()), true
	}
}

func (e *exchange) finish() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.isOver = true
}

// route serves a node of the cluster.
func (r *Registry) route(w http.ResponseWriter, req *http.Request) error {
	return r.routeFor(nil, w, req)
}

// routeFor serves a client who has the right that Describe names.
func (r *Registry) routeFor(allows permission, w http.ResponseWriter, req *http.Request) error {
	w.Header().Set(versionHeader, apiVersion)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if req.URL.Path == "/v2/" {
		writeJSON(w, http.StatusOK, "application/json", struct{}{})
		return nil
	}

	if req.URL.Path == catalogPath && req.Method == http.MethodGet && allows != nil {
		return r.listRepositories(allows, w, req)
	}

	parts := routePattern.FindStringSubmatch(req.URL.Path)
	if parts == nil || parts[2] == "tags" && parts[3] != "list" {
		return refuse(http.StatusNotFound, "UNSUPPORTED", "there is no such endpoint")
	}

	q := request{req, parts[1], parts[3], allows}
	isPullOfImport := allows == nil && isImported(pulledRepository(req))
	if !isRepository(q.repository) && !isPullOfImport {
		return refuse(http.StatusBadRequest, "NAME_INVALID", "%.100q is not like team/app", q.repository)
	}

	if parts[2] == "blobs/uploads" {
		if err := r.reserveUpload(q); err != nil {
			return err
		}
	}

	switch req.Method + " " + parts[2] {
	case "GET blobs", "HEAD blobs":
		return r.getBlob(w, q)
	case "DELETE blobs":
		return r.deleteBlob(w, q)
	case "POST blobs/uploads":
		return r.startUpload(w, q)
	case "GET blobs/uploads", "PATCH blobs/uploads", "PUT blobs/uploads", "DELETE blobs/uploads":
		return r.continueUpload(w, q)
	case "GET manifests", "HEAD manifests":
		return r.getManifest(w, q)
	case "PUT manifests":
		return r.putManifest(w, q)
	case "DELETE manifests":
		return r.deleteManifest(w, q)
	case "GET tags":
		return r.listTags(w, q)
	case "GET referrers":
		return r.listReferrers(w, q)
	}

	return refuse(http.StatusMethodNotAllowed, "UNSUPPORTED", "this endpoint has no such method")
}
