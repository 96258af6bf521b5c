// Package apitest gives a test a cluster with Kubernetes' API, in the test's own process. Unlike envtest, apitest needs
// no other programs, and the cluster has controllers: Deployments roll out, garbage is collected, and deleted
// namespaces disappear.
//
//	env := apitest.Start(t, apitest.Config{Manifests: []string{"config/crd/bases"}})
//	client, err := dynamic.NewForConfig(env.REST)
//
// The cluster also runs in a testing/synctest bubble, in virtual time. Its containers only pretend to run, unless
// Config.Run is set.
//
// The server is not kube-apiserver, so also run some tests against a real cluster.
// https://github.com/clusterparts/clusterparts/blob/main/docs/kubernetes/testing.md lists the differences.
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

// Config describes the cluster. The zero value has one node, whose containers only pretend to run.
type Config struct {
	// Manifests are files, or directories of .yaml, .yml and .json files, with the objects that the cluster has from
	// its start, such as CustomResourceDefinitions and webhook configurations. A webhook that names a service is
	// redirected to Env.Webhooks. Documents without a kind, and kustomizations, are skipped.
	Manifests []string
	// Nodes is the number of nodes, 1 to 100. The nodes are named n1, n2 and so on, and each offers 64 cores and
	// 256 GiB of memory. Default 1.
	Nodes int
	// Run is called for each run of a container, concurrently. The container exits when Run returns. ctx ends when the
	// container is to stop. Default: [Pretend].
	Run func(ctx context.Context, c Container) error
	// Ready gives the result of all readiness probes. Other probes and lifecycle hooks always pass. Default: a running
	// container is ready.
	Ready func(c Container) bool
	// Rules evaluates CEL; set it to cel.Rules if CustomResourceDefinitions have validation rules, or if there are
	// admission policies. Default: the rules are not checked, a policy fails for each request that it selects, and
	// Start logs a warning.
	Rules apiserver.Rules
	// Listen is a real address, such as "127.0.0.1:0", for kubectl and for clients that ignore REST.Dial. A real
	// address does not work in a synctest bubble. Default: the API is served in memory.
	Listen string
	// Logger gets the log of the cluster. Default: Start logs the API's warnings to the test, and Open logs nothing.
	Logger *slog.Logger
}

// Env is a running cluster. Its methods are safe for concurrent use.
type Env struct {
	// REST configures a client as an administrator, without a rate limit. To test an operator's roles, set Impersonate
	// in a copy of REST.
	REST *rest.Config
	// Kubeconfig is the content of a kubeconfig file for the same administrator. Kubeconfig is nil if Config.Listen is
	// empty.
	Kubeconfig []byte
	// Webhooks is the address at which the cluster calls the webhooks of Config.Manifests. Webhooks is zero if no
	// manifest has a webhook that names a service.
	Webhooks WebhookServer

	serveWebhooks func(http.Handler)
	close         func() error
}

// Start is [Open] for a test. Start fails the test if there is an error, and closes the cluster when the test ends.
func Start(t testing.TB, cfg Config) *Env {
	t.Helper()
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))
	}

	env, err := openEnv(cfg, log)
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

// Open starts a cluster and waits until it is ready. Use Open where there is no testing.TB, as in TestMain.
//
// Errors: a *clusterparts.FieldError for an invalid Config, and the API's error for a manifest, with the name of the
// manifest's file. After an error nothing stays open.
func Open(cfg Config) (*Env, error) {
	return openEnv(cfg, cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)))
}

// Close stops the cluster and its pods, and removes the cluster's files. Close may be called any number of times.
func (e *Env) Close() error { return e.close() }

// ServeWebhooks makes the cluster call its webhooks through h, in memory, instead of at the address in Webhooks. A test
// in a synctest bubble needs ServeWebhooks, because a bubble cannot use real sockets.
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

	if err := p.start(ctx, cfg, log, env, objects); err != nil {
		return nil, errors.Join(fmt.Errorf("apitest: %w", err), env.Close())
	}

	return env, nil
}

// start opens the cluster, creates the objects in it, and fills in env.
func (p *parts) start(ctx context.Context, cfg Config, log *slog.Logger, env *Env, objects []manifest) (err error) {
	env.Webhooks, err = p.redirectWebhooks(ctx, objects)
	if err != nil {
		return fmt.Errorf("preparing the server of webhooks: %w", err)
	}

	node, err := p.openNodes(ctx, cfg)
	if err != nil {
		return fmt.Errorf("starting the nodes: %w", err)
	}

	kubeconfig, err := p.openAPI(ctx, cfg, log, node)
	if err != nil {
		return fmt.Errorf("starting the API server: %w", err)
	}

	env.REST, err = clientcmd.RESTConfigFromKubeConfig(kubeconfig)
	if err != nil {
		return fmt.Errorf("reading the administrator's kubeconfig: %w", err)
	}

	env.REST.QPS = -1
	if cfg.Listen == "" {
		env.REST.Host = "https://localhost" + apiAddr
		env.REST.Dial = p.network.dialAPI
	} else {
		env.Kubeconfig = kubeconfig
	}

	return applyManifests(ctx, env.REST, objects, log)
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

// openNodes returns the first node, which is the only voter.
func (p *parts) openNodes(ctx context.Context, cfg Config) (*cluster.Node, error) {
	pods := &containers{run: cfg.Run, ready: cfg.Ready}
	images := cluster.Addon{
		Name:     "apitest",
		RunImage: pods.runPod,
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
	}

	nodes, err := cluster.Local(ctx, cluster.LocalConfig{
		Nodes:    cfg.Nodes,
		InMemory: true,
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
			if c.Name == "n1" {
				c.Learner = false
				c.BootstrapExpect = 1
				c.Join = nil
			} else {
				c.Learner = true
				c.BootstrapExpect = 0
			}
		},
	})
	if err != nil {
		return nil, err
	}

	p.closers = append(p.closers, nodes.Close)
	return nodes.Node("n1"), nil
}

// openAPI returns the kubeconfig of an administrator, once the server is ready.
func (p *parts) openAPI(ctx context.Context, cfg Config, log *slog.Logger, node *cluster.Node) ([]byte, error) {
	server, err := apiserver.Open(apiserver.Config{
		Node:    node,
		Listen:  cmp.Or(cfg.Listen, apiAddr),
		Network: p.network,
		Rules:   cfg.Rules,
		Logger:  log,
	})
	if err != nil {
		return nil, err
	}

	p.closers = append(p.closers, server.Close)

	admin := apiserver.User{Name: "admin", Groups: []string{"system:masters"}}
	return server.Kubeconfig(ctx, admin, 365*24*time.Hour)
}

// failover is long, since no node fails: virtual time passes quickly, and a pause in a debugger moves no pod.
const failover = 20 * time.Minute
