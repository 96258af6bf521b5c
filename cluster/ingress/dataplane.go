package ingress

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress/internal/holder"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// The addon's files in the node's directory.
const (
	ownDir    = "ingress"
	savedName = "routes" // in ownDir
	heldDir   = "held"   // in ownDir
)

// saveInterval is the least time between two saves.
const saveInterval = time.Second

// dataPlane is a node's gateway, with the ports and the routes that the gateway keeps across restarts. It is the same
// on servers and workers, and never waits for the cluster.
type dataPlane struct {
	cfg   Config
	node  *cluster.Node
	log   *slog.Logger
	ttl   time.Duration // of leases
	ports *holder.Set
	file  savedFile

	gateway     atomic.Pointer[gateway.Gateway] // nil while there is none; changed under mu
	controller  atomic.Pointer[kube.Controller] // the one that feeds the gateway
	announced   atomic.Pointer[gateway.Gateway] // the last that Config.Opened has got
	servesSaved atomic.Bool
	savesFailed atomic.Uint64
	saving      duty.Duty

	stopFeeding        func(context.Context) error // ends all changes of the gateway; set by the owner
	hasEndedKeepAlives atomic.Bool
	graceUsed          atomic.Int64 // for that, in nanoseconds

	mu        sync.Mutex    // held across changes of the gateway, so that saved routes never replace the cluster's
	heard     chan struct{} // closed once the cluster has said what to serve
	cookieKey []byte        // that the gateway has from the cluster
	replica   *replica      // nil without a gateway, and once a feeder has the gateway
}

// newDataPlane needs a complete Config. It touches nothing.
func newDataPlane(cfg Config, n *cluster.Node) *dataPlane {
	own := n.Config()
	p := &dataPlane{
		cfg:   cfg,
		node:  n,
		log:   own.Logger.With("addon", addonName),
		ttl:   timing.For(own.Failover).Lease,
		heard: make(chan struct{}),
	}

	p.ports = holder.New(holder.Config{
		Dir:     filepath.Join(own.Dir, ownDir, heldDir),
		Limit:   cfg.HoldPorts,
		Network: cfg.Gateway.Network,
		Logger:  p.log,
	})

	p.file = savedFile{path: filepath.Join(own.Dir, ownDir, savedName)}
	if n.IsWorker() {
		p.file.key = p.ports.Key
		p.file.isPlain = cfg.KeepSecrets
	} else {
		p.file.key = func() []byte { return n.DeriveKey(addonName) }
	}

	return p
}

// checkPorts finds the ports that cannot be bound, while Open can still say so.
func (p *dataPlane) checkPorts() error {
	if p.cfg.Gateway.Listen != nil { // the application may have only one socket to give
		return nil
	}

	var addrs []string
	for _, l := range p.cfg.Options.IngressListeners {
		if l.Addr == "" || slices.Contains(addrs, l.Addr) {
			continue
		}
		addrs = append(addrs, l.Addr)

		release, err := p.ports.Check(context.Background(), l.Addr)
		if err != nil {
			return fmt.Errorf("ingress: listening on ingress.Config.HTTP and ingress.Config.HTTPS: %w", err)
		}
		defer release()
	}

	return nil
}

// useGateway keeps the gateway if it has the key, which it lacks if the saved routes were another cluster's. It needs
// mu.
func (p *dataPlane) useGateway(cookieKey []byte) (*gateway.Gateway, error) {
	cfg := p.cfg.Gateway
	if len(cfg.CookieKey) == 0 {
		cfg.CookieKey = cookieKey
	}
	if cfg.Listen == nil {
		cfg.Listen = p.ports.Listen
	}

	if g := p.gateway.Load(); g != nil && bytes.Equal(cfg.CookieKey, p.cookieKey) {
		return g, nil
	}

	if old := p.detachGateway(); old != nil {
		old.Close()
	}

	g, err := gateway.Open(cfg)
	if err != nil {
		return nil, err
	}

	p.gateway.Store(g)
	p.cookieKey = cfg.CookieKey
	return g, nil
}

// detachGateway returns the gateway, or nil, for the caller to close. It needs mu.
func (p *dataPlane) detachGateway() *gateway.Gateway {
	if controller := p.controller.Swap(nil); controller != nil {
		controller.Close()
	}

	p.replica = nil
	p.servesSaved.Store(false)
	return p.gateway.Swap(nil)
}

