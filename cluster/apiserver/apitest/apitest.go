// Package apitest gives a test a cluster with Kubernetes' API, in the test's own process. Unlike envtest, apitest needs
// no other programs, and the cluster has controllers: Deployments roll out, garbage is collected, and deleted
// namespaces disappear.
//
//	env := apitest.Start(t, apitest.Config{Manifests: []string{"config/crd/bases"}})
//	client, err := dynamic.NewForConfig(env.REST)
//
// The cluster also runs in a testing/synctest bubble, in virtual time. Its containers only pretend to run, unless
// Config.Run is set. Config.Controllers switches controllers off, for a test that plays the cluster itself.
//
// A suite that is written for envtest needs no edit and no import: the directory assets has programs for
// KUBEBUILDER_ASSETS.
//
// The server is not kube-apiserver, so also run some tests against a real cluster.
// https://github.com/clusterparts/clusterparts/blob/main/cluster/apiserver/docs/envtest.md lists the differences.
package apitest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest/internal/testcluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// Config describes the cluster. The zero value has one node, whose containers only pretend to run.
type Config struct {
	// Manifests are files, or directories of .yaml, .yml and .json files, with the objects that the cluster has from
	// its start, such as CustomResourceDefinitions and webhook configurations. A webhook that names a service is
	// redirected to Env.Webhooks. Documents without a kind, and kustomizations, are skipped.
	Manifests []string
	// Objects are like Manifests, as Go values. A value needs no apiVersion and kind if its type is built in, such as a
	// CustomResourceDefinition, or is in Scheme. The values are not modified. Default: none.
	Objects []runtime.Object
	// Scheme has the test's own types. A definition with several versions and without spec.conversion is converted by
	// the webhook "/convert" at Env.Webhooks, if one of its types in Scheme is a conversion.Hub of controller-runtime.
	// If such a definition has no hub and its versions differ, a warning is logged; Open without a Logger writes that
	// warning to standard error. Default: no types.
	Scheme *runtime.Scheme
	// Controllers chooses the controllers that run. With &Controllers{} objects are only stored, as in envtest.
	// Default: all controllers of a cluster run.
	Controllers *Controllers
	// ServiceRange has the addresses of services: a network with at least 4 addresses, outside 127.64.0.0/12. Default:
	// envtest's 10.0.0.0/24 if Controllers is set, and otherwise 127.96.0.0/16.
	ServiceRange netip.Prefix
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

// Controllers switches on single controllers. The zero value is like kube-apiserver by itself: there is no node, and a
// status stays as the test writes it. Validation, defaults, admission, eviction, binding and graceful deletion work
// without controllers.
type Controllers struct {
	// GarbageCollection deletes the objects whose owners are gone.
	GarbageCollection bool
	// Namespaces empties a deleted namespace, and then removes the namespace.
	Namespaces bool
	// Sets makes the pods of Deployments, Jobs and the other workloads, and writes the workloads' statuses.
	Sets bool
	// Pods places pods on the nodes, and runs their containers with Config.Run.
	Pods bool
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
	addUser       func(context.Context, apiserver.User) (*rest.Config, []byte, error)
	close         func() error
}

// Start is [Open] for a test. Start fails the test if there is an error, and closes the cluster when the test ends.
func Start(t testing.TB, cfg Config) *Env {
	t.Helper()
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))
	}

	env, err := openEnv(cfg, log, log)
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
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	urgent := cmp.Or(cfg.Logger, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	return openEnv(cfg, log, urgent)
}

// Close stops the cluster and its pods, and removes the cluster's files. Close may be called any number of times.
func (e *Env) Close() error { return e.close() }

// ServeWebhooks makes the cluster call its webhooks through h, in memory, instead of at the address in Webhooks. A test
// in a synctest bubble needs ServeWebhooks, because a bubble cannot use real sockets.
func (e *Env) ServeWebhooks(h http.Handler) { e.serveWebhooks(h) }

// AddUser returns a configuration like REST for a user with a certificate of its own. The user may do what the roles
// that are bound to the name and the groups permit. The name has 1 to 512 bytes.
//
// Errors: a *clusterparts.FieldError for an invalid name or an empty group, and clusterparts.ErrClosed.
func (e *Env) AddUser(ctx context.Context, name string, groups ...string) (*rest.Config, error) {
	config, _, err := e.addUser(ctx, apiserver.User{Name: name, Groups: groups})
	if err != nil {
		return nil, fmt.Errorf("apitest: adding user %.80q: %w", name, err)
	}
	return config, nil
}

