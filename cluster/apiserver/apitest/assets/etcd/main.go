// Etcd stands in for the etcd that envtest starts. It answers the health check, and tells the stand-in for
// kube-apiserver which directory to keep the cluster in. It does not serve etcd's API.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest/assets/internal/program"
)

var ignoredFlags = []string{
	"advertise-client-urls", "listen-peer-urls", "initial-advertise-peer-urls", "name", "unsafe-no-fsync", "log-*",
	"logger", "debug", "quota-backend-bytes", "snapshot-count", "heartbeat-interval", "election-timeout", "max-txn-ops",
}

func main() {
	if err := run(); err != nil {
		program.Fail("etcd", err)
	}
}

func run() error {
	var listenURL, dataDir string
	flags := program.Flags{Ignored: ignoredFlags, Honoured: map[string]func(string) error{
		"listen-client-urls": program.Text(&listenURL),
		"data-dir":           program.Text(&dataDir),
	}}

	refusal := flags.Parse(os.Args[1:])
	dir, err := findClusterDir(dataDir)
	refusal = errors.Join(refusal, err)
	if refusal != nil && !program.IsUnheard() {
		return refusal
	}

	routes := http.NewServeMux()
	routes.HandleFunc("/health", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"health":"true"}`) })
	routes.HandleFunc(program.DirPath, func(w http.ResponseWriter, _ *http.Request) {
		if refusal != nil {
			http.Error(w, refusal.Error(), http.StatusBadRequest)
			return
		}
		fmt.Fprint(w, dir)
	})

	return serveUntilSignal(listenURL, routes)
}

func findClusterDir(dataDir string) (string, error) {
	if dataDir == "" {
		return "", errors.New("--data-dir is required")
	}
	if _, err := os.Stat(filepath.Join(dataDir, "member")); err == nil {
		return "", fmt.Errorf("--data-dir=%s: has the data of a real etcd, which cannot be read", dataDir)
	}

	return filepath.Abs(filepath.Join(dataDir, "apitest"))
}

func serveUntilSignal(listenURL string, routes http.Handler) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	at, err := url.Parse(listenURL)
	if err != nil || at.Scheme != "http" || at.Port() == "" {
		return fmt.Errorf("--listen-client-urls=%s: must be one URL like http://127.0.0.1:2379", listenURL)
	}

	listener, err := net.Listen("tcp", at.Host)
	if err != nil {
		return fmt.Errorf("--listen-client-urls: %w", err)
	}

	server := &http.Server{Handler: routes, ReadHeaderTimeout: time.Minute}
	context.AfterFunc(ctx, func() { server.Close() })
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serving: %w", err)
	}

	return nil
}
