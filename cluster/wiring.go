package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/barrier"
	"github.com/clusterparts/clusterparts/cluster/internal/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/dataplane"
	"github.com/clusterparts/clusterparts/cluster/internal/dispatcher"
	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/leader"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/podexec"
	"github.com/clusterparts/clusterparts/cluster/internal/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/pressure"
	"github.com/clusterparts/clusterparts/cluster/internal/relay"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/internal/volume"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
)

// wiring connects the parts of a node and the packages below this one. Those get the functions and values that they
// need, and never the wiring itself.
type wiring struct {
	*Node
	cfg      Config
	parts    Parts
	timings  timing.Timings
	log      *slog.Logger
	events   events.Log
	port     *peer.Port
	closers  []func() error // in the order of opening
	page     http.Handler   // see handler
	pageOnce sync.Once
	addons   atomic.Pointer[[]attachedAddon]
	troubles troubles
	sets     setCounter
	usage    usageCache
	meter    usageMeter

	tls               *tls.Config               // Config.TLS, or that of the credentials
	credentials       *credentials.Replica      // nil without a store, and with neither tokens nor Config.TLS
	certificateExpiry atomic.Pointer[time.Time] // nil without Config.TLS

	attributes atomic.Pointer[membership.Attributes] // unless gossip has them
	barriers   clusterBarrier

	worker    *workerParts // nil on a server
	wasWorker string       // the ID of the key that a server has had as a worker
	unlockDir func() error // nil where the store locks it

	// These are nil on a worker, and on a node without a store.
	barrier    *barrier.Client
	hub        *barrier.Hub
	election   *leader.Election
	dispatcher *dispatcher.Dispatcher // also without credentials

	// These are nil on a server without a store.
	replica   heartbeat.Replica
	peers     *peer.Endpoint
	network   *podnet.Network
	planes    *dataplane.Planes
	heartbeat *heartbeat.Heartbeat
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

	ctx           context.Context // ends when the node stops
	cancel        context.CancelCauseFunc
	loops         sync.WaitGroup
	shuttingDown  atomic.Bool // Shutdown has begun, or Leave is past its drain
	stoppingParts atomic.Bool // Shutdown or Leave stops them, so their end is no fault
	closing       atomic.Bool
	closeErr      error
}

func newWiring(cfg Config) *wiring {
	w := &wiring{cfg: cfg, timings: timing.For(cfg.Failover), loaded: make(chan struct{}), ready: make(chan struct{})}
	w.Node = &Node{name: cfg.Name, done: make(chan struct{}), wiring: w}
	w.usage = usageCache{
		wanted:  make(chan []*workload.Pod, 1),
		answers: map[string]usageAnswer{},
		asking:  map[string]chan struct{}{},
	}

	w.usage.trafficWanted = make(chan struct{}, 1)
	w.attributes.Store(new(cfg.initialAttributes()))
	w.barriers.node = w
	w.meter.turn = make(chan struct{}, 1)
	w.troubles = troubles{changed: make(chan struct{}, 1), reasons: map[trouble]string{}}
	w.log, w.markReady = w.events.Logger(cfg.Logger), sync.OnceFunc(func() { close(w.ready) })
	w.ctx, w.cancel = context.WithCancelCause(context.Background())
	return w
}

// open starts no loop. What it has opened is in closers, also after an error.
func (w *wiring) open() (err error) {
	if w.worker != nil {
		return w.openWorker()
	}

	if err := w.preparePromotion(); err != nil {
		return err
	}

	guard, err := w.openCredentials()
	if err != nil {
		return err
	}

	w.port, err = peer.Listen(w.cfg.Network, w.cfg.Listen, guard)
	if err != nil {
		return err
	}

	w.closers = append(w.closers, w.port.Close)
	if err := cmp.Or(w.tuneParts(), w.checkPartsForCredentials()); err != nil {
		return err
	}

	if w.parts.Store == nil {
		w.port.Refuse(peer.Store)
	}
	if w.parts.Gossip == nil {
		w.port.Refuse(peer.Gossip)
	}

	steps := []func() error{w.wirePressure, w.openGossip, w.openStore}
	if w.parts.hasStore() {
		steps = append(steps, w.loadSecretKey, w.wireCredentials, w.wireBarrier, w.openPodNetwork, w.openPolicy,
			w.openServices, w.openDNS, w.wireTables, w.wireElection, w.wireDispatcher, w.wirePods)
	} else {
		w.port.Refuse(peer.Requests)
		w.port.Refuse(peer.Workers)
	}

	return runSteps(append(steps, w.openAddons)...)
}

