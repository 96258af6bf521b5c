package nodestats_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
)

func ExampleNewHandler() {
	c, err := cluster.Local(context.Background(), cluster.LocalConfig{Nodes: 1, InMemory: true})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	// A program gives the handler to an http.Server, on an address that only its Prometheus reaches.
	handler := nodestats.NewHandler(nodestats.Config{Summary: c.Node("n1").Summary})

	answer := httptest.NewRecorder()
	handler.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/metrics", nil))

	for line := range strings.Lines(answer.Body.String()) {
		if strings.HasPrefix(line, "kubelet_node_name") {
			fmt.Print(line)
		}
	}
	// Output: kubelet_node_name{node="n1"} 1
}
