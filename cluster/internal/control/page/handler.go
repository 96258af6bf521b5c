// Package page serves a node's live page, its metrics and its health checks. cluster.Node.Handler describes the routes.
//
// A panel is a member of pageState (state.go), a file that fills it, and a function in files/overview.js that draws it.
package page

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/webguard"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/promtext"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

//go:embed files
var pageFiles embed.FS

// The page loads nothing but its own files, and the browser refuses to parse any string of its script as HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'self'; require-trusted-types-for 'script'"

// Sources are what is shown. A part that the node lacks is nil.
type Sources struct {
	Cluster, Node string
	Addr          netip.AddrPort
	Network       state.PodNetwork

	Store     *raftstore.Store
	Tables    *state.Tables
	Members   *membership.Members
	Endpoints *service.Tracker
	Policy    *netpolicy.Tracker
	Enforcer  *netpolicy.Enforcer
	// DryRun is that of the Enforcer. ProxyChecks means that a proxy in user space asks Policy about each connection.
	DryRun, ProxyChecks bool

	View   func() *view.View // nil until it is loaded
	Loaded func() (endpoints, policies bool)
	// WaitEndpoints waits until Endpoints has reached a revision of the View.
	WaitEndpoints func(ctx context.Context, rev uint64) error
	// UnservedServices has the reason for each service that the node's proxy does not serve. UnreachableNodes are those
	// to whose pods its packets do not get.
	UnservedServices func() map[string]string
	UnreachableNodes func() []string

	// Usage returns what is known of these pods, by key, and does not wait for more.
	Usage func([]*workload.Pod) map[string]workload.Usage
	// Traffic does the same for the routes, by kind/namespace/name. It returns nil while nothing is known.
	Traffic func() map[string]usage.Traffic

	Hosts []string // cluster.Config.Hosts

	Leader  func() string
	Health  func() Health
	Events  func() []state.Event
	Metrics func() []byte // in Prometheus' text format
}

// Health has the reason for each thing that is wrong with a node, or "".
type Health struct {
	Stopped string
	Waiting string // it has not caught up, or has no lease
	Unready string // a load balancer should not send to it
}

// NewHandler returns a handler that does no work between requests. ctx is that of the node.
func NewHandler(ctx context.Context, from Sources) *Handler {
	h := &Handler{node: &sources{from, ctx}, states: stateCache{turn: make(chan struct{}, 1)}}
	h.guarded = webguard.Handler(http.HandlerFunc(h.route), "cluster.Config.Hosts", from.Hosts)
	return h
}

type sources struct {
	Sources
	ctx context.Context
}

// Handler is safe for concurrent use.
type Handler struct {
	node    *sources
	states  stateCache
	guarded http.Handler
}

// Admit sets the headers that all of the page's answers have. If it returns false, it has refused the method.
func Admit(w http.ResponseWriter, r *http.Request) bool {
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "only GET and HEAD are allowed", http.StatusMethodNotAllowed)
		return false
	}
	return true
}

// ServeHTTP serves the page without a login.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.guarded.ServeHTTP(w, r) }

func (h *Handler) route(w http.ResponseWriter, r *http.Request) {
	if !Admit(w, r) {
		return
	}

	switch name := strings.TrimPrefix(r.URL.Path, "/"); name { // a stripped prefix may include the slash
	case "":
		ServeIndex(w, r, nil)
	case "state.json":
		h.serveState(w, r, scope{})
	case "metrics":
		writeResponse(w, r, promtext.ContentType, h.node.Metrics())
	case "healthz":
		serveHealth(w, r, h.node.Health().Stopped)
	case "readyz":
		serveHealth(w, r, h.node.Health().Unready)
	default:
		ServeFile(w, r, name)
	}
}

// ServeIndex first adds the slash that the page's relative links need. The redirect is relative too, since a proxy may
// have removed more of the path. addition is HTML for the end of the body.
func ServeIndex(w http.ResponseWriter, r *http.Request, addition []byte) {
	if asked, _, _ := strings.Cut(r.RequestURI, "?"); strings.HasPrefix(asked, "/") && !strings.HasSuffix(asked, "/") {
		w.Header().Set("Location", "./"+path.Base(asked)+"/")
		w.WriteHeader(http.StatusTemporaryRedirect)
		return
	}
	index, _ := pageFiles.ReadFile("files/index.html") // it is embedded
	end := bytes.LastIndex(index, []byte("</body>"))
	writeResponse(w, r, "text/html; charset=utf-8", slices.Concat(index[:end], addition, index[end:]))
}

var contentTypes = map[string]string{
	".css": "text/css; charset=utf-8",
	".js":  "text/javascript; charset=utf-8",
	".svg": "image/svg+xml",
}

// ServeFile serves a script, style sheet or image from the directory "files" of the page, or of one of its additions.
func ServeFile(w http.ResponseWriter, r *http.Request, name string, additions ...embed.FS) {
	for _, files := range append(additions, pageFiles) {
		if body, err := files.ReadFile("files/" + name); err == nil && contentTypes[path.Ext(name)] != "" {
			writeResponse(w, r, contentTypes[path.Ext(name)], body)
			return
		}
	}
	http.NotFound(w, r)
}

// ServeViewer serves state.json to one who has logged in.
func (h *Handler) ServeViewer(w http.ResponseWriter, r *http.Request, v Viewer) {
	h.serveState(w, r, v.scope())
}

func (h *Handler) serveState(w http.ResponseWriter, r *http.Request, s scope) {
	q, err := parseQuery(r.URL.Query(), s)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	switch body, err := h.states.encodeState(r.Context(), h.node, q); {
	case errors.Is(err, errTooManyFilters):
		w.Header().Set("Retry-After", "1")
		http.Error(w, err.Error(), http.StatusTooManyRequests)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		writeResponse(w, r, "application/json", body)
	}
}

func serveHealth(w http.ResponseWriter, r *http.Request, problem string) {
	if problem != "" {
		http.Error(w, problem, http.StatusServiceUnavailable)
		return
	}
	writeResponse(w, r, "text/plain; charset=utf-8", []byte("ok\n"))
}

func writeResponse(w http.ResponseWriter, r *http.Request, contentType string, body []byte) {
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	if r.Method != http.MethodHead {
		_, _ = w.Write(body) // the client has gone
	}
}