// markHeard needs mu.
func (p *dataPlane) markHeard() {
	if !chans.IsClosed(p.heard) {
		close(p.heard)
	}
}

// handOver returns the gateway for a feeder, and the services that the gateway has from the saved routes. The gateway
// serves those routes until the feeder's first sync.
func (p *dataPlane) handOver(cookieKey []byte) (g *gateway.Gateway, services []string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.markHeard()
	g, err = p.useGateway(cookieKey)
	if err != nil || p.replica == nil {
		return g, nil, err
	}

	services = p.replica.rows.listServices()
	p.replica.controller.Close()
	p.replica = nil
	return g, services, nil
}

// serve makes the gateway serve a snapshot. A saved snapshot is ignored once the cluster has been heard.
func (p *dataPlane) serve(s *snapshot, isSaved bool) error {
	isApplied, err := p.applySnapshot(s, isSaved)
	if isApplied {
		p.beginServing()
	}
	return err
}

func (p *dataPlane) applySnapshot(s *snapshot, isSaved bool) (isApplied bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if isSaved && chans.IsClosed(p.heard) {
		return false, nil
	}
	if !isSaved {
		p.markHeard()
	}

	g, err := p.useGateway(s.rows.cookieKey())
	if err != nil {
		return false, err
	}

	if p.replica == nil {
		p.replica, err = newReplica(g, p.cfg.controllerOptions(), p.log)
		if err != nil {
			return false, err
		}
		p.controller.Store(p.replica.controller)
	}

	p.replica.apply(s.rows)
	p.servesSaved.Store(isSaved)
	return true, nil
}

// beginServing follows each change of routes that may be the gateway's first.
func (p *dataPlane) beginServing() {
	g := p.gateway.Load()
	if g == nil || p.announced.Swap(g) == g {
		return
	}

	p.ports.ReleaseUnclaimed() // the settings or the routes have changed since the last start
	if p.cfg.Opened == nil {
		return
	}

	if err := retry.CatchPanic(func() error { p.cfg.Opened(p.node, g); return nil }); err != nil {
		p.log.Error("Config.Opened has failed", "error", err)
	}
}

// stopServing is for a worker that is not selected. It frees the ports.
func (p *dataPlane) stopServing(ctx context.Context) {
	p.mu.Lock()
	p.markHeard()
	g := p.detachGateway()
	p.mu.Unlock()

	if g != nil {
		draining, cancel := context.WithTimeout(ctx, p.cfg.Grace)
		defer cancel()

		p.shutDown(draining, g)
	}

	p.ports.ReleaseUnclaimed()
}

// isServing reports whether a replica has routes and its ports.
func (p *dataPlane) isServing() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.replica != nil && p.replica.isServing
}

// boundAddr returns the one address at which the gateway serves Ingresses, or the zero value if it serves on all.
func (p *dataPlane) boundAddr() netip.Addr {
	g := p.gateway.Load()
	if g == nil || len(p.cfg.Options.IngressListeners) == 0 {
		return netip.Addr{}
	}

	bound := g.Addr().Addr().Unmap()
	if bound.IsUnspecified() {
		return netip.Addr{}
	}

	return bound
}

// run serves the saved routes until the cluster is heard, and then saves what latest returns. That is nil for as long
// as there is nothing to save.
func (p *dataPlane) run(ctx context.Context, latest func() *snapshot) {
	p.saving.Run(ctx, p.ttl, p.log, "saving the routes", func(ctx context.Context) error {
		p.startFromSaved(ctx)
		p.keepSaved(ctx, latest)
		return nil
	})
}

// startFromSaved serves at once only after a short restart, when connections are waiting at the held ports. Older
// routes may lead to addresses that other pods have by now, so the cluster first gets some time to answer.
func (p *dataPlane) startFromSaved(ctx context.Context) {
	isRestart := p.ports.HasInherited()
	saved, isComplete, err := p.file.load()
	if err != nil {
		p.log.Warn("the gateway cannot use its saved routes, and waits for the cluster", "error", err)
	}
	if saved == nil {
		return
	}

	if !isRestart || !isComplete {
		patience := time.NewTimer(min(p.ttl, 10*time.Second))
		defer patience.Stop()

		select {
		case <-patience.C:
			p.log.Warn("the gateway serves its saved routes, since the cluster does not answer",
				"hasSecrets", isComplete)
		case <-p.heard:
			return
		case <-ctx.Done():
			return
		}
	}

	if err := p.serve(saved, true); err != nil {
		p.log.Warn("the gateway cannot serve its saved routes", "error", err)
	}
}

