package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/membership"
)

// maxPods leaves a few of a node's 253 addresses for pods that are stopping.
const maxPods = 250

// Node is the running node of this machine, for Command.Serve and Options.Serve. Both may use all of its parts
// concurrently, but must not close them.
type Node struct {
	// Node has the cluster's tables.
	*cluster.Node
	// API is the server of Kubernetes' API. API is nil on a worker.
	API *apiserver.Server
	// Images are the images on this machine.
	Images *image.Store
	// Registry has the images that were pushed to the cluster or imported.
	Registry *registry.Registry
	// Devices are the devices of this machine. A program may add its own.
	Devices *device.Inventory

	program  *program
	settings *settings
	stderr   io.Writer
	log      *slog.Logger
	closers  []func() error

	containers   *container.Runtime
	restartCheck atomic.Value // a *restartCheck, once the node has been ready

	pushing sync.Mutex // held across the push of a program, since all use one name in Images

	leaving sync.Mutex // held across Leave, so that the process learns the result before it exits
	hasLeft bool
}

// open leaves what it has opened to closeParts, also after an error.
func (n *Node) open(setup *Setup) error {
	if err := n.settings.checkDisks(n.log); err != nil {
		return err
	}

	builtins, err := n.openAddons()
	if err != nil {
		return err
	}

	cfg := setup.Cluster
	cfg.Addons = mergeAddons(builtins, cfg.Addons)
	n.Node, err = cluster.Open(cfg)
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.Close)

	if err := n.SetAttributes(limitPods); err != nil {
		return fmt.Errorf("limiting the node's pods: %w", err)
	}

	if !n.IsWorker() {
		if err := n.openAPI(setup.API); err != nil {
			return err
		}
	}

	if err := n.openMetrics(); err != nil {
		return fmt.Errorf("metrics: %w", err)
	}

	return n.openControlSocket()
}

// limitPods keeps a limit that Options.Configure has set.
func limitPods(a *membership.Attributes) {
	if _, isSet := a.Resources["pods"]; isSet {
		return
	}
	if a.Resources == nil {
		a.Resources = map[string]int64{}
	}
	a.Resources["pods"] = maxPods
}

func (n *Node) openAPI(cfg apiserver.Config) error {
	cfg.Node = n.Node
	cfg.Handlers = n.withRegistryHandler(cfg.Handlers)
	if n.program.Kinds != nil {
		cfg.Kinds = slices.Concat(cfg.Kinds, n.program.Kinds(n.Node))
	}

	if path := n.settings.API.AuditLog; path != "" {
		file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		if err != nil {
			return fmt.Errorf("api.auditLog: %w", err)
		}
		n.closers = append(n.closers, file.Close)
		cfg.Audit = file
	}

	api, err := apiserver.Open(cfg)
	if err != nil {
		return fmt.Errorf("opening Kubernetes' API: %w", err)
	}
	n.closers = append(n.closers, api.Close)
	n.API = api

	return nil
}

func (n *Node) openMetrics() error {
	if n.settings.Metrics == "" {
		return nil
	}

	// The node's handler also has the dashboard, which must stay behind the API's login.
	paths := http.NewServeMux()
	for _, path := range []string{"/metrics", "/healthz", "/readyz"} {
		paths.Handle(path, n.Handler())
	}

	return n.listenAndServe("tcp", n.settings.Metrics, paths)
}

func (n *Node) listenAndServe(network, addr string, handler http.Handler) error {
	listener, err := net.Listen(network, addr)
	if err != nil {
		return err
	}

	server := &http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute}
	go func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			n.log.Error("a listener has failed", "address", addr, "error", err)
		}
	}()

	n.closers = append(n.closers, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()

		_ = server.Shutdown(ctx) // "leave" ends after the node; Close cuts off what takes longer
		return server.Close()
	})

	return nil
}

func (n *Node) closeParts() error {
	var errs []error
	for _, closePart := range slices.Backward(n.closers) {
		errs = append(errs, closePart())
	}
	return errors.Join(errs...)
}