func (w *wiring) tuneParts() error {
	w.parts = w.deriveParts()
	if w.cfg.Tune != nil {
		if err := retry.CatchPanic(func() error { w.cfg.Tune(&w.parts); return nil }); err != nil {
			return fmt.Errorf("cluster: Config.Tune: %w", err)
		}
	}
	return w.parts.settle(&w.cfg, w.worker != nil)
}

func runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (w *wiring) wireBarrier() error {
	w.peers = &peer.Endpoint{
		Port:        w.port,
		Cluster:     w.cfg.Cluster,
		Node:        w.name,
		TLS:         w.tls,
		DialTimeout: w.timings.Lease,
	}

	w.peers.Clients = map[string]peer.ClientHandler{
		relay.Logs:      w.serveLogsToClient,
		podexec.Request: w.serveExecToClient,
		relay.Dial:      w.serveDialToClient,
		relay.Call:      w.serveCallToClient,
	}

	w.barrier = barrier.NewClient(barrier.ClientConfig{
		Peers:       w.peers,
		WaitLocally: w.waitLocally,
		Patience:    w.cfg.Failover,
		Logger:      w.log,
	})

	w.hub = barrier.NewHub(w.name, 2*w.timings.Lease, w.log) // a dead node is Down by then
	return nil
}

// wireTables connects the tables and what reads and writes them.
func (w *wiring) wireTables() error {
	tables := state.Config{
		Store:     w.KV,
		Network:   w.cfg.PodNetwork,
		Runtime:   new(w.cfg.runtime()),
		SecretKey: w.parts.SecretKey,
		Logger:    w.log,
	}

	w.Tables = state.NewTables(tables)
	w.Share.Tables, tables.Store = w.Tables, w.Share.KV
	if w.worker != nil {
		w.Share.Tables = state.NewTables(tables)
	}

	w.planes = &dataplane.Planes{
		Node:      w.name,
		Mode:      w.cfg.PodNetwork.Mode,
		Routes:    w.network,
		Resolvers: w.network.GuardedResolvers(),
		Endpoints: w.Endpoints,
		Dialer:    w.Dialer,
		Zone:      w.Zone,
		Proxy:     w.Proxy,
		Policy:    w.Policy,
		Enforcer:  w.Enforcer,
		Events:    &w.events,
		IsWorker:  w.worker != nil,
		SeeNode: func(name string, s NodeStatus) {
			if w.hub != nil {
				w.hub.SetNodeUp(name, s.State == Up && !s.Worker)
			}
			if name == w.name {
				w.heartbeat.ObserveRow(s)
			}
		},
	}

	if w.Enforcer != nil {
		w.planes.PodPrefixes = w.parts.Enforcer.PodPrefixes
	}

	w.wireHeartbeat()
	return nil
}

func (w *wiring) wireElection() error {
	w.election = leader.NewElection(leader.Config{
		Store:       w.Store,
		Self:        leader.Candidate{Name: w.name, Addr: w.addr},
		Timings:     w.timings,
		Controllers: w.cfg.Controllers,
		Network:     w.cfg.Network,
		PodNetwork:  w.cfg.PodNetwork.Network,
		Services:    w.Services,
		Usage:       w.fetchUsage,
		Scheduler:   w.parts.Scheduler,
		Quotas:      w.Quotas.Watch,
		Gangs:       w.Gangs.Watch,
		Repeat:      w.repeatLoop,
		Logger:      w.log,
	})

	return nil
}

func (w *wiring) wireHeartbeat() {
	cfg := heartbeat.Config{
		Registry:          w.ownRow(),
		Renewals:          6,
		Replica:           w.replica,
		Addr:              w.addr,
		RunsPods:          w.cfg.Run != nil,
		RunsImages:        w.cfg.runtime().Containers,
		RefusesImages:     w.cfg.refusesImages(),
		VXLAN:             w.cfg.PodNetwork.VXLAN,
		Timings:           w.timings,
		Attributes:        w.currentAttributes,
		Members:           w.Members,
		AttributesChanged: w.troubles.changed,
		BeforeJoin:        w.prepareToJoin,
		WaitLocally:       w.waitLocally,
		Ready:             w.markReady,
		Fatal:             w.stopForFault,
		Repeat:            w.repeatLoop,
		CaughtUp: func(s heartbeat.Session) {
			if !chans.IsClosed(w.ready) {
				w.barriers.joinedAt.Store(s.Revision)
			}
			w.startAgent(s.Prefixes)
			if w.barrier != nil {
				w.barrier.Reconnect()
			}
		},
		LeaseChanged: func() {
			if w.agent != nil {
				w.agent.ReconsiderAll()
			}
		},
	}

	if w.worker != nil { // renewals are all that an idle worker costs its server
		cfg.Registry, cfg.Renewals = w.worker.uplink, 4
	}

	w.heartbeat = heartbeat.New(cfg)
}

