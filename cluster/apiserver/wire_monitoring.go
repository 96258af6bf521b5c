package apiserver

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/accounts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/metrics"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/nodegate"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratelimit"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/streams"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/internal/exposition"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// metricsPath is not among the routes, since an application may have a handler for "/metrics/".
const metricsPath = "/metrics"

// wireMonitoring comes after the guard. It connects the API with the addon of package nodeapi, in both directions.
func (w *wiring) wireMonitoring() error {
	w.requests.counts.IsServed = w.isServed

	proxy := streams.NodeProxy{FindPort: w.findMetricsPort, Dial: w.node.DialAddon, Admit: w.admitConnection}
	proxy.AddSubresource(w.types.Kind("", "Node"))

	gate := &nodegate.Gate{
		Nodes:       w.node.Nodes,
		Pods:        w.node.Pods,
		Keys:        w.issuer.Keys,
		Guard:       w.guard,
		APIHosts:    w.listHosts,
		ServerHosts: w.listServerHosts,
		ShowPod:     w.showPod,
		Limits:      &ratelimit.Limiter{Rate: 100, Requests: 32},
	}

	w.loops["questions of nodes"] = func(ctx context.Context) error {
		if err := w.waitReady(ctx); err != nil {
			return err
		}

		defer w.node.Internals().OfferAPIServer(w.whileOpen(gate.Answer))()
		<-ctx.Done()
		return nil
	}

	return nil
}

// whileOpen makes Close end the answers, and wait for them.
func (w *wiring) whileOpen(answer nodelink.AnswerFunc) nodelink.AnswerFunc {
	return func(ctx context.Context, q nodelink.Question) (a nodelink.Answer) {
		if !w.requests.begin() {
			return nodelink.Refuse(http.StatusServiceUnavailable, "the API server is closed")
		}
		defer w.requests.running.Done()

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(w.life, cancel)()

		if err := retry.CatchPanic(func() error { a = answer(ctx, q); return nil }); err != nil {
			w.cfg.Logger.Warn("a question of a node has failed", "node", q.Node, "error", err)
			return nodelink.Refuse(http.StatusInternalServerError, "the API server has failed")
		}

		return a
	}
}

func (w *wiring) measureMachines(ctx context.Context, nodes []string) (map[string]metrics.Machine, error) {
	usage, err := w.node.MachineUsage(ctx, nodes...)

	machines := map[string]metrics.Machine{}
	for _, u := range usage {
		machines[u.Node] = metrics.Machine{Memory: u.Memory, CPU: u.CPU, Window: u.Window}
	}

	return machines, err
}

func (w *wiring) findMetricsPort(ctx context.Context, node string) (uint16, error) {
	row, err := w.node.Nodes.Get(ctx, node, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return 0, apierrors.NewNotFound(corev1.Resource("nodes"), node)
	}
	return row.Value.Status.MetricsPort, err
}

func (w *wiring) listServerHosts(ctx context.Context) (hosts []string, _ error) {
	announced, err := accounts.ListAnnounced(ctx, w.node.Store) // an API may listen on another network than its node
	if err != nil {
		return nil, err
	}
	for _, addr := range announced {
		hosts = append(hosts, addr.String())
	}

	for _, peer := range w.node.Store.Peers() {
		row, err := w.node.Nodes.Get(ctx, peer.Name, raftstore.Local())
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return nil, err
		}

		hosts = append(hosts, peer.Name, peer.Addr.Addr().String())
		for _, addr := range row.Value.Status.Addrs {
			hosts = append(hosts, addr.String())
		}
	}

	return hosts, nil
}

func (w *wiring) showPod(ctx context.Context, name kube.Name) ([]byte, error) {
	e, err := w.registry.Store.Read(ctx, w.types.Kind("", "Pod").View, name)
	if e == nil {
		return nil, err
	}
	return e.JSON(), nil
}

func (w *wiring) isServed(q *kube.Request) bool {
	if q.IsForHandler || q.Path == metricsPath {
		return true
	}

	t := w.types.Find(q.Group, q.Version, q.Resource)
	if t == nil && q.Resource != "" {
		ctx, cancel := context.WithTimeout(w.life, time.Second) // the client waits for the end of its answer
		defer cancel()

		catalog, _ := w.registry.Catalog(ctx) // after an error it has no types
		t = catalog.Find(q.Group, q.Version, q.Resource)
	}

	return t != nil && (q.Subresource == "" || t.Subresources[q.Subresource] != nil)
}

func (w *wiring) serveMetrics(out http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if q.Verb != "get" && q.Verb != "head" {
		return apierrors.NewMethodNotSupported(corev1.Resource("metrics"), q.Verb)
	}

	var t exposition.Text
	w.requests.counts.Write(&t)
	w.writeAPIServices(r.Context(), &t)
	t.AddKubernetesBuild(kube.Release)
	t.AddProcess()

	out.Header().Set("Content-Type", exposition.ContentType)
	out.Header().Set("Content-Length", strconv.Itoa(len(t.Bytes)))
	out.WriteHeader(http.StatusOK)
	_, _ = out.Write(t.Bytes) // the client has gone
	return nil
}

// writeAPIServices writes nothing if they cannot be listed.
func (w *wiring) writeAPIServices(ctx context.Context, t *exposition.Text) {
	type apiService struct {
		Status struct {
			Conditions []metav1.Condition `json:"conditions"`
		} `json:"status"`
	}

	isUnavailable := func(c metav1.Condition) bool { return c.Type == "Available" && c.Status != metav1.ConditionTrue }
	services, _ := w.registry.Store.List(ctx, w.types.Kind("apiregistration.k8s.io", "APIService").View, "")

	t.Begin("aggregator_unavailable_apiservice", exposition.Gauge, "1 if an APIService is not available.")
	for _, e := range services {
		value := 0.0
		if slices.ContainsFunc(kube.Typed[apiService](e).Status.Conditions, isUnavailable) {
			value = 1
		}
		t.Add(exposition.NewLabels("name", e.Meta.Name), value)
	}
}