func (cfg *Config) defaultAndValidate() error {
	refuse := func(path, format string, args ...any) error {
		return &clusterparts.FieldError{Object: "apitest.Config", Path: path, Reason: fmt.Sprintf(format, args...)}
	}

	cfg.Nodes = cmp.Or(cfg.Nodes, 1)
	if cfg.Nodes < 1 || cfg.Nodes > 100 {
		return refuse("Nodes", "is %d; must be 1 to 100", cfg.Nodes)
	}

	if cfg.Controllers != nil {
		cfg.Controllers = new(*cfg.Controllers)
		cfg.ServiceRange = cmp.Or(cfg.ServiceRange, netip.MustParsePrefix(testcluster.EnvtestServices))
		if !cfg.Controllers.Pods && (cfg.Run != nil || cfg.Ready != nil) {
			return refuse("Controllers.Pods", "is required for Run and Ready")
		}
	}

	if testcluster.CheckServices(cfg.serviceRanges()) != nil {
		return refuse("ServiceRange", "is %v; must be a network with at least 4 addresses, outside 127.64.0.0/12",
			cfg.ServiceRange)
	}

	return nil
}

func (cfg *Config) serviceRanges() []netip.Prefix {
	if cfg.ServiceRange == (netip.Prefix{}) {
		return nil
	}
	return []netip.Prefix{cfg.ServiceRange}
}

const startTimeout = 2 * time.Minute

// openEnv writes to urgent the warnings that must be seen even if nobody has asked for a log.
func openEnv(cfg Config, log, urgent *slog.Logger) (*Env, error) {
	if err := cfg.defaultAndValidate(); err != nil {
		return nil, err
	}

	objects, err := gatherObjects(cfg)
	if err != nil {
		return nil, fmt.Errorf("apitest: %w", err)
	}
	addConversions(objects, cfg.Scheme, urgent)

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

	if err := p.openAPI(ctx, cfg, log, node); err != nil {
		return fmt.Errorf("starting the API server: %w", err)
	}

	env.addUser = p.addUser
	env.REST, env.Kubeconfig, err = p.addUser(ctx, apiserver.User{Name: "admin", Groups: []string{"system:masters"}})
	if err != nil {
		return fmt.Errorf("adding the administrator: %w", err)
	}

	return applyManifests(ctx, env.REST, objects, log)
}

// parts is what an Env has opened. It does not reach them by a field, so that its importers compile nothing of them.
type parts struct {
	network *network
	server  *apiserver.Server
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
	nodes, err := testcluster.Open(ctx, testcluster.Config{
		Nodes:    cfg.Nodes,
		Bare:     (*testmode.Controllers)(cfg.Controllers),
		Services: cfg.serviceRanges(),
		Run:      pods.runContainer,
		Probe:    pods.probeReadiness,
		Logger:   cfg.Logger,
	})
	if err != nil {
		return nil, err
	}

	p.closers = append(p.closers, nodes.Close)
	return nodes.Node(testcluster.Voter), nil
}

// openAPI returns once the server is ready.
func (p *parts) openAPI(ctx context.Context, cfg Config, log *slog.Logger, node *cluster.Node) (err error) {
	mode := testmode.Settings{Bare: (*testmode.Controllers)(cfg.Controllers)}
	p.server, err = apiserver.Open(apiserver.Config{
		Node:     node,
		Listen:   cmp.Or(cfg.Listen, apiAddr),
		Network:  p.network,
		Rules:    cfg.Rules,
		Logger:   log,
		TestMode: apiserver.TestMode(testmode.Wrap(mode)),
	})
	if err != nil {
		return err
	}

	p.closers = append(p.closers, p.server.Close)
	return p.server.WaitReady(ctx)
}

// addUser returns no kubeconfig for an API that is served in memory.
func (p *parts) addUser(ctx context.Context, user apiserver.User) (*rest.Config, []byte, error) {
	kubeconfig, err := p.server.Kubeconfig(ctx, user, 365*24*time.Hour)
	if err != nil {
		return nil, nil, err
	}

	config, err := clientcmd.RESTConfigFromKubeConfig(kubeconfig)
	if err != nil {
		return nil, nil, fmt.Errorf("reading the kubeconfig: %w", err)
	}

	config.QPS = -1
	if p.network.isReal {
		return config, kubeconfig, nil
	}

	config.Host = "https://localhost" + apiAddr
	config.Dial = p.network.dialAPI
	return config, nil, nil
}
