package main

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/internal/webguard"
	"github.com/clusterparts/clusterparts/promtext"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

const metricsIndex = `<!doctype html>
<title>gateway</title>
<ul>
<li><a href="metrics">metrics</a>, in Prometheus' text format
<li><a href="endpoints">endpoints</a>, with their health and load
<li><a href="status">status</a> of each object
<li><a href="healthz">healthz</a> and <a href="readyz">readyz</a>
</ul>
`

// serveMetricsPage has an address of its own, because it shows the inside and asks for no password.
func (s *server) serveMetricsPage(address string) (*http.Server, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, metricsIndex) })
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", promtext.ContentType)
		w.Write(promtext.Encode("gateway", s.collectMetrics())) //nolint:errcheck // the client has left
	})

	mux.HandleFunc("GET /endpoints", func(w http.ResponseWriter, _ *http.Request) {
		endpoints := []endpointJSON{}
		for _, e := range s.gateway.Endpoints() {
			endpoints = append(endpoints, endpointJSON(e))
		}
		serveJSON(w, endpoints)
	})

	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		serveJSON(w, s.report.Load().whole())
	})

	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		serveHealth(w, s.gateway.Err() == nil)
	})

	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { serveHealth(w, s.gateway.Ready()) })
	page := &http.Server{
		Addr:              l.Addr().String(),
		Handler:           webguard.Handler(mux, "-hosts", s.opt.hosts),
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
	}

	go page.Serve(l) //nolint:errcheck // returns after Close
	return page, nil
}

func serveJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.Encode(v) //nolint:errcheck // the client has left
}

func serveHealth(w http.ResponseWriter, isWell bool) {
	if isWell {
		fmt.Fprintln(w, "ok")
	} else {
		http.Error(w, "not serving", http.StatusServiceUnavailable)
	}
}

// endpointJSON is gateway.EndpointState with the names that the tools use in JSON.
type endpointJSON struct {
	Backend   string `json:"backend"`
	Addr      string `json:"address"`
	Weight    int    `json:"weight"`
	Draining  bool   `json:"draining"`
	Unhealthy bool   `json:"unhealthy"`
	Ejected   bool   `json:"ejected"`
	Silent    bool   `json:"silent"`
	InFlight  int    `json:"inFlight"`
	Requests  uint64 `json:"requests"`
	Failures  uint64 `json:"failures"`
	LastError string `json:"lastError,omitempty"`
}

type metrics struct {
	gateway.Stats
	Manifests manifestMetrics
	Backend   map[string]backendMetrics `prom:"label=backend"`
}

type manifestMetrics struct {
	kube.Stats `prom:"omit=Refused"` // it would count an invalid object again at each reload
	Faults     int64                 // in the files as last read
	Problems   int                   // reasons why objects are not served as they are written
}

type backendMetrics struct {
	Endpoint map[string]endpointMetrics `prom:"label=endpoint"`
}

type endpointMetrics struct {
	Up                 bool // it gets new requests
	InFlight           int
	Requests, Failures uint64
}

func (s *server) collectMetrics() metrics {
	m := metrics{
		Stats: s.gateway.Stats(), Backend: map[string]backendMetrics{},
		Manifests: manifestMetrics{
			Stats:    s.controller.Stats(),
			Faults:   s.faults.Load(),
			Problems: len(s.report.Load().problems),
		},
	}

	for _, e := range s.gateway.Endpoints() {
		if m.Backend[e.Backend].Endpoint == nil {
			m.Backend[e.Backend] = backendMetrics{Endpoint: map[string]endpointMetrics{}}
		}

		// Routes with different settings for a backend each have the endpoint.
		sum := m.Backend[e.Backend].Endpoint[e.Addr]
		m.Backend[e.Backend].Endpoint[e.Addr] = endpointMetrics{
			Up:       sum.Up || !e.Draining && !e.Unhealthy && !e.Ejected && !e.Silent,
			InFlight: sum.InFlight + e.InFlight,
			Requests: sum.Requests + e.Requests,
			Failures: sum.Failures + e.Failures,
		}
	}

	return m
}
