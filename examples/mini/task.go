package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"time"
)

// taskSpec is what a task's process reads from its input, once it has a link.
type taskSpec struct {
	Name          string
	Addr, Gateway netip.Addr
	NameServer    netip.AddrPort
}

// serveTask stands in for a container. It is an HTTP server that says its name at /, and asks a service at /ask/NAME.
func serveTask(ctx context.Context) error {
	var spec taskSpec
	if err := json.NewDecoder(os.Stdin).Decode(&spec); err != nil {
		return fmt.Errorf("reading the task's spec: %w", err)
	}
	if err := configureOwnLink(spec); err != nil {
		return err
	}

	listener, err := net.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	fmt.Println("listening")

	// The input ends when the node dies.
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()

	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, spec.Name) })
	mux.HandleFunc("GET /ask/{service}", spec.askService)
	return serveHTTP(ctx, listener, mux)
}

func (s taskSpec) askService(w http.ResponseWriter, r *http.Request) {
	dialer := net.Dialer{Resolver: &net.Resolver{PreferGo: true, Dial: s.dialNameServer}}
	client := http.Client{
		Timeout:   time.Second,
		Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true},
	}

	host := r.PathValue("service") + "." + namespace + ".svc.cluster.local."
	target := url.URL{Scheme: "http", Host: host}
	answer, err := client.Get(target.String())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer answer.Body.Close()

	_, _ = io.Copy(w, answer.Body) // the caller may have gone
}

// dialNameServer takes the place of a container's resolv.conf.
func (s taskSpec) dialNameServer(ctx context.Context, network, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, s.NameServer.String())
}
