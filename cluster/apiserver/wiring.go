package apiserver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/aggregator"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

type loops = map[string]func(context.Context) error

// wiring has the parts of a server. Each file wire_*.go adds some, before anything runs.
type wiring struct {
	cfg      Config
	mode     testmode.Settings
	runs     testmode.Controllers // all, unless the server is bare
	node     *cluster.Node
	life     context.Context
	cancel   context.CancelCauseFunc
	listener net.Listener // nil without Config.Listen
	addr     netip.AddrPort

	types    kube.Catalog // all but custom resources
	registry *registry.Registry
	pods     *podview.Pods           // nil if pods are stored whole
	routes   map[string]kube.Handler // by the first segment of the path

	aggregator *aggregator.Aggregator

	tls    *tls.Config
	issuer *authn.Issuer
	roles  *rbac.Authorizer
	// guard lets a request through to next, with its User, if it may be served.
	guard     func(w http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error
	authorize func(context.Context, *kube.Request) error
	// connections admit exec, attach, port-forward and proxy, given their options.
	connections []func(ctx context.Context, q *kube.Request, options *kube.Object) error

	// Each of these is repeated after a failure.
	preparations []func(context.Context) error // once on each server, in order, before it is ready
	// The same, after those; but the server does not wait for room in the store.
	defaults    []func(context.Context) error
	loops       loops // on each server
	controllers loops // on one server

	closers  []func() // when all else has ended
	ready    chan struct{}
	requests requests
	leading  atomic.Bool
	inTouch  atomic.Pointer[period] // with the majority
}

func newWiring(cfg Config) *wiring {
	mode := testmode.Unwrap(testmode.Handle(cfg.TestMode))
	w := &wiring{
		cfg:         cfg,
		mode:        mode,
		runs:        mode.Running(),
		node:        cfg.Node,
		types:       builtin.NewCatalog(),
		controllers: loops{},
		ready:       make(chan struct{}),
	}

	w.life, w.cancel = context.WithCancelCause(context.Background())
	w.registry = &registry.Registry{
		Store:   storage.New(w.node.Store),
		Catalog: func(context.Context) (kube.Catalog, error) { return w.types, nil },

		IsForTests: cfg.TestMode != TestMode{},
	}
	w.loops = loops{
		"history":  w.registry.Follow,
		"caches":   w.registry.DropIdle,
		"election": w.leadControllers,
		"majority": w.followMajority,
	}

	w.inTouch.Store(newPeriod())
	w.preparations = append(w.preparations, w.registry.Sync)
	api := &rest.Server{
		Registry:  w.registry,
		Authorize: func(ctx context.Context, q *kube.Request) error { return w.authorize(ctx, q) },

		MergeGroups: w.mergeGroups,
	}
	w.routes = map[string]kube.Handler{
		"api":     api.Serve,
		"apis":    api.Serve,
		"version": serveVersion,
		"healthz": serveLiveness,
		"livez":   w.serveLivenessWithHints,
		"readyz":  w.serveReadiness,
	}

	return w
}

// wireParts gives the types their views first, and then adds admission in its order.
func (w *wiring) wireParts() error {
	steps := []func() error{
		w.openListener, w.wireRows, w.wirePods, w.wireWorkloads, w.wireStreams, w.wireAccess, w.wireControllers,
		w.wireCommonChecks, w.wireHealth, w.wireExtensions, w.wireAggregation, w.wireMonitoring, w.wireOpenAPI,
		w.wireConsole, w.wireHandlers,
	}
	for _, wire := range steps {
		if err := wire(); err != nil {
			return err
		}
	}

	return nil
}

// addClusterController adds a controller that a bare server lacks, since kube-apiserver leaves its work to other
// programs.
func (w *wiring) addClusterController(name string, run func(context.Context) error) {
	if !w.mode.IsBare() {
		w.controllers[name] = run
	}
}

func (w *wiring) runParts() {
	var wg sync.WaitGroup
	wg.Go(func() { w.runLoops(w.life, w.loops) })
	wg.Go(w.prepareCluster)
	if w.listener != nil {
		wg.Go(w.serveListener)
	}

	select {
	case <-w.node.Done():
		w.stop(w.node.Err())
	case <-w.life.Done():
	}

	w.requests.closeAndWait()
	wg.Wait()
	w.closeParts()
}

func (w *wiring) closeParts() {
	for _, closePart := range slices.Backward(w.closers) {
		closePart()
	}
}

const maxBackoff = 5 * time.Second

func (w *wiring) runLoops(ctx context.Context, all loops) {
	var wg sync.WaitGroup
	for name, loop := range all {
		wg.Go(func() { retry.Forever(ctx, maxBackoff, loop, func(err error) { w.logFailure(name, err) }) })
	}
	wg.Wait()
	<-ctx.Done()
}

func (w *wiring) logFailure(part string, err error) {
	_, isCompacted := errors.AsType[*raftstore.CompactedError](err)
	if isCompacted && !chans.IsClosed(w.ready) {
		return // a new cluster has jumped to its first revision
	}

	if w.life.Err() == nil && !errors.Is(err, clusterparts.ErrClosed) {
		w.cfg.Logger.Warn("a part of the API server has failed, and begins again", "part", part, "error", err)
	}
}

func (w *wiring) prepareCluster() {
	markReady := sync.OnceFunc(func() { close(w.ready) })
	for i, prepare := range slices.Concat(w.preparations, w.defaults) {
		pause := retry.Backoff{First: 20 * time.Millisecond, Max: maxBackoff}
		for {
			err := retry.CatchPanic(func() error { return prepare(w.life) })
			if err == nil {
				break
			}
			if i >= len(w.preparations) && kube.StatusOf(err).Code == http.StatusInsufficientStorage {
				markReady() // for the deletions that make room
			}

			w.logFailure("start", err)
			if !retry.Sleep(w.life, pause.Next()) {
				return
			}
		}
	}

	markReady()
}

// leadControllers has an election of its own, since the cluster's leader may have no API server.
func (w *wiring) leadControllers(ctx context.Context) error {
	return w.lead(ctx, "leader", func(ctx context.Context) {
		w.leading.Store(true)
		defer w.leading.Store(false)
		w.runLoops(ctx, w.controllers)
	})
}

// lead calls run for each term that the server wins in an election among the API servers.
func (w *wiring) lead(ctx context.Context, election string, run func(context.Context)) error {
	if err := w.waitReady(ctx); err != nil {
		return err
	}

	return w.node.Store.Lead(ctx, kube.Prefix+election, []byte(w.node.Name()),
		func(ctx context.Context, _ *raftstore.Held) error {
			run(ctx)
			return nil
		}, raftstore.HoldTTL(timing.For(w.node.Config().Failover).Lease))
}

func (w *wiring) waitReady(ctx context.Context) error {
	select {
	case <-w.ready:
	case <-w.life.Done():
	case <-ctx.Done():
		return fmt.Errorf("apiserver: waiting for the cluster: %w", ctx.Err())
	}
	return w.cause()
}

func (w *wiring) stop(why error) { w.cancel(why) }
func (w *wiring) cause() error   { return context.Cause(w.life) }
