// Package page serves a node's live page, its metrics and its health checks. cluster.Node.Handler describes the routes.
//
// A panel is a member of pageState (state.go), a file that fills it, and a function in files/page.js that draws it.
package page

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"path"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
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
	// UnservedServices has the reason for each service that the node's proxy does not serve. UnreachableNodes are those to whose
	// pods its packets do not get.
	UnservedServices func() map[string]string
	UnreachableNodes func() []string

	// Usage returns what is known of these pods, by key, and does not wait for more.
	Usage func([]*workload.Pod) map[string]workload.Usage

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
func NewHandler(ctx context.Context, from Sources) http.Handler {
	return &handler{node: &sources{from, ctx}, states: stateCache{turn: make(chan struct{}, 1)}}
}

type sources struct {
	Sources
	ctx context.Context
}

type handler struct {
	node   *sources
	states stateCache
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "only GET and HEAD are allowed", http.StatusMethodNotAllowed)
		return
	}
	switch name := strings.TrimPrefix(r.URL.Path, "/"); name { // a stripped prefix may include the slash
	case "":
		serveIndex(w, r)
	case "page.css":
		servePageFile(w, r, name, "text/css; charset=utf-8")
	case "page.js":
		servePageFile(w, r, name, "text/javascript; charset=utf-8")
	case "icon.svg":
		servePageFile(w, r, name, "image/svg+xml")
	case "state.json":
		h.serveState(w, r)
	case "metrics":
		writeResponse(w, r, promtext.ContentType, h.node.Metrics())
	case "healthz":
		serveHealth(w, r, h.node.Health().Stopped)
	case "readyz":
		serveHealth(w, r, h.node.Health().Unready)
	default:
		http.NotFound(w, r)
	}
}

// serveIndex first adds the slash that the page's relative links need. The redirect is relative too, since a proxy may have
// removed more of the path.
func serveIndex(w http.ResponseWriter, r *http.Request) {
	if asked, _, _ := strings.Cut(r.RequestURI, "?"); strings.HasPrefix(asked, "/") && !strings.HasSuffix(asked, "/") {
		w.Header().Set("Location", "./"+path.Base(asked)+"/")
		w.WriteHeader(http.StatusTemporaryRedirect)
		return
	}
	servePageFile(w, r, "index.html", "text/html; charset=utf-8")
}

func servePageFile(w http.ResponseWriter, r *http.Request, name, contentType string) {
	body, _ := pageFiles.ReadFile("files/" + name) // it is embedded
	writeResponse(w, r, contentType, body)
}

func (h *handler) serveState(w http.ResponseWriter, r *http.Request) {
	filter := strings.TrimSpace(r.URL.Query().Get("filter"))
	if len(filter) > maxFilterBytes || len(strings.Fields(filter)) > maxFilterWords {
		http.Error(w, fmt.Sprintf("filter: must have at most %d bytes and %d words", maxFilterBytes, maxFilterWords), http.StatusBadRequest)
		return
	}
	switch body, err := h.states.encodeState(r.Context(), h.node, filter); {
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
