package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/barrier"
	"github.com/clusterparts/clusterparts/cluster/internal/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/dataplane"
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
	"github.com/clusterparts/clusterparts/internal/retry"
)

// wiring connects the parts of a node and the packages below this one. Those get the functions and values that they need, and never
// the wiring itself.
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
	credentials       *credentials.Replica      // nil unless the cluster has an authority of its own
	certificateExpiry atomic.Pointer[time.Time] // nil without Config.TLS

	// These are nil on a node without a store.
	peers     *peer.Endpoint
	barrier   *barrier.Client
	hub       *barrier.Hub
	network   *podnet.Network
	planes    *dataplane.Planes
	heartbeat *heartbeat.Heartbeat
	election  *leader.Election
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
	w.usage = usageCache{wanted: make(chan []*workload.Pod, 1), answers: map[string]usageAnswer{}, asking: map[string]chan struct{}{}}
	w.meter.turn = make(chan struct{}, 1)
	w.troubles = troubles{changed: make(chan struct{}, 1), reasons: map[trouble]string{}}
	w.log, w.markReady = w.events.Logger(cfg.Logger), sync.OnceFunc(func() { close(w.ready) })
	w.ctx, w.cancel = context.WithCancelCause(context.Background())
	return w
}

// open starts no loop. What it has opened is in closers, also after an error.
func (w *wiring) open() (err error) {
	guard, err := w.openCredentials()
	if err != nil {
		return err
	}
	if w.port, err = peer.Listen(w.cfg.Network, w.cfg.Listen, guard); err != nil {
		return err
	}
	if w.closers = append(w.closers, w.port.Close); guard == nil {
		w.port.Refuse(peer.Credentials)
	}
	if w.parts = w.deriveParts(); w.cfg.Tune != nil {
		if err := retry.CatchPanic(func() error { w.cfg.Tune(&w.parts); return nil }); err != nil {
			return fmt.Errorf("cluster: Config.Tune: %w", err)
		}
	}
	if err := cmp.Or(w.parts.settle(&w.cfg), w.checkPartsForCredentials()); err != nil {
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
		steps = append(steps, w.loadSecretKey, w.wireCredentials, w.wireBarrier, w.openPodNetwork, w.openPolicy, w.openServices, w.openDNS, w.wireTables, w.wirePods)
	} else {
		w.port.Refuse(peer.Requests)
	}
	for _, step := range append(steps, w.openAddons) {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (w *wiring) wireBarrier() error {
	w.peers = &peer.Endpoint{Port: w.port, Cluster: w.cfg.Cluster, Node: w.name, TLS: w.tls, DialTimeout: w.timings.Lease}
	w.peers.Clients = map[string]peer.ClientHandler{
		relay.Logs: w.serveLogsToClient, podexec.Request: w.serveExecToClient, relay.Dial: w.serveDialToClient, relay.Call: w.serveCallToClient,
	}
	w.barrier = barrier.NewClient(barrier.ClientConfig{Peers: w.peers, WaitLocally: w.waitLocally, Patience: w.cfg.Failover, Logger: w.log})
	w.hub = barrier.NewHub(w.name, 2*w.timings.Lease, w.log) // a dead node is Down by then
	return nil
}

// wireTables connects the tables and what reads and writes them.
func (w *wiring) wireTables() error {
	w.Tables = state.NewTables(state.Config{
		Store: w.Store, Network: w.cfg.PodNetwork, Runtime: new(w.cfg.runtime()), SecretKey: w.parts.SecretKey, Logger: w.log,
	})
	w.planes = &dataplane.Planes{
		Node: w.name, Mode: w.cfg.PodNetwork.Mode, Routes: w.network, Endpoints: w.Endpoints, Dialer: w.Dialer, Zone: w.Zone,
		Proxy: w.Proxy, Policy: w.Policy, Enforcer: w.Enforcer, Events: &w.events,
		SeeNode: func(name string, s NodeStatus) {
			if w.hub.SetNodeUp(name, s.State == Up); name == w.name {
				w.heartbeat.ObserveRow(s)
			}
		},
	}
	if w.Enforcer != nil {
		w.planes.PodPrefixes = w.parts.Enforcer.PodPrefixes
	}
	w.election = leader.NewElection(leader.Config{
		Store: w.Store, Self: leader.Candidate{Name: w.name, Addr: w.addr}, Timings: w.timings, Controllers: w.cfg.Controllers,
		Network: w.cfg.Network, PodNetwork: w.cfg.PodNetwork.Network, Services: w.Services, Usage: w.fetchUsage,
		Scheduler: w.parts.Scheduler, Quotas: w.Quotas.Watch, Gangs: w.Gangs.Watch, Repeat: w.repeatLoop, Logger: w.log,
	})
	w.heartbeat = heartbeat.New(heartbeat.Config{
		Store: w.Store, Nodes: w.Nodes, Node: w.name, Addr: w.addr, RunsPods: w.cfg.Run != nil, Timings: w.timings,
		Settings: w.cfg.agreedSettings(), Pods: w.cfg.PodNetwork.Pods, Attributes: w.currentAttributes, Members: w.Members,
		AttributesChanged: w.troubles.changed, WaitLocally: w.waitLocally, Ready: w.markReady, Fatal: w.stopForFault, Repeat: w.repeatLoop,
		BeforeJoin: w.prepareToJoin, VXLAN: w.cfg.PodNetwork.VXLAN, Credential: w.credentialID(),
		SecretKey: keyring.FromSeed(w.parts.SecretKey).Public(),
		CaughtUp: func(prefixes []netip.Prefix) {
			if w.agent != nil {
				w.volumes.Start(w.Store.Stats().Cluster)
				w.agent.Start(prefixes)
			}
			w.barrier.Reconnect()
		},
		LeaseChanged: func() {
			if w.agent != nil {
				w.agent.ReconsiderAll()
			}
		},
	})
	return nil
}

func (w *wiring) prepareToJoin(ctx context.Context) error {
	if err := w.settleAuthority(ctx); err != nil {
		return err
	}
	return w.reconcileClaims(ctx)
}

func (w *wiring) startLoops() {
	w.startCredentials()
	if w.startAddons(); w.cfg.TLS != nil {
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
	logs := &podlog.Server{Logs: w.podLogs, Ended: w.hasPlacementEnded, KeepAlive: w.timings.Lease}
	w.loops.Go(func() {
		w.peers.Serve(w.ctx, map[string]peer.Handler{
			barrier.Request: w.hub.Accept, podlog.Request: w.onlyForNodes(logs.Accept), addonRequest: w.onlyForNodes(w.acceptForAddon),
			podexec.Request: w.onlyForNodes(w.acceptExec), dialRequest: w.onlyForNodes(w.acceptDial), usageRequest: w.onlyForNodes(w.acceptUsage),
		})
	})
	w.loops.Go(func() { w.fetchUsageForPage(w.ctx) })
	if w.keepRunning("caches", w.loadCaches); w.pressure != nil {
		w.keepRunning("pressure", w.pressure.Run)
	}
	if !w.parts.WatchOnly {
		w.loops.Go(func() { w.heartbeat.Run(w.ctx) })
	}
	w.closeAfter(w.Store.Done(), w.Store.Err)
}

func (w *wiring) mayLead() bool { return w.Store != nil && !w.parts.WatchOnly && !w.cfg.Learner }

func (w *wiring) leader() string {
	if w.election == nil {
		return ""
	}
	return w.election.Leader()
}
