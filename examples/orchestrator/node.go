package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/sys/atomicwriter"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/membership"
)

// node is all that runs on a machine.
type node struct {
	*cluster.Node
	settings *settings
	log      *slog.Logger
	images   *image.Store
	registry *registry.Registry
	api      *apiserver.Server // nil on a worker

	closers []func() error
	leaving atomic.Bool
	pushing sync.Mutex // held across a push, since all use one name in images
}

// runNode is both "up" and "join".
func runNode(ctx context.Context, c *call) (err error) {
	s := c.settings
	cfg, _ := s.clusterConfig() // loadSettings has tried it

	cfg.Join, cfg.Token, err = chooseCluster(s, c.args)
	if err != nil {
		return err
	} else if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return errors.New("a node needs Linux and root, for the network of its pods")
	}

	n := &node{settings: s, log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: s.LogLevel}))}
	defer func() {
		for _, closePart := range slices.Backward(n.closers) {
			err = errors.Join(err, closePart())
		}
	}()

	if err := n.open(cfg); err != nil {
		return err
	}
	if err := n.announceWhenReady(ctx, c); err != nil && ctx.Err() == nil {
		return err
	}

	return n.runUntilStopped(ctx)
}

// chooseCluster keeps a machine that belongs to one cluster from starting another, or from seeming to join one.
func chooseCluster(s *settings, given []string) (servers []string, token string, err error) {
	saved, err := os.ReadFile(s.path(serversFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, "", err
	}

	for _, server := range slices.Concat(given, s.Join, strings.Fields(string(saved))) {
		if _, _, err := net.SplitHostPort(server); err != nil {
			server = net.JoinHostPort(strings.Trim(server, "[]"), nodePort)
		}
		if !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
	}

	wasServer := s.has(kubeconfigFile)
	switch {
	case s.Token != "" && state.TokenID(s.Token) == "":
		err = errors.New(`the token is damaged; copy all that "orchestrator token worker" or "token server" prints`)
	case len(servers) == 0 && s.Token != "":
		err = errors.New(`there is a token but no server; use "orchestrator join SERVER"`)
	case len(servers) == 0 && (wasServer && !s.has(storeDir) || s.has("worker/joined.json")):
		err = fmt.Errorf(`this node belongs to a cluster and has no store; use "orchestrator join SERVER" or "restore", or remove %s to start anew`, s.Dir)
	case len(servers) == 0:
		return nil, cluster.NewCluster, nil
	case len(given) > 0 && saved == nil && wasServer && s.has(storeDir):
		err = fmt.Errorf(`this node has started a cluster; use "orchestrator up", or remove %s to join another`, s.Dir)
	case s.Token == "" && !s.has("credentials/authority.json") && !s.has("worker/joined.json"):
		err = fmt.Errorf(`set %s to what "orchestrator token worker" or "token server" prints on a server`,
			tokenVariable)
	default:
		return servers, s.Token, nil
	}

	return nil, "", err
}

func (n *node) open(cfg cluster.Config) (err error) {
	cfg.Addons, err = n.openAddons()
	if errors.Is(err, image.ErrLocked) {
		return fmt.Errorf("a node is running in %s already", cfg.Dir)
	} else if err != nil {
		return err
	}

	cfg.Logger = n.log
	n.Node, err = cluster.Open(cfg)
	if err != nil {
		return err
	}

	n.closers = append(n.closers, n.Close)
	if !n.IsWorker() {
		if err := n.openAPI(); err != nil {
			return err
		}
	}

	if addr := n.settings.Metrics; addr != "" {
		paths := http.NewServeMux()
		for _, path := range []string{"/metrics", "/healthz", "/readyz"} { // the page is behind the API's login
			paths.Handle(path, n.Handler())
		}
		if err := n.listenAndServe("tcp", addr, paths); err != nil {
			return fmt.Errorf("metrics: %w", err)
		}
	}

	// The node has 253 addresses for pods.
	return errors.Join(n.SetAttributes(func(a *membership.Attributes) {
		a.Resources["pods"] = 250
	}), n.openControlSocket())
}

func (n *node) openAddons() (addons []cluster.Addon, err error) {
	s := n.settings
	n.images, err = image.Open(image.Config{
		Dir:          s.path("images"),
		Mirrors:      s.Containers.Mirrors,
		DockerConfig: s.Containers.DockerConfig,
		Logger:       n.log,
	})
	if err != nil {
		return nil, err
	}

	n.closers = append(n.closers, n.images.Close)
	containers, err := container.Open(container.Config{
		Dir:            s.path("containers"),
		Images:         n.images,
		RuntimeClasses: s.Containers.RuntimeClasses,
		SeccompDir:     s.path("seccomp"),
		ServiceLinks:   true,
		Logger:         n.log,
	})
	if err != nil {
		return nil, err
	}

	n.closers = append(n.closers, containers.Close)
	n.registry, err = registry.Open(registry.Config{Dir: s.path("registry"), Images: n.images, Logger: n.log})
	if err != nil {
		return nil, err
	}

	n.closers = append(n.closers, n.registry.Close)
	gateway := ingress.Config{HTTP: s.Gateway.HTTP, HTTPS: s.Gateway.HTTPS}
	if s.Gateway.ACME != "" {
		gateway.ACME = &ingress.ACME{Directory: s.Gateway.ACME}
	}

	addons = []cluster.Addon{containers.Addon(), n.registry.Addon(), podtoken.Addon(), ingress.Addon(gateway)}
	if pool := s.Network.LoadBalancers; len(pool) > 0 {
		addons = append(addons, loadbalancer.Addon(loadbalancer.Config{Pool: pool}))
	}

	return addons, nil
}

func (n *node) openAPI() (err error) {
	s := n.settings
	cfg := apiserver.Config{Node: n.Node, Listen: s.API.Listen, Hosts: s.API.Hosts, Rules: cel.Rules}
	if s.API.AuditLog != "" {
		file, err := os.OpenFile(s.API.AuditLog, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		if err != nil {
			return fmt.Errorf("api.auditLog: %w", err)
		}
		cfg.Audit, n.closers = file, append(n.closers, file.Close)
	}

	n.api, err = apiserver.Open(cfg)
	if err == nil {
		n.closers = append(n.closers, n.api.Close)
	}

	return err
}

// announceWhenReady has no time limit: after a power cut, the other servers may be long in coming.
func (n *node) announceWhenReady(ctx context.Context, c *call) error {
	for patience := 5 * time.Second; ; patience = time.Minute {
		attempt, cancel := context.WithTimeout(ctx, patience)
		err := n.saveWhenReady(attempt, len(c.args) > 0)
		cancel()
		if err == nil {
			break
		} else if !errors.Is(attempt.Err(), context.DeadlineExceeded) {
			return err
		}
		n.log.Warn("the node is not ready yet", "error", err)
	}

	if !slices.ContainsFunc([]string{"crun", "runc"}, func(name string) bool {
		_, err := exec.LookPath(name)
		return err == nil
	}) {
		n.log.Warn("no pod starts here until the package runc or crun is installed")
	}
	if n.IsWorker() {
		return c.printf("Worker %s is ready.\n", n.Name())
	}

	api := n.api.Addr()
	if api.Addr().IsUnspecified() {
		api = netip.AddrPortFrom(n.Addr().Addr(), api.Port())
	}

	return c.printf(`Server %s is ready.
  kubectl   export KUBECONFIG=%s
  page      https://%s/ui/ with the token from "orchestrator token login"
  to join   %s=TOKEN orchestrator join %s
            with the TOKEN from "orchestrator token worker" or "orchestrator token server"
`, n.Name(), n.settings.path(kubeconfigFile), api, tokenVariable, n.Addr())
}

func (n *node) saveWhenReady(ctx context.Context, hasJoined bool) error {
	err := n.WaitReady(ctx)
	if err == nil && hasJoined {
		err = atomicwriter.WriteFile(n.settings.path(serversFile), []byte(strings.Join(n.Config().Join, "\n")+"\n"),
			0o600)
	}
	if err != nil || n.IsWorker() {
		return err
	}

	if err := n.api.WaitReady(ctx); err != nil {
		return err
	}

	text, err := n.api.Kubeconfig(ctx, administrator, 365*24*time.Hour)
	if err != nil {
		return err
	} else if err = atomicwriter.WriteFile(n.settings.path(kubeconfigFile), text, 0o600); err != nil &&
		n.settings.has(kubeconfigFile) {
		n.log.Warn("the kubeconfig is not renewed", "error", err) // a full disk must not keep a server from starting
		return nil
	}

	return err
}

// runUntilStopped leaves the containers running.
func (n *node) runUntilStopped(ctx context.Context) error {
	done, cause := n.Done(), n.Err
	if n.api != nil {
		done, cause = n.api.Done(), n.api.Err // it stops with the node
	}

	select {
	case <-done:
		if n.leaving.Load() {
			return nil
		}
		return cmp.Or(n.Err(), cause())
	case <-ctx.Done():
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()

	if err := n.Shutdown(ctx); err != nil { // as for the last servers of a cluster
		n.log.Warn("the node has stopped without handing over", "error", err)
	}

	return nil
}
