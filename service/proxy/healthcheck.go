package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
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
	failing *atomic.Bool
	ctx     context.Context
	cancel  context.CancelFunc

	mu      sync.Mutex
	sockets map[*io.Closer]bool // listeners and connections
}

// stop closes all sockets, so the port is free when it returns.
func (c *healthCheck) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancel()
	for s := range c.sockets {
		(*s).Close()
	}
}

// track makes stop close a socket, and returns the function that closes it otherwise.
func (c *healthCheck) track(s io.Closer) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.sockets[&s] = true
	if c.ctx.Err() != nil {
		s.Close()
	}

	return func() {
		s.Close()
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.sockets, &s)
	}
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
		c.stop()
		c = nil
	}

	if c == nil && !h.closed {
		c = &healthCheck{
			service: clusterparts.Service{Namespace: s.Namespace, Name: s.Name},
			port:    s.HealthCheckNodePort,
			failing: &h.failing,
		}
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
		c.stop()
		delete(h.checks, key)
	}
}

// stopAll stops all servers and waits for them.
func (h *healthChecks) stopAll() {
	h.mu.Lock()
	h.closed = true
	for key, c := range h.checks {
		c.stop()
		delete(h.checks, key)
	}
	h.mu.Unlock()
	h.wg.Wait()
}

// startServer listens at each address of the node.
func (h *healthChecks) startServer(c *healthCheck) {
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.sockets = map[*io.Closer]bool{}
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
			err = h.acceptCheckers(c, l)
		}
		if c.ctx.Err() != nil {
			return
		}
		if !logged {
			h.cfg.Logger.Warn("proxy: cannot serve the health check, retrying",
				"service", c.service.Key(), "address", at, "error", err)
		}

		if !retry.Sleep(c.ctx, time.Second) {
			return
		}

		l, err = h.listenAt(c.ctx, at)
	}
}

// acceptCheckers serves a listener until it fails, and closes it.
func (h *healthChecks) acceptCheckers(c *healthCheck, l net.Listener) error {
	defer c.track(l)()
	for backoff := (retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}); ; {
		conn, err := l.Accept()
		if err == nil {
			backoff.Reset()
			h.wg.Go(func() { c.serveConn(conn) })
		} else if errors.Is(err, net.ErrClosed) || !retry.Sleep(c.ctx, backoff.Next()) {
			// Else most likely out of file descriptors.
			return err
		}
	}
}

// The limits of one request with its response.
const (
	healthCheckTimeout  = 10 * time.Second
	maxHealthCheckBytes = http.DefaultMaxHeaderBytes
)

// serveConn uses net/http's parser but not its Server, which would add half a megabyte to each program with a proxy.
func (c *healthCheck) serveConn(conn net.Conn) {
	defer c.track(conn)()
	limited := &io.LimitedReader{R: conn}
	for in := bufio.NewReader(limited); ; {
		limited.N = maxHealthCheckBytes
		_ = conn.SetDeadline(time.Now().Add(healthCheckTimeout)) // it fails only if conn is closed
		if _, err := in.Peek(1); err != nil {
			return
		}

		request, err := http.ReadRequest(in)
		if err == nil {
			_, err = io.Copy(io.Discard, request.Body)
		}
		if errors.Is(err, os.ErrDeadlineExceeded) { // the time for an answer is over too
			return
		}

		response := &http.Response{StatusCode: http.StatusBadRequest, ProtoMajor: 1, ProtoMinor: 1, Close: true}
		if err == nil {
			response = c.answer(request, conn.LocalAddr())
		}

		out := bufio.NewWriter(conn) // some balancers read only the first packet
		if response.Write(out) != nil || out.Flush() != nil || response.Close {
			return
		}
	}
}

// countLocalEndpoints counts the ready endpoints that serve a port of the service, on a node or on all nodes if node is
// empty, by familyIndex.
func countLocalEndpoints(s *clusterparts.Service, node string) (count [2]int64) {
	here := map[netip.Addr]bool{}
	for _, sl := range s.Slices {
		if sl == nil || !servesAnyPort(sl, s.Ports) {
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

func servesAnyPort(sl *clusterparts.EndpointSlice, ports []clusterparts.ServicePort) bool {
	for _, have := range sl.Ports {
		for _, want := range ports {
			if have.Port != 0 && have.Name == want.Name &&
				cmp.Or(have.Protocol, clusterparts.TCP) == cmp.Or(want.Protocol, clusterparts.TCP) {
				return true
			}
		}
	}
	return false
}

// answer is kube-proxy's, with the number of local endpoints in the family of the address that was asked: 200 if there
// are any and the rules are up to date, otherwise 503.
func (c *healthCheck) answer(request *http.Request, at net.Addr) *http.Response {
	n, healthy := c.local[familyIndex(unmappedAddrPort(at).Addr())].Load(), !c.failing.Load()
	var body bytes.Buffer
	_ = json.NewEncoder(&body).Encode(map[string]any{ // these types always encode
		"service":             map[string]string{"namespace": c.service.Namespace, "name": c.service.Name},
		"localEndpoints":      n,
		"serviceProxyHealthy": healthy,
	})

	response := &http.Response{
		StatusCode:    http.StatusOK,
		ProtoMajor:    1,
		ProtoMinor:    min(request.ProtoMinor, 1),
		Request:       request,
		Close:         request.Close || !request.ProtoAtLeast(1, 1),
		ContentLength: int64(body.Len()),
		Body:          io.NopCloser(&body),
		Header: http.Header{
			"Content-Type":                     {"application/json"},
			"Date":                             {time.Now().UTC().Format(http.TimeFormat)},
			"X-Load-Balancing-Endpoint-Weight": {strconv.FormatInt(n, 10)},
		},
	}
	if n == 0 || !healthy {
		response.StatusCode = http.StatusServiceUnavailable
	}

	return response
}

// servesHealthCheck reports whether the service has a health check node port that this proxy can serve.
func servesHealthCheck(s *clusterparts.Service, cfg *Config) bool {
	return s.HealthCheckNodePort != 0 && s.ExternalPolicy == clusterparts.PolicyLocal && len(cfg.NodeAddrs) > 0 &&
		(cfg.NetNS == "" || cfg.Network != nil) && !hasOtherProxy(s)
}
