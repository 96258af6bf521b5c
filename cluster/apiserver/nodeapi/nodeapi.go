// Package nodeapi serves what Prometheus, metrics-server and other agents read of a kubelet: /metrics,
// /metrics/cadvisor, /metrics/resource, /metrics/probes, /stats/summary, /pods, /runningpods and /healthz. Give [Addon]
// to every node, including the workers, and open an apiserver.Server on at least one server.
//
// The paths are then at /api/v1/nodes/NAME/proxy, for which a worker opens no port. With Config.Listen they are also on
// a port that the Node names. The port has TLS under the API's CA, takes the API's tokens and client certificates, and
// asks the API's roles for the verb get on these subresources of the node:
//
//	/metrics, /metrics/…   nodes/metrics
//	/stats/summary         nodes/stats
//	/pods, /runningpods    nodes/pods or nodes/proxy
//	/healthz               nodes/healthz or nodes/proxy
//
// A server decides on each login, and the node remembers a permission for 30 s. So the port serves nobody once the node
// has been without an API server for that long. The node makes its own key, and gets no key of the cluster.
//
// Nothing here changes a pod or reads its logs. See
// https://github.com/clusterparts/clusterparts/blob/main/cluster/orchestrator/docs/monitoring.md.
package nodeapi

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
)

// Config configures [Addon]. The zero value serves only through the API's proxy.
type Config struct {
	// Listen is the address of the node's port, as host:port. A kubelet has ":10250". Clients take the port from the
	// Node, and reach it at the node's addresses. Default: the node opens no port.
	Listen string
	// Optional lets the node start without the port, with a warning, if it cannot listen. Default: cluster.Open fails.
	Optional bool
	// Network is used to listen. Default: the operating system's network.
	Network clusterparts.Network
}

// Validate returns a *clusterparts.FieldError if no machine could listen on c.Listen, or nil.
func (c Config) Validate() error {
	if c.Listen == "" {
		return nil
	}

	_, port, err := net.SplitHostPort(c.Listen)
	if err == nil {
		_, err = net.LookupPort("tcp", port)
	}
	if err == nil {
		return nil
	}

	return &clusterparts.FieldError{
		Object: "nodeapi.Config",
		Path:   "Listen",
		Reason: fmt.Sprintf("is %.80q; must be host:port, with a port up to 65535", c.Listen),
	}
}

// Addon returns the addon, for cluster.Config.Addons. The addon does nothing while nobody asks.
//
// Errors of cluster.Open: a *clusterparts.FieldError for cfg, the error of listening, and cluster.ErrNoStore.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: nodelink.Addon, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		if err := cfg.Validate(); err != nil {
			return cluster.Attachment{}, err
		}
		if n.KV == nil {
			return cluster.Attachment{}, cluster.ErrNoStore
		}

		e := &endpoints{
			node:    n,
			metrics: nodestats.NewHandler(nodestats.Config{Summary: n.Summary, KubernetesVersion: kube.Release}),
		}

		attached := cluster.Attachment{Serve: e.serveServer}
		if !n.IsWorker() {
			attached.ServeWorker = e.serveWorker
		}
		if cfg.Listen == "" {
			return attached, nil
		}

		p, err := openPort(cfg, e)
		switch {
		case err == nil:
			attached.MetricsPort, attached.Run, attached.Close = p.number, p.serve, p.close
		case cfg.Optional:
			n.Config().Logger.Warn("the node's metrics are served only through the API's proxy", "error", err)
		default:
			return cluster.Attachment{}, err
		}

		return attached, nil
	}}
}

// endpoints are the paths of one node, for clients that have been authorized.
type endpoints struct {
	node    *cluster.Node
	metrics http.Handler
}

func (e *endpoints) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch findSubresource(r.URL.Path) {
	case "pods":
		e.servePods(w, r)
	case "healthz":
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		fmt.Fprint(w, "ok")
	default:
		anyHost := *r // the caller has logged in, and the API's proxy comes without TLS under the node's name
		anyHost.Host = ""
		e.metrics.ServeHTTP(w, &anyHost)
	}
}

// findSubresource returns what a role must grant for a path, or "" if there is no such path.
func findSubresource(path string) string {
	return subresources[strings.TrimSuffix(path, "/")]
}

var subresources = map[string]string{
	"/metrics":          "metrics",
	"/metrics/cadvisor": "metrics",
	"/metrics/resource": "metrics",
	"/metrics/probes":   "metrics",
	"/stats/summary":    "stats",
	"/pods":             "pods",
	"/runningpods":      "pods",
	"/healthz":          "healthz",
}

// maxFinishedPods bounds the cost of /pods on a node on which jobs have left thousands of pods.
const maxFinishedPods = 250

// servePods has a server show the pods, since a node holds only their rows. Like a kubelet it lists finished pods too:
// a log shipper often finds the file of a short job, and asks for its labels, only after the job has ended.
func (e *endpoints) servePods(w http.ResponseWriter, r *http.Request) {
	unfinished, finished := e.node.Internals().PlacedPods()

	keys := []string{} // nil would be no question
	keys = append(keys, unfinished...)
	if !strings.HasPrefix(r.URL.Path, "/runningpods") {
		keys = append(keys, finished[:min(len(finished), maxFinishedPods)]...)
	}

	a := e.askAPI(r.Context(), nodelink.Question{Pods: &keys})
	if a.Code != http.StatusOK {
		http.Error(w, string(a.Body), a.Code)
		return
	}

	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(a.Body) // the client has gone
}

// answerProxy serves a request that an API server has authorized.
func (e *endpoints) answerProxy(ctx context.Context, get *nodelink.Get) nodelink.Answer {
	r := &http.Request{
		Method: http.MethodGet,
		URL:    &url.URL{Path: get.Path, RawQuery: get.Query},
		Header: http.Header{"Accept-Encoding": {get.AcceptEncoding}},
		Body:   http.NoBody,
	}

	w := &bufferedAnswer{header: http.Header{}, code: http.StatusOK}
	e.ServeHTTP(w, r.WithContext(ctx))

	return nodelink.Answer{
		Code:        w.code,
		ContentType: w.header.Get("Content-Type"),
		IsGzip:      w.header.Get("Content-Encoding") == "gzip",
		Body:        w.Bytes(),
	}
}

type bufferedAnswer struct {
	bytes.Buffer
	header http.Header
	code   int
}

func (a *bufferedAnswer) Header() http.Header  { return a.header }
func (a *bufferedAnswer) WriteHeader(code int) { a.code = code }
