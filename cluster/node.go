package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// ErrNoStore is returned by the methods that need a store, on a node whose Parts.Store is left out.
var ErrNoStore = schema.ErrNoStore

// Node is one node of a cluster. Its tables say what is wanted, and work on every node. Its parts are there to be used, but
// the node feeds and closes them. All methods are safe for concurrent use.
type Node struct {
	Tables

	Store     *raftstore.Store
	Members   *membership.Members
	Endpoints *service.Tracker // the services with their endpoints
	Dialer    *proxy.Dialer    // dials services by name, as the node: "web.default:http"
	Proxy     *proxy.Proxy
	Zone      *dns.Zone
	DNS       *dns.Server
	Policy    *netpolicy.Tracker // the policies in force
	Enforcer  *netpolicy.Enforcer

	cfg     Config
	parts   Parts
	timings timings
	log     *slog.Logger
	events  *eventLog
	port    *sharedPort
	addr    netip.AddrPort // advertised
	closers []func() error // of the parts, in the order of opening

	namespaces *podNamespaces // nil unless the mode is Namespaces
	heartbeat  *heartbeat
	barrier    *barrierClient
	hub        *barrierHub
	agent      *agent // nil without Run
	leadership leadership
	handler    atomic.Pointer[handler] // nil until Handler is called
	logs       logRegistry
	warned     sync.Map // what Processes has said once

	view   atomic.Pointer[clusterView] // nil until the caches are loaded
	loaded chan struct{}               // closed when view is set
	ready  chan struct{}

	ctx           context.Context // ends when the node stops
	cancel        context.CancelCauseFunc
	loops         sync.WaitGroup
	shuttingDown  atomic.Bool // Shutdown has begun, or Leave is past its drain
	stoppingParts atomic.Bool // Shutdown or Leave stops them, so their end is no fault
	closing       atomic.Bool
	closeErr      error
	done          chan struct{}
}

// Open starts a node, and returns once it listens. It joins in the background, for as long as that takes. Calls on its tables
// wait for the cluster, as does [Node.WaitReady].
//
// Errors: joined *clusterparts.FieldErrors for the Config, and those of the parts' Open functions. On error nothing stays open.
func Open(cfg Config) (*Node, error) {
	err := cfg.defaultAndValidateConfig()
	if err == nil {
		cfg.Dir, err = filepath.Abs(cfg.Dir) // pods have other working directories
	}
	if err != nil {
		return nil, err
	}
	n := &Node{
		cfg: cfg, timings: timingsFor(cfg.Failover), events: &eventLog{},
		loaded: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}),
	}
	n.log = slog.New(&eventHandler{Handler: cfg.Logger.Handler(), events: n.events})
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	if err := n.openParts(); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	n.startLoops()
	return n, nil
}

func (n *Node) openParts() (err error) {
	if n.port, err = openSharedPort(n.cfg.Network, n.cfg.Listen); err != nil {
		return err
	}
	n.closers = append(n.closers, n.port.closePort)
	if n.parts = n.deriveParts(); n.cfg.Tune != nil {
		if err := retry.CatchPanic(func() error { n.cfg.Tune(&n.parts); return nil }); err != nil {
			return fmt.Errorf("cluster: Config.Tune: %w", err)
		}
	}
	if err := n.parts.settleParts(&n.cfg); err != nil {
		return err
	}
	for _, open := range []func() error{n.openGossip, n.openStore, n.openNamespaces, n.openPolicy, n.openServices, n.openDNS} {
		if err := open(); err != nil {
			return err
		}
	}
	if n.parts.Store == nil {
		n.port.listeners[storeProtocol].Close()
	}
	if n.parts.Gossip == nil {
		n.port.listeners[gossipProtocol].Close()
	}
	if n.Store == nil {
		return n.port.listeners[nodeProtocol].Close()
	}
	n.Tables = state.NewTables(n.Store, n.cfg.PodNetwork, n.log)
	n.heartbeat, n.barrier, n.hub = newHeartbeat(n), newBarrierClient(n), newBarrierHub(n)
	if n.cfg.Run != nil {
		n.agent, err = newAgent(n)
	} else if left, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "pods", "*", recordFile)); len(left) > 0 {
		n.log.Warn("Config.Run is not set, so pods that an earlier program has left running are not stopped", "pods", len(left))
	}
	return err
}

func (n *Node) startLoops() {
	if n.Store == nil {
		n.loops.Go(func() {
			if n.Members.WaitReady(n.ctx, 1) == nil {
				close(n.ready)
			}
		})
		n.closeAfter(n.Members.Done(), n.Members.Err)
		return
	}
	if n.Members != nil && n.parts.Store != nil {
		n.keepRunning("discovery", func(ctx context.Context) error {
			return n.Store.Discover(ctx, clusterparts.Map(n.Members.Watch, memberAsPeer))
		})
	}
	n.loops.Go(n.serveRequests)
	n.keepRunning("caches", n.loadView)
	if !n.parts.WatchOnly {
		n.heartbeat.startHeartbeat()
	}
	n.closeAfter(n.Store.Done(), n.Store.Err)
}

// keepRunning runs a loop until the node stops. Its failure is logged, and ends nothing.
func (n *Node) keepRunning(name string, loop func(context.Context) error) {
	n.loops.Go(func() { n.repeatLoop(n.ctx, name, loop) })
}

