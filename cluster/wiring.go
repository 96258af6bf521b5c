package cluster

import (
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/addonhost"
	"github.com/clusterparts/clusterparts/cluster/internal/control/dataplane"
	"github.com/clusterparts/clusterparts/cluster/internal/control/drain"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podstream"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/summary"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// wiring connects the parts that servers and workers have in common, and the packages below this one. Those packages
// get the functions and values that they need, and never the wiring itself.
type wiring struct {
	*Node
	role    role
	cfg     Config
	parts   Parts
	timings timing.Timings
	log     *slog.Logger
	events  events.Log
	addons  atomic.Pointer[[]attachedAddon]

	runsOnlyImages  bool // cfg cannot tell, since its Run includes the runner of images
	rejectsPrograms bool // other users of the machine can put pods, and Config.Insecure does not allow that
	lacksResolver   bool // Parts.Forward named no resolver when the DNS server was opened

	page     http.Handler // see handler
	pageOnce sync.Once
	usage    *usage.Collector
	machines usage.Machines
	fetch    fetchFunc // nil on a node that has all services

	summary     *summary.Source // see summarize
	summaryOnce sync.Once

	conditions        *conditions.Set
	attributes        atomic.Pointer[membership.Attributes] // unless gossip has them
	csiDrivers        atomic.Pointer[[]state.NodeDriver]    // see SetCSIDrivers
	withheld          atomic.Pointer[map[string]int64]      // see SetWithheld
	attributesChanged chan struct{}                         // of capacity 1, for the heartbeat
	whyOutdated       outdatedReasons
	agentPrefixes     atomic.Pointer[[]netip.Prefix] // see notePrefixes
	addressAdvice     atomic.Pointer[string]         // see checkAdvertised

	// These are nil on a server without a store.
	replica   heartbeat.Replica
	peers     *peer.Endpoint
	barrier   *clusterBarrier
	network   *podnet.Network
	planes    *dataplane.Planes
	heartbeat *heartbeat.Heartbeat
	drainer   *drain.Drainer
	podEvents *podevents.Outbox
	podLogs   *podlog.Logs
	pressure  *pressure.Monitor // also without Parts.Pressure

	// These are nil without Config.Run.
	agent   *agent.Agent
	volumes *volume.Volumes
	files   *podfiles.Files

	caches    atomic.Pointer[view.View] // nil until they are loaded
	loaded    chan struct{}             // closed when caches is set
	ready     chan struct{}
	markReady func()

	ctx             context.Context // ends when the node stops
	cancel          context.CancelCauseFunc
	loops           sync.WaitGroup
	closers         []func() error // in the order of opening
	unlockDir       func() error   // nil where the store locks the directory
	shuttingDown    atomic.Bool    // Shutdown has begun, or Leave is past its drain
	awaitsDeparture atomic.Bool    // Leave waits for its turn
	isRefused       atomic.Bool    // the last server has refused this worker for its outdated settings
	closing         atomic.Bool
	closeErr        error
}

func newWiring(cfg Config) *wiring {
	w := &wiring{
		cfg:               cfg,
		timings:           timing.For(cfg.Failover),
		attributesChanged: make(chan struct{}, 1),
		whyOutdated:       outdatedReasons{bySubject: map[string]string{}},
		loaded:            make(chan struct{}),
		ready:             make(chan struct{}),
	}

	w.Node = &Node{
		name:      cfg.Name,
		done:      make(chan struct{}),
		outdated:  make(chan struct{}),
		wiring:    w,
		internals: &addonhost.Host{Node: w},
	}
	w.log = w.events.Logger(cfg.Logger)
	w.markReady = sync.OnceFunc(func() { close(w.ready) })
	w.ctx, w.cancel = context.WithCancelCause(context.Background())

	w.attributes.Store(new(cfg.initialAttributes()))
	w.conditions = conditions.NewSet(conditions.Config{
		Changed: func() { chans.Signal(w.attributesChanged) },
		Logger:  w.log,
	})
	w.internals.Conditions = w.conditions

	w.usage = usage.NewCollector(w.usageConfig())
	w.machines = usage.NewMachines(w.usageConfig())
	return w
}

// runSteps stops at the first error.
func runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (w *wiring) newTables(store table.Store) Tables {
	return state.NewTables(state.Config{
		Store:     store,
		Network:   w.cfg.PodNetwork,
		Runtime:   new(w.cfg.runtime()),
		SecretKey: w.parts.SecretKey,
		Logger:    w.log,
	})
}

// observePolicies passes a change of the policies to what applies them without the kernel.
func (w *wiring) observePolicies(addrs []netip.Addr, all bool) {
	w.network.RecheckConns(addrs, all)
	if w.agent != nil {
		w.agent.FollowPolicies()
	}
}

// newPlanes returns the feed of the data planes that have been opened.
func (w *wiring) newPlanes() *dataplane.Planes {
	planes := &dataplane.Planes{
		Node:      w.name,
		Mode:      w.cfg.PodNetwork.Mode,
		Routes:    w.network,
		Resolvers: w.network.Resolvers(),
		Endpoints: w.Endpoints,
		Dialer:    w.Dialer,
		Zone:      w.Zone,
		Proxy:     w.Proxy,
		Policy:    w.Policy,
		Enforcer:  w.Enforcer,
		Events:    &w.events,
		SeeNode:   w.observeOwnRow,

		SeeGateway:        w.network.SetGatewayAddrs,
		SeePolicies:       w.observePolicies,
		SeeLocalhostPorts: w.network.SetLocalhostPorts,
	}
	if w.Enforcer != nil {
		planes.PodPrefixes = w.parts.Enforcer.PodPrefixes
	}

	return planes
}

func (w *wiring) observeOwnRow(name string, status NodeStatus) {
	if name == w.name {
		w.heartbeat.ObserveRow(status)
	}
}

// heartbeatConfig lacks Registry, Renewals, BeforeJoin and CaughtUp, which are the role's.
func (w *wiring) heartbeatConfig() heartbeat.Config {
	return heartbeat.Config{
		Replica:           w.replica,
		Addr:              w.addr,
		RunsPods:          w.cfg.Run != nil,
		RunsImages:        w.cfg.runtime().Containers,
		RunsOnlyImages:    w.runsOnlyImages,
		RefusesImages:     w.cfg.refusesImages(),
		RefusesLocalhost:  w.network.RefusesLocalhost(),
		VXLAN:             w.cfg.PodNetwork.VXLAN,
		Timings:           w.timings,
		InitialTaints:     w.cfg.InitialTaints,
		Attributes:        w.currentAttributes,
		Members:           w.Members,
		AttributesChanged: w.attributesChanged,
		WaitLoaded:        w.waitLoaded,
		WaitLocally:       w.waitLocally,
		Ready:             w.markReady,
		Fatal:             w.stopForFault,
		Repeat:            w.repeatLoop,
		LeaseChanged: func() {
			if w.agent != nil {
				w.agent.ReconsiderAll()
			}
		},
	}
}

// beginSession is called when the node has caught up in a session of its heartbeat.
func (w *wiring) beginSession(clusterID string, session heartbeat.Session) {
	if !chans.IsClosed(w.ready) {
		w.barrier.joinedAt.Store(session.Revision)
	}
	w.startAgent(clusterID, session.Prefixes)
}

func (w *wiring) startLoops() {
	w.role.start()
	w.startAddons()
	if w.lacksResolver {
		w.loops.Go(w.forwardOncePossible)
	}

	if w.KV == nil {
		return
	}

	w.loops.Go(func() { w.usage.Run(w.ctx) })
	w.keepRunning("caches", w.loadCaches)
	if w.pressure != nil {
		w.keepRunning("pressure", w.pressure.Run)
		w.loops.Go(w.watchDisk)
	}
	if !w.parts.WatchOnly {
		w.loops.Go(func() { w.heartbeat.Run(w.ctx) })
	}
}

// nodeRequests returns the handlers of the requests between nodes that both roles serve. It is called once.
func (w *wiring) nodeRequests() map[string]peer.Handler {
	streams := &podstream.Server{
		Node:        w.name,
		Logs:        w.podLogs,
		Caches:      w.caches.Load,
		KeepAlive:   w.timings.Lease,
		DialTimeout: w.cfg.Failover,
	}

	measure := func() map[string]usage.Measurement { return nil }
	if w.agent != nil {
		streams.Pods = w.agent
		measure = w.agent.Measure
	}

	requests := streams.Handlers()
	requests[usage.Request] = usage.NewMeter(measure).Accept
	requests[usage.MachineRequest] = usage.NewMachineMeter(w.name, w.measureMachine).Accept
	requests[usage.TrafficRequest] = usage.TrafficHandler(w.ingressStats)
	requests[addonRequest] = w.acceptForAddon
	requests[revisionRequest] = w.acceptRevision
	return requests
}
