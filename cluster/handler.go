package cluster

import (
	"embed"
	"errors"
	"fmt"
	"net/http"
	"path"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/promtext"
)

//go:embed page
var pageFiles embed.FS

// The page loads nothing but its own files, and the browser refuses to parse any string of its script as HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'self'; require-trusted-types-for 'script'"

// Handler returns an HTTP handler that shows the cluster as this node sees it:
//
//	/            a page that updates itself: nodes, sets, pods, services, who may reach whom, events and the store
//	/state.json  what the page shows; ?filter=web+node=n1 selects pods by words, and by node=, set= and state=
//	/metrics     [Node.Stats] for Prometheus, with the names of prom.Collector("cluster", node.Stats)
//	/healthz     200 until the node has stopped, then 503
//	/readyz      200 while the node has caught up and has its lease; otherwise 503 with the reason, also while it is
//	             drained and once Shutdown has begun
//
// Mount it at the root or under any prefix:
//
//	mux.Handle("/cluster/", http.StripPrefix("/cluster", node.Handler()))
//
// The handler has no authentication: whoever reaches it sees names, addresses, policies and messages. It never shows a pod's
// arguments, Env, Data, annotations or log. But messages quote the errors of Config.Run and of probes, and those may have the
// name of a program, the path of an HTTP probe, or what the Command of a failed probe has printed. The handler changes nothing, and
// allows only GET and HEAD.
//
// It reads only this node's memory, so it also answers before the node is ready, without a majority, and after Close. It does no
// work between requests. All viewers share one state, which is computed at most twice a second, and less often where that would take
// more than about a tenth of the time. Each state serves 32 different filters; further ones get status 429 until the next. Long lists
// are cut, keeping what is in trouble, and their member "omitted" counts the rest. Later versions may add members to the JSON.
func (n *Node) Handler() http.Handler {
	n.handler.CompareAndSwap(nil, &handler{node: n, states: stateCache{turn: make(chan struct{}, 1)}})
	return n.handler.Load()
}

type handler struct {
	node   *Node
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
		writeResponse(w, r, promtext.ContentType, promtext.Encode("cluster", h.node.Stats()))
	case "healthz":
		serveHealth(w, r, h.node.describeStop())
	case "readyz":
		serveHealth(w, r, h.node.describeUnreadiness())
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
	body, _ := pageFiles.ReadFile("page/" + name) // it is embedded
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

// describeStop says why the node has stopped, or returns "".
func (n *Node) describeStop() string {
	if n.ctx.Err() == nil {
		return ""
	}
	return "it has stopped: " + n.describeWait()
}

// describeUnreadiness says why a load balancer should not send to the node, or returns "".
func (n *Node) describeUnreadiness() string {
	switch waiting := n.describeWait(); {
	case n.ctx.Err() != nil:
		return n.describeStop()
	case n.shuttingDown.Load():
		return "it is shutting down"
	case waiting != "":
		return waiting
	case n.isDraining():
		return "it is draining"
	}
	return ""
}