// keepSaved saves once more when ctx ends. It spends at most a tenth of the time on saving.
func (p *dataPlane) keepSaved(ctx context.Context, latest func() *snapshot) {
	var saved *snapshot
	var lastErr error
	for pause, isLast := saveInterval, false; !isLast; {
		isLast = !retry.Sleep(ctx, pause)
		began := time.Now()
		p.retryPorts()

		var err error
		if current := latest(); current != nil && current != saved {
			err = p.save(current)
			if err == nil {
				saved = current
			}
		}

		pause = max(saveInterval, 9*time.Since(began))
		if err != nil {
			p.savesFailed.Add(1)
			pause = max(pause, p.ttl)
		}

		if err != nil && lastErr == nil {
			p.log.Warn("the routes are not saved; after a restart without a majority, older ones would be served",
				"error", err)
		}

		lastErr = err
	}
}

func (p *dataPlane) save(s *snapshot) error {
	if s != noGateway {
		return p.file.save(s)
	}

	p.ports.ForgetKey()
	return p.file.remove()
}

func (p *dataPlane) retryPorts() {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.replica != nil {
		p.replica.sync()
	}
}

// graceWithin leaves half of a context's time to the rest of the node's shutdown.
func (p *dataPlane) graceWithin(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(p.cfg.Grace, time.Until(deadline)/2)
	}
	return p.cfg.Grace
}

// endKeepAlives has the clients close their connections, while the gateway still accepts new ones. Only the first call
// does anything. It returns the rest of the grace.
func (p *dataPlane) endKeepAlives(ctx context.Context) time.Duration {
	grace := p.graceWithin(ctx)
	g := p.gateway.Load()

	// Without held ports a client would close its connection only to have the next one refused.
	if g != nil && p.cfg.HoldPorts > 0 && !p.hasEndedKeepAlives.Swap(true) {
		half, cancel := context.WithTimeout(ctx, grace/2)
		defer cancel()

		began := time.Now()
		_ = g.DrainConnections(half) // the others have the rest of the grace
		p.graceUsed.Store(int64(time.Since(began)))
	}

	return min(grace, p.cfg.Grace-time.Duration(p.graceUsed.Load()))
}

// beginShutdown is the step of a shutdown during which the cluster still feeds the gateway. With held ports, the
// gateway goes on accepting until the node's last step, so that connections wait as briefly as possible.
func (p *dataPlane) beginShutdown(ctx context.Context) error {
	if p.cfg.HoldPorts == 0 {
		return p.drain(ctx)
	}

	p.endKeepAlives(ctx)
	return nil
}

// drain lets the requests finish, and closes the gateway. A further call does nothing.
func (p *dataPlane) drain(ctx context.Context) error {
	draining, cancel := context.WithTimeout(ctx, p.endKeepAlives(ctx))
	defer cancel()

	feedingErr := p.stopFeeding(ctx)
	savingErr := p.saving.End(ctx)

	p.ports.Keep()
	if g := p.gateway.Load(); g != nil && g.Err() == nil {
		p.shutDown(draining, g)
	}

	return errors.Join(feedingErr, savingErr)
}

func (p *dataPlane) shutDown(ctx context.Context, g *gateway.Gateway) {
	if g.Shutdown(ctx) != nil {
		p.log.Warn("requests were cut off", "grace", p.cfg.Grace)
	}
}

func (p *dataPlane) stats() Stats {
	s := Stats{ServesSaved: p.servesSaved.Load(), SavesFailed: p.savesFailed.Load()}
	if g := p.gateway.Load(); g != nil {
		s.Gateway = g.Stats()
	}
	if controller := p.controller.Load(); controller != nil {
		s.Objects = controller.Stats()
	}

	return s
}

// close leaves the held ports open.
func (p *dataPlane) close() (err error) {
	p.ports.Close()
	if controller := p.controller.Load(); controller != nil {
		err = controller.Close()
	}
	if g := p.gateway.Load(); g != nil {
		err = errors.Join(err, g.Close())
	}

	return err
}

func (p *dataPlane) remove() error { return Remove(p.node.Config().Dir) }
