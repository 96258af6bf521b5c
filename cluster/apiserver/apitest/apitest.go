// Package apitest gives a test a cluster with Kubernetes' API in its own process. Unlike that of envtest, it needs no
// programs, its Deployments roll out, its garbage is collected, and its namespaces go.
//
//	env := apitest.Start(t, apitest.Config{Manifests: []string{"config/crd/bases"}})
//	client, err := dynamic.NewForConfig(env.REST)
//
// It also runs in a testing/synctest bubble, in virtual time. Pods pretend, unless Config.Run says otherwise.
//
// It is not kube-apiserver, so keep one run on the real one.
// https://github.com/clusterparts/clusterparts/blob/main/docs/kubernetes/testing.md says where they differ.
package apitest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Config describes the cluster. The zero value has one node, whose pods pretend.
type Config struct {
	// Manifests are files, or directories of .yaml, .yml and .json files, with what the cluster has from its start:
	// above all CustomResourceDefinitions and webhook configurations. Their webhooks lead to Env.Webhooks in place of a
	// service. Documents without a kind, and kustomizations, are left out.
	Manifests []string
	// Nodes is how many there are, 1 to 100. They are named n1, n2 and so on, and each offers 64 cores and 256 GiB.
	// Default 1.
	Nodes int
	// Run is each run of a container, which ends when it returns. ctx ends when the container is to stop. Default:
	// [Pretend].
	Run func(ctx context.Context, c Container) error
	// Ready stands for all readiness probes. The other probes, and hooks, always pass. Default: a container that runs
	// is ready.
	Ready func(c Container) bool
	// Rules is cel.Rules, if CustomResourceDefinitions have rules. Default: those are not checked, and Start logs a
	// warning.
	Rules apiserver.Rules
	// Listen is a real address, such as "127.0.0.1:0", for kubectl and for clients that ignore REST.Dial. It does not
	// work in a bubble. Default: the API is in memory.
	Listen string
	// Logger gets the log of the cluster. Default: Start logs the API's warnings to the test, and Open nothing.
	Logger *slog.Logger
}

// Env is a cluster that runs. Its methods are safe for concurrent use.
type Env struct {
	// REST is for an administrator, without a limit of rate. To test an operator's roles, set Impersonate in a copy.
	REST *rest.Config
	// Kubeconfig is the same as a file's content, if there is a Config.Listen.
	Kubeconfig []byte
	// Webhooks is zero unless Config.Manifests has some.
	Webhooks WebhookServer

	serveWebhooks func(http.Handler)
	close         func() error
}

// Start is [Open] for a test, which it fails at an error. The cluster ends with the test.
func Start(t testing.TB, cfg Config) *Env {
	t.Helper()
	env, err := openEnv(cfg,
		cmp.Or(cfg.Logger, slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))))
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := env.Close(); err != nil {
			t.Error(err)
		}
	})

	return env
}

// testLog uses Log, which Ginkgo's testing.TB has in all its versions.
type testLog struct{ t testing.TB }

func (l testLog) Write(line []byte) (int, error) {
	l.t.Log(string(bytes.TrimSpace(line)))
	return len(line), nil
}

// Open returns a cluster that is ready, for a TestMain. Errors: *clusterparts.FieldError for the Config, and the API's
// for a manifest, after the name of its file. On error nothing stays open.
func Open(cfg Config) (*Env, error) {
	return openEnv(cfg, cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)))
}

// Close stops the cluster with its pods, and removes its files. It may be called any number of times.
func (e *Env) Close() error { return e.close() }

// ServeWebhooks passes the calls of webhooks to a handler in memory, and not to the address in Webhooks. A bubble needs
// that.
func (e *Env) ServeWebhooks(h http.Handler) { e.serveWebhooks(h) }

const startTimeout = 2 * time.Minute

func openEnv(cfg Config, log *slog.Logger) (*Env, error) {
	cfg.Nodes = cmp.Or(cfg.Nodes, 1)
	if cfg.Nodes < 1 || cfg.Nodes > 100 {
		return nil, &clusterparts.FieldError{
			Object: "apitest.Config",
			Path:   "Nodes",
			Reason: fmt.Sprintf("is %d; must be 1 to 100", cfg.Nodes),
		}
	}

	objects, err := readManifests(cfg.Manifests)
	if err != nil {
		return nil, fmt.Errorf("apitest: %w", err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()

	p := &parts{network: &network{memory: memnet.New(memnet.Config{Backlog: 1024}), isReal: cfg.Listen != ""}}
	p.closers = append(p.closers, p.network.close)
	env := &Env{serveWebhooks: func(h http.Handler) { p.network.webhooks.Store(&h) }, close: sync.OnceValue(p.close)}

	env.Webhooks, err = p.redirectWebhooks(ctx, objects)
	if err == nil {
		err = p.openCluster(ctx, cfg, log, env)
	}
	if err == nil {
		err = applyManifests(ctx, env.REST, objects, log)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("apitest: %w", err), env.Close())
	}

	return env, nil
}

// parts is what an Env has opened. It does not reach them by a field, so that its importers compile nothing of them.
type parts struct {
	network *network
	closers []func() error
}

func (p *parts) close() (err error) {
	for _, closePart := range slices.Backward(p.closers) {
		err = errors.Join(err, closePart())
	}
	return err
}

func (p *parts) openCluster(ctx context.Context, cfg Config, log *slog.Logger, env *Env) error {
	pods := &containers{run: cfg.Run, ready: cfg.Ready}
	images := cluster.Addon{
		Name:     "apitest",
		RunImage: pods.runPod,
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
	}

	nodes, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: cfg.Nodes, InMemory: true,
		Node: cluster.Config{
			Addons:     []cluster.Addon{images},
			Probe:      pods.probeReadiness,
			Logger:     cfg.Logger,
			Failover:   failover,
			PodNetwork: cluster.PodNetwork{NodeBits: 12},
			Resources:  scheduler.Resources{"cpu": 64_000, "memory": 256 << 30, "ephemeral-storage": 1 << 40},
			Tune:       func(p *cluster.Parts) { p.PretendChecks = true },
		},
		Configure: func(c *cluster.Config) { // one voter needs no election
			c.Learner, c.BootstrapExpect = true, 0
			if c.Name == "n1" {
				c.Learner, c.BootstrapExpect, c.Join = false, 1, nil
			}
		},
	})

	if err != nil {
		return err
	}

	p.closers = append(p.closers, nodes.Close)
	server, err := apiserver.Open(apiserver.Config{
		Node:    nodes.Node("n1"),
		Listen:  cmp.Or(cfg.Listen, apiAddr),
		Network: p.network,
		Rules:   cfg.Rules,
		Logger:  log,
	})
	if err != nil {
		return err
	}

	p.closers = append(p.closers, server.Close)
	if err := server.WaitReady(ctx); err != nil {
		return err
	}

	kubeconfig, err := server.Kubeconfig(ctx, apiserver.User{Name: "admin", Groups: []string{"system:masters"}},
		365*24*time.Hour)
	if err == nil {
		env.REST, err = clientcmd.RESTConfigFromKubeConfig(kubeconfig)
	}
	if err != nil {
		return err
	}

	env.REST.QPS, env.Kubeconfig = -1, kubeconfig
	if cfg.Listen == "" {
		env.REST.Host, env.REST.Dial, env.Kubeconfig = "https://localhost"+apiAddr, p.network.dialAPI, nil
	}

	return nil
}

// failover is long, since no node fails: virtual time passes quickly, and a pause in a debugger moves no pod.
const failover = 20 * time.Minute
