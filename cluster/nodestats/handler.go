package nodestats

import (
	"bytes"
	"compress/gzip"
	"context"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/internal/exposition"
	"github.com/clusterparts/clusterparts/internal/httpcoding"
	"github.com/clusterparts/clusterparts/internal/webguard"
)

// Config configures [NewHandler].
type Config struct {
	// Summary is the method of a cluster.Node. Required.
	Summary func(context.Context, Parts) (*Summary, error)
	// KubernetesVersion, such as "v1.37.0", is shown as kubernetes_build_info. Default: there is no such series.
	KubernetesVersion string
	// Hosts lists the host names that are served over plain HTTP on a loopback address: see clusterparts.AllowsHost.
	// Default: only localhost and IP addresses.
	Hosts []string
}

// NewHandler returns a handler for the paths /metrics, /metrics/cadvisor, /metrics/resource, /metrics/probes and
// /stats/summary, in a kubelet's formats. The handler serves everybody, and so tells the names of all pods on the
// node. It measures for one request at a time, and compresses for the clients that accept gzip.
func NewHandler(cfg Config) http.Handler {
	return webguard.Handler(&handler{cfg: cfg, turn: make(chan struct{}, 1)}, "nodestats.Config.Hosts", cfg.Hosts)
}

type handler struct {
	cfg         Config
	buffers     sync.Pool // of *[]byte
	compressors sync.Pool // of *gzip.Writer

	turn  chan struct{} // a mutex that a request can stop waiting for
	rates cpuRates
}

// format is what one path serves.
type format struct {
	parts       Parts
	contentType string
	write       func(*exposition.Text, *Summary)
}

func (h *handler) findFormat(r *http.Request) (f format, found bool) {
	switch strings.TrimSuffix(r.URL.Path, "/") {
	case "/metrics":
		return format{Disks, exposition.ContentType, h.writeNodeMetrics}, true
	case "/metrics/cadvisor":
		return format{All, exposition.ContentType, writeContainerMetrics}, true
	case "/metrics/resource":
		return format{Use, exposition.ContentType, writeResourceMetrics}, true
	case "/metrics/probes":
		return format{0, exposition.ContentType, writeProbeMetrics}, true
	case "/stats/summary":
		if isBrief, _ := strconv.ParseBool(r.URL.Query().Get("only_cpu_and_memory")); isBrief {
			return format{Use, "application/json", h.rates.writeSummary}, true
		}
		return format{All, "application/json", h.rates.writeSummary}, true
	}

	return format{}, false
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f, found := h.findFormat(r)
	switch {
	case !found:
		http.NotFound(w, r)
		return
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "the method must be GET", http.StatusMethodNotAllowed)
		return
	case h.cfg.Summary == nil:
		http.Error(w, "nodestats.Config.Summary is required", http.StatusInternalServerError)
		return
	}

	var text exposition.Text
	if idle, isIdle := h.buffers.Get().(*[]byte); isIdle {
		text.Bytes = (*idle)[:0]
	}
	defer func() { h.buffers.Put(&text.Bytes) }()

	if err := h.measure(r.Context(), f, &text); err != nil {
		http.Error(w, "measuring the node: "+err.Error(), http.StatusServiceUnavailable)
		return
	}

	w.Header().Set("Content-Type", f.contentType)
	h.send(w, r, text.Bytes)
}

// measure takes turns, so that many clients cannot take more than one core from the pods.
func (h *handler) measure(ctx context.Context, f format, into *exposition.Text) error {
	select {
	case h.turn <- struct{}{}:
		defer func() { <-h.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	s, err := h.cfg.Summary(ctx, f.parts)
	if err != nil {
		return err
	}

	f.write(into, s)
	return nil
}

// send ignores errors, which mean that the client has gone.
func (h *handler) send(w http.ResponseWriter, r *http.Request, body []byte) {
	const maxUncompressed = 16 << 10

	w.Header().Set("Vary", "Accept-Encoding")
	if len(body) <= maxUncompressed || !httpcoding.AcceptsGzip(r.Header) {
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body)
		return
	}

	compressor, isIdle := h.compressors.Get().(*gzip.Writer)
	if !isIdle {
		compressor, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is valid
	}
	defer h.compressors.Put(compressor)

	var packed bytes.Buffer // a compressor writes a few hundred bytes at a time, and each would be a record of TLS
	compressor.Reset(&packed)
	_, _ = compressor.Write(body)
	_ = compressor.Close()

	w.Header().Set("Content-Encoding", "gzip")
	w.Header().Set("Content-Length", strconv.Itoa(packed.Len()))
	_, _ = w.Write(packed.Bytes())
}
