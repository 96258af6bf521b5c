package main

import (
	"context"
	"flag"
	"net"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts"
)

const requestTimeout = 5 * time.Second

var hosts = flag.String("hosts", "", "names by which a proxy reaches -http on loopback, with commas")

// serveHTTP serves until ctx ends, and then stops without failing a request.
func serveHTTP(ctx context.Context, handler http.Handler) error {
	handler = rejectWebPages(handler)
	server := &http.Server{Addr: *httpAddr, ReadHeaderTimeout: requestTimeout}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if ctx.Err() != nil {
			w.Header().Set("Connection", "close") // the client's next request goes to another copy
			if r.URL.Path == "/readyz" {
				http.Error(w, "stopping", http.StatusServiceUnavailable)
				return
			}
		}

		// Without a majority, a call of the store waits until its context ends.
		limited, cancel := context.WithTimeout(r.Context(), requestTimeout)
		defer cancel()

		handler.ServeHTTP(w, r.WithContext(limited))
	})

	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()

	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	time.Sleep(*drain) // load balancers take a moment to learn that this copy stops

	finishing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*requestTimeout)
	defer cancel()

	return server.Shutdown(finishing)
}

// rejectWebPages keeps the pages of other sites, in the browser of someone who reaches the port, from using it.
func rejectWebPages(next http.Handler) http.Handler {
	return http.NewCrossOriginProtection().Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
		if !clusterparts.AllowsHost(local, r.Host, splitList(*hosts)...) {
			http.Error(w, "this port serves only localhost, IP addresses and the names in -hosts", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	}))
}
