package proxy

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
)

// healthChecks runs an HTTP server on the HealthCheckNodePort of each service. Load balancers ask there whether to send
// traffic to this node, which with ExternalPolicy Local can serve it only if it has endpoints.
type healthChecks struct {
	cfg     *Config
	failing atomic.Bool // the data plane failed to apply the last change, or waits for its first snapshot
	wg      sync.WaitGroup

	mu     sync.Mutex
	closed bool
	checks map[string]*healthCheck // by service
}

// healthCheck is the server of one service.
type healthCheck struct {
	service clusterparts.Service // only namespace and name
	port    uint16
	local   [2]atomic.Int64 // ready endpoints on this node, by familyIndex
	server  *http.Server
	failing *atomic.Bool
	ctx     context.Context
	cancel  context.CancelFunc
}

func (c *healthCheck) stopServer() {
	c.cancel()
	_ = c.server.Close()
}

// set starts or updates the server of a service.
func (h *healthChecks) set(s *clusterparts.Service) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.checks == nil {
		h.checks = map[string]*healthCheck{}
	}
	c := h.checks[s.Key()]
	if c != nil && c.port != s.HealthCheckNodePort {
		c.stopServer()
		c = nil
	}
	if c == nil && !h.closed {
		c = &healthCheck{service: clusterparts.Service{Namespace: s.Namespace, Name: s.Name}, port: s.HealthCheckNodePort, failing: &h.failing}
		h.checks[s.Key()] = c
		h.startServer(c)
	}
	if c != nil {
		for family, n := range countLocalEndpoints(s, h.cfg.Node) {
			c.local[family].Store(n)
		}
	}
}

// remove stops the server of a service, if it has one.
func (h *healthChecks) remove(key string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if c := h.checks[key]; c != nil {
		c.stopServer()
		delete(h.checks, key)
	}
}

// stopAll stops all servers and waits for them.
func (h *healthChecks) stopAll() {
	h.mu.Lock()
	h.closed = true
	for key, c := range h.checks {
		c.stopServer()
		delete(h.checks, key)
	}
	h.mu.Unlock()
	h.wg.Wait()
}

// startServer listens at each address of the node.
func (h *healthChecks) startServer(c *healthCheck) {
	c.server = &http.Server{Handler: c, ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second, ErrorLog: slog.NewLogLogger(h.cfg.Logger.Handler(), slog.LevelDebug)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	for _, a := range h.cfg.NodeAddrs {
		at := netip.AddrPortFrom(a.Unmap(), c.port).String()
		l, err := h.listenAt(c.ctx, at)
		h.wg.Go(func() { h.serveOrRetry(c, at, l, err) })
	}
}

func (h *healthChecks) listenAt(ctx context.Context, at string) (net.Listener, error) {
	if h.cfg.Network != nil {
		return h.cfg.Network.Listen(ctx, "tcp", at)
	}
	return (&net.ListenConfig{}).Listen(ctx, "tcp", at)
}

// serveOrRetry serves until c is closed, starting from the result of the first Listen. A port that is in use is retried
// every second, and affects only this health check.
func (h *healthChecks) serveOrRetry(c *healthCheck, at string, l net.Listener, err error) {
	for logged := false; ; logged = true {
		if err == nil {
			err = c.server.Serve(l)
		}
		if c.ctx.Err() != nil {
			return
		}
		if !logged {
			h.cfg.Logger.Warn("proxy: cannot serve the health check, retrying", "service", c.service.Key(), "address", at, "error", err)
		}
		select {
		case <-c.ctx.Done():
			return
		case <-time.After(time.Second):
		}
		l, err = h.listenAt(c.ctx, at)
	}
}

// countLocalEndpoints counts the ready endpoints on a node, or on all nodes if node is empty, by familyIndex.
func countLocalEndpoints(s *clusterparts.Service, node string) (count [2]int64) {
	here := map[netip.Addr]bool{}
	for _, sl := range s.Slices {
		if sl == nil {
			continue
		}
		for i := range sl.Endpoints {
			if e := &sl.Endpoints[i]; e.Ready && (node == "" || e.Node == node) {
				here[e.Addr] = true
			}
		}
	}
	for a := range here {
		count[familyIndex(a)]++
	}
	return count
}

// ServeHTTP answers as kube-proxy does, with the number of local endpoints in the family of the request: 200 if there are
// any and the rules are up to date, otherwise 503.
func (c *healthCheck) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	at, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	n, healthy := c.local[familyIndex(unmappedAddrPort(at).Addr())].Load(), !c.failing.Load()
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Load-Balancing-Endpoint-Weight", strconv.FormatInt(n, 10))
	if n == 0 || !healthy {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_ = json.NewEncoder(w).Encode(map[string]any{ // fails only if the client is gone
		"service":             map[string]string{"namespace": c.service.Namespace, "name": c.service.Name},
		"localEndpoints":      n,
		"serviceProxyHealthy": healthy,
	})
}

// servesHealthCheck reports whether the service has a health check node port that this proxy can serve.
func servesHealthCheck(s *clusterparts.Service, cfg *Config) bool {
	return s.HealthCheckNodePort != 0 && s.ExternalPolicy == clusterparts.PolicyLocal && len(cfg.NodeAddrs) > 0 &&
		(cfg.NetNS == "" || cfg.Network != nil) && !hasOtherProxy(s)
}