func (n *Node) repeatLoop(ctx context.Context, name string, loop func(context.Context) error) {
	retry.Forever(ctx, n.timings.lease, loop, func(err error) {
		if n.Store.Err() == nil && !errors.Is(err, errQuietRetry) && !errors.Is(err, clusterparts.ErrClosed) {
			n.log.Warn("loop failed and is started again", "loop", name, "error", err)
		}
	})
}

// errQuietRetry marks the end of a loop that is no news.
var errQuietRetry = errors.New("cluster: trying again")

// closeAfter stops the node when the part that it cannot do without has stopped.
func (n *Node) closeAfter(stopped <-chan struct{}, why func() error) {
	n.loops.Go(func() {
		select {
		case <-stopped:
			if !n.stoppingParts.Load() {
				n.stopForFault(fmt.Errorf("cluster: %w", why()))
			}
		case <-n.ctx.Done():
		}
	})
}

// stopForFault is Close for the node's own goroutines, which Close waits for.
func (n *Node) stopForFault(fault error) {
	if n.ctx.Err() == nil {
		n.cancel(fault)
		go n.Close() //nolint:errcheck // the application's Close returns the same error
	}
}

// Name returns Config.Name.
func (n *Node) Name() string { return n.cfg.Name }

// Addr returns the address at which other nodes reach this one. Its String goes into their Config.Join.
func (n *Node) Addr() netip.AddrPort { return n.addr }

// WaitReady waits until the node takes part: it has caught up with the store, serves names and services, and is among the Nodes
// as Up. The error is why the node stopped, or ctx's error with what the node waits for.
func (n *Node) WaitReady(ctx context.Context) error {
	select {
	case <-n.ready:
		if n.ctx.Err() == nil {
			return nil
		}
	case <-n.ctx.Done():
	case <-ctx.Done():
		return fmt.Errorf("cluster: %s is not ready (%s): %w", n.cfg.Name, n.describeWait(), ctx.Err())
	}
	return context.Cause(n.ctx)
}

// describeWait says why the node does not serve now, or returns "".
func (n *Node) describeWait() string {
	switch {
	case n.ctx.Err() != nil:
		return context.Cause(n.ctx).Error()
	case n.Store == nil && !isClosed(n.ready):
		return fmt.Sprint("gossip has met no other node: ", n.Members.JoinError())
	case n.Store == nil:
		return ""
	}
	if waiting := n.Store.Stats().Waiting; waiting != "" {
		if n.Members != nil && n.Members.JoinError() != nil {
			waiting += "; gossip: " + n.Members.JoinError().Error()
		}
		return "store: " + waiting
	}
	if waiting := n.heartbeat.describeLease(); waiting != "" && !n.parts.WatchOnly {
		return waiting
	}
	if !isClosed(n.ready) {
		return "it is loading the cluster's state"
	}
	return ""
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Done is closed when the node has stopped and closed its parts: after Close, or because of a fault.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err is nil until Done is closed. Then it matches clusterparts.ErrClosed, or is the fault: that of the store,
// raftstore.ErrRemoved if the node was forgotten, or a *clusterparts.FieldError for a Config that contradicts the cluster's.
func (n *Node) Err() error {
	if !isClosed(n.done) {
		return nil
	}
	return context.Cause(n.ctx)
}

// Close stops the node at once; to the others it has crashed. Pods that can outlive the node's program keep running, with their
// links and rules, and the next Open of the directory finds them again. Close waits for the calls of Config.Run, so they must
// not call it. It may be called any number of times.
func (n *Node) Close() error {
	if n.closing.Swap(true) { // not a sync.Once: waiting for its mutex would stop the clock of a synctest bubble
		<-n.done
		return n.closeErr
	}
	n.cancel(fmt.Errorf("cluster: %w", clusterparts.ErrClosed))
	if n.agent != nil { // first, since the last thing that a pod does may need the parts
		n.agent.closeAgent()
	}
	for _, closePart := range slices.Backward(n.closers) {
		n.closeErr = errors.Join(n.closeErr, closePart())
	}
	n.loops.Wait() // last: without a majority, only a closed store ends a leadership at once
	if v := n.view.Load(); v != nil {
		v.closeCaches()
	}
	close(n.done)
	return n.closeErr
}

// Shutdown stops the node in good order for a restart, and closes it. The node gets no new pods, and hands over what it leads.
// Pods that can outlive its program stay its own for at least a minute, or for Failover if that is longer. The others are taken out of
// their services, stopped within their grace period, and placed anew; disruption budgets are not asked, so call [Node.Drain]
// first if they matter.
//
// If ctx ends or the cluster has no majority, Shutdown closes the node at once and returns the reason.
func (n *Node) Shutdown(ctx context.Context) error {
	if n.ctx.Err() != nil {
		return n.Close()
	}
	n.shuttingDown.Store(true)
	var errs []error
	if n.Store != nil && !n.parts.WatchOnly {
		if err := n.heartbeat.announceAbsence(ctx); err != nil {
			return errors.Join(fmt.Errorf("cluster: announcing the shutdown: %w", err), n.Close())
		}
		if n.agent != nil {
			errs = append(errs, n.agent.shutDownPods(ctx))
		}
		n.leadership.resign(ctx)
	}
	n.stoppingParts.Store(true)
	if n.parts.Gossip != nil {
		errs = append(errs, n.Members.Shutdown(ctx))
	}
	if n.parts.Store != nil {
		errs = append(errs, n.Store.Shutdown(ctx))
	}
	return errors.Join(append(errs, n.Close())...)
}
