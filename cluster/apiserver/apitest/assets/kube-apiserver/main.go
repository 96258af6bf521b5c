// Kube-apiserver stands in for the kube-apiserver that envtest starts, with the cluster of package apitest.
//
//	GOBIN=DIR go install github.com/clusterparts/clusterparts/cluster/apiserver/apitest/assets/...@main
//	KUBEBUILDER_ASSETS=DIR go test ./...
//
// https://github.com/clusterparts/clusterparts/blob/main/cluster/apiserver/docs/envtest.md lists the flags and the
// variables.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest/assets/internal/program"
	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest/internal/testcluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
)

func main() {
	if program.IsAskedFor("version") {
		fmt.Println("Kubernetes", kube.Release)
		return
	}

	ctx, stop := program.Lifetime()
	defer stop()

	if err := run(ctx); err != nil && ctx.Err() == nil {
		program.Fail("kube-apiserver", err)
	}
}

func run(ctx context.Context) error {
	o := newOptions()
	err := o.parse(os.Args[1:], os.Getenv("APITEST_CONTROLLERS"))
	if err == nil {
		o.dir, err = askForDir(ctx, o.etcdURL)
	}
	if err == nil {
		err = pinControllers(o.dir, o.runs)
	}
	if err == nil {
		err = serve(ctx, o)
	}

	if err != nil && ctx.Err() == nil && program.IsUnheard() {
		return errors.Join(err, serveRefusal(ctx, o, err))
	}

	return err
}

// askForDir returns a directory within etcd's, so that the objects last exactly as long as they would in etcd.
func askForDir(ctx context.Context, etcdURL string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, "GET", strings.TrimSuffix(etcdURL, "/")+program.DirPath, nil)
	if err != nil {
		return "", fmt.Errorf("--etcd-servers: %w", err)
	}

	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	response, err := client.Do(request)
	if err != nil {
		return "", fmt.Errorf("--etcd-servers: %w", err)
	}
	defer response.Body.Close()

	body, err := io.ReadAll(io.LimitReader(response.Body, 64<<10))
	switch {
	case err != nil:
		return "", fmt.Errorf("--etcd-servers: reading the answer: %w", err)
	case response.StatusCode == http.StatusBadRequest:
		return "", fmt.Errorf("etcd: %s", body)
	case response.StatusCode != http.StatusOK || len(body) == 0:
		return "", fmt.Errorf("--etcd-servers=%s: must be the etcd that is installed with this program", etcdURL)
	}

	return string(body), nil
}

// pinControllers refuses a directory that was written with other controllers. They store some kinds in other rows, so
// those objects would seem to be gone.
func pinControllers(dir string, runs testmode.Controllers) error {
	file := filepath.Join(dir, "controllers")
	wanted := fmt.Sprintf("%+v", runs)
	if pinned, _ := os.ReadFile(file); len(pinned) > 0 && string(pinned) != wanted {
		return fmt.Errorf("APITEST_CONTROLLERS: asks for %s, but etcd's data was written with %s", wanted, pinned)
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("creating the cluster's directory: %w", err)
	}

	return os.WriteFile(file, []byte(wanted), 0o600)
}

// serve runs the cluster until ctx ends.
func serve(ctx context.Context, o *options) error {
	if err := o.loadCertificate(); err != nil {
		return err
	}

	// envtest sleeps for 100 ms after a health check that fails, so an early check waits in the listener's backlog.
	listener, err := net.Listen("tcp", net.JoinHostPort(o.host, o.port))
	if err != nil {
		return fmt.Errorf("--bind-address and --secure-port: %w", err)
	}
	defer listener.Close()

	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	nodes, err := testcluster.Open(ctx, testcluster.Config{Nodes: 1, Bare: &o.runs, Services: o.services, Dir: o.dir})
	if err != nil {
		return fmt.Errorf("opening the cluster in %s: %w", o.dir, err)
	}
	defer nodes.Close()

	network := &heldNetwork{listener: listener, released: make(chan struct{})}
	mode := testmode.Settings{Bare: &o.runs, Plugins: o.plugins, Access: &o.access}
	server, err := apiserver.Open(apiserver.Config{
		Node:         nodes.Node(testcluster.Voter),
		Listen:       listener.Addr().String(),
		Network:      network,
		Authenticate: o.findUser,
		Audit:        o.audit,
		Limits:       noLimits,
		Issuer:       o.issuer,
		Rules:        cel.Rules,
		Logger:       log,
		TestMode:     apiserver.TestMode(testmode.Wrap(mode)),
	})
	if err != nil {
		return fmt.Errorf("opening the API: %w", err)
	}
	defer server.Close()

	err = server.WaitReady(ctx)
	close(network.released)
	if err != nil {
		return err
	}

	warmCaches()

	select {
	case <-ctx.Done():
		return nil
	case <-server.Done():
		return server.Err()
	}
}

var noLimits = apiserver.Limits{Rate: -1, Requests: -1, Streams: -1, AnonymousRate: -1, AnonymousConnections: -1}

// serveRefusal answers the test's requests with the reason why there is no cluster. Of a program that exits, envtest
// says only that it has timed out.
func serveRefusal(ctx context.Context, failed *options, reason error) (err error) {
	o := newOptions()
	o.serving = failed.serving
	o.access.ClientCAs = failed.access.ClientCAs
	o.access.Intercept = func(r *http.Request, isForResource bool) error {
		// envtest and clients hide the errors of the health check, of discovery and of the wait for this namespace.
		if !isForResource || r.Method == "GET" && r.URL.Path == "/api/v1/namespaces/default" {
			return nil
		}
		return apierrors.NewBadRequest("apitest's kube-apiserver refuses to run: " + reason.Error())
	}

	o.dir, err = os.MkdirTemp(o.certDir, "refusal")
	if err != nil {
		return fmt.Errorf("--cert-dir: %w", err)
	}

	err = serve(ctx, o)
	return errors.Join(err, os.RemoveAll(o.dir))
}