// ownRow is that of a server.
func (w *wiring) ownRow() *heartbeat.Row {
	return &heartbeat.Row{
		Store:      w.Store,
		Nodes:      w.Nodes,
		Node:       w.name,
		SecretKey:  keyring.FromSeed(w.parts.SecretKey).Public(),
		Credential: w.credentialID(),
		Timings:    w.timings,
		Settings:   w.cfg.agreedSettings(),
		Pods:       w.cfg.PodNetwork.Pods,
		WasWorker:  w.wasWorker,
		TLS:        w.cfg.TLS != nil,
	}
}

func (w *wiring) prepareToJoin(ctx context.Context) error {
	if w.worker != nil {
		return w.reconcileClaims(ctx)
	}
	if err := w.settleAuthority(ctx); err != nil {
		return err
	}
	return w.reconcileClaims(ctx)
}

func (w *wiring) startLoops() {
	if w.worker != nil {
		w.startWorker()
	} else {
		w.startServer()
	}

	w.startAddons()
	if w.KV == nil {
		return
	}

	w.loops.Go(func() { w.fetchUsageForPage(w.ctx) })
	w.keepRunning("caches", w.loadCaches)
	if w.pressure != nil {
		w.keepRunning("pressure", w.pressure.Run)
	}
	if !w.parts.WatchOnly {
		w.loops.Go(func() { w.heartbeat.Run(w.ctx) })
	}
}

func (w *wiring) startServer() {
	w.startCredentials()
	if w.cfg.TLS != nil {
		w.checkCertificate()
		w.loops.Go(func() { w.watchCertificate(w.ctx) })
	}

	if w.Store == nil {
		w.loops.Go(func() {
			if w.Members.WaitReady(w.ctx, 1) == nil {
				w.markReady()
			}
		})
		w.closeAfter(w.Members.Done(), w.Members.Err)
		return
	}

	if w.Members != nil && w.parts.Store != nil {
		w.keepRunning("discovery", func(ctx context.Context) error {
			return w.Store.Discover(ctx, clusterparts.Map(w.Members.Watch, w.memberAsPeer))
		})
	}

	requests := w.podRequests()
	if d := w.dispatcher; d != nil {
		requests[dispatcher.BarrierRequest] = w.onlyForNodes(d.AcceptBarrier)
		requests[dispatcher.RelayRequest] = w.onlyForNodes(d.AcceptRelay)
		w.loops.Go(func() { d.Serve(w.ctx, w.port.Listener(peer.Workers)) })
	}

	requests[barrier.Request] = w.hub.Accept
	requests[trafficRequest] = w.onlyForNodes(w.acceptTraffic)
	w.loops.Go(func() { w.peers.Serve(w.ctx, requests) })
	w.closeAfter(w.Store.Done(), w.Store.Err)
}

// podRequests are those that both kinds of node serve.
func (w *wiring) podRequests() map[string]peer.Handler {
	logs := &podlog.Server{Logs: w.podLogs, Ended: w.hasPlacementEnded, KeepAlive: w.timings.Lease}
	return map[string]peer.Handler{
		podlog.Request:  w.onlyForNodes(logs.Accept),
		addonRequest:    w.onlyForNodes(w.acceptForAddon),
		podexec.Request: w.onlyForNodes(w.acceptExec),
		dialRequest:     w.onlyForNodes(w.acceptDial),
		usageRequest:    w.onlyForNodes(w.acceptUsage),
	}
}

func (w *wiring) mayLead() bool { return w.Store != nil && !w.parts.WatchOnly && !w.cfg.Learner }

func (w *wiring) leader() string {
	if w.election == nil {
		return ""
	}
	return w.election.Leader()
}
