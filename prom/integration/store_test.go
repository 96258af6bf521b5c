package integration_test

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/clusterparts/clusterparts/prom"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Serving a store's metrics to Prometheus.
func Example_store() {
	dir, err := os.MkdirTemp("", "store")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)

	store, err := raftstore.Open(raftstore.Config{Name: "n1", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer store.Close()

	if _, err := store.Put(context.Background(), "greeting", []byte("hello")); err != nil {
		fmt.Println(err)
		return
	}

	registry := prometheus.NewRegistry()
	registry.MustRegister(prom.Collector("raftstore", store.Stats))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	server := httptest.NewServer(mux) // a real program would use http.Server
	defer server.Close()

	resp, err := http.Get(server.URL + "/metrics")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer resp.Body.Close()

	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		for _, m := range []string{
			"raftstore_keys ", "raftstore_leading ", "raftstore_revision ", "raftstore_refused_certificates_total ",
		} {
			if strings.HasPrefix(lines.Text(), m) {
				fmt.Println(lines.Text())
			}
		}
	}
	// Output:
	// raftstore_keys 1
	// raftstore_leading 1
	// raftstore_refused_certificates_total 0
	// raftstore_revision 2
}
