package main

import (
	"crypto/tls"
	"log"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/internal/certs"
)

// serveMetrics listens as the kubelet of the benchmark does: on its machine's loopback, with TLS. It has the handler of
// package nodeapi without the logins, which need an API server.
func serveMetrics(n *cluster.Node) {
	authority := must(certs.NewAuthority("bench", time.Hour))
	certificate, key, err := authority.Issue("box", time.Hour)
	must(0, err)

	secure := &tls.Config{Certificates: []tls.Certificate{must(tls.X509KeyPair(certificate, key))}}
	listener := must(tls.Listen("tcp", "127.0.0.1:10250", secure))

	go func() { log.Fatal(http.Serve(listener, nodestats.NewHandler(nodestats.Config{Summary: n.Summary}))) }()
}
