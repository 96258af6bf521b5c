package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/cluster/internal/control/ledger"
	"github.com/clusterparts/clusterparts/cluster/internal/control/survey"
	"github.com/clusterparts/clusterparts/cluster/internal/control/suspicion"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/dispatcher"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/barrier"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/raftstore"
)

// server is the role of a node that opens a port. It has a replica of the store, unless Parts leave the store out.
type server struct {
	*wiring
	port    *peer.Port
	podKind podKind

	tls         *tls.Config                  // Config.TLS, or that of the credentials
	credentials *credentials.Replica         // nil without a store, and with neither tokens nor Config.TLS
	certificate *conditions.CertificateCheck // nil without Config.TLS
	wasWorker   string                       // the ID of the key that the node has had as a worker

	hasImpliedToken  bool        // Config.Token is NewCluster only by default
	hasMadeAuthority bool        // in this run, for NewCluster
	survivors        chan string // the name of a server with another CA that has called before the founding

	// These are nil without a store.
	barrierClient *barrier.Client
	hub           *barrier.Hub
	election      *leader.Election
	survey        *survey.Survey
	suspicion     *suspicion.Server
	dispatcher    *dispatcher.Dispatcher // also without credentials

	sets          setCounter
	startedAt     atomic.Uint64 // the revision of the first session; 0 until the server has caught up in it
	awaitsVote    atomic.Bool   // the node is Up, and would be ready with its vote
	stoppingParts atomic.Bool   // Shutdown or Leave stops the store and gossip, so their end is no fault
}

func (s *server) open() error {
	err := runSteps(s.checkProtection, s.preparePromotion, s.openPort, s.checkBoundPort, s.tuneParts,
		s.checkTunedStore, s.foundImpliedAuthority)
	if err != nil {
		return err
	}

	if !s.parts.hasStore() {
		return s.openWithoutStore()
	}

	err = runSteps(s.wirePressure, s.openGossip, s.openStore, s.loadSecretKey, s.wireCredentials)
	if err != nil {
		return err
	}

	s.wireBarrier()
	if err := s.openDataPlanes(s.port.Addr().Port(), nil); err != nil {
		return err
	}

	s.wireTables()
	s.wireHeartbeat()
	s.wireElection()
	s.wireSurvey()
	s.wirePodEvents(podevents.ToStore(s.Store))
	s.wireSuspicion()
	s.wireDispatcher()

	access := podAccess{reports: podReports{s.Pods}, knownRevision: s.Store.Revision, othersRunPods: s.othersRunPods}
	if err := s.wirePods(access); err != nil {
		return err
	}

	s.wireStreams()
	s.peers.Clients = s.clientRequests()
	if err := s.openAddons(); err != nil {
		return err
	}

	for _, a := range s.attachedAddons() {
		if a.Controller != nil {
			s.election.AddController(a.Controller)
		}
	}

	s.closers = append(s.closers, s.clearPodsUnlessDeparting) // last, so that it runs while the parts are open
	return nil
}

// clearPodsUnlessDeparting spares the pods of a server that has removed itself from the store, as Demote does.
func (s *server) clearPodsUnlessDeparting() error {
	if s.stoppingParts.Load() {
		return nil
	}
	return s.clearPodsIfRemoved()
}

// openWithoutStore opens a node that only watches the members.
func (s *server) openWithoutStore() error {
	s.port.Refuse(peer.Requests)
	s.port.Refuse(peer.Workers)
	s.wireStreams()

	return runSteps(s.openGossip, s.openAddons)
}

// openPort first settles the node's TLS, which guards the port.
func (s *server) openPort() error {
	guard, err := s.openCredentials()
	if err != nil {
		return err
	}

	if s.cfg.TLS != nil {
		s.certificate = &conditions.CertificateCheck{
			TLS:        s.cfg.TLS,
			Node:       s.name,
			Interval:   min(s.timings.Lease, 10*time.Second),
			Conditions: s.conditions,
		}
	}

	s.port, err = peer.Listen(s.cfg.Network, s.cfg.Listen, guard)
	if err != nil {
		return err
	}

	s.closers = append(s.closers, s.port.Close)
	return nil
}

// tuneParts lets the store and gossip share the node's port.
func (s *server) tuneParts() error {
	s.parts = s.deriveParts(s.tls)
	s.parts.Store.Listen = s.port.Addr().String()
	s.parts.Store.Network = s.port.Network(peer.Store)
	s.wireFounding()
	s.parts.Gossip.Listen = s.port.Addr().String()
	s.parts.Gossip.Network = s.port.Network(peer.Gossip)
	s.events.LeavesToOthers = func(profile string) bool { return leader.LeavesToOthers(s.parts.Scheduler, profile) }

	if err := s.parts.tune(&s.cfg); err != nil {
		return err
	}
	if err := s.parts.settleForServer(&s.cfg); err != nil {
		return err
	}
	if err := s.checkPartsForCredentials(); err != nil {
		return err
	}

	if s.parts.Store == nil {
		s.port.Refuse(peer.Store)
	}
	if s.parts.Gossip == nil {
		s.port.Refuse(peer.Gossip)
	}

	return nil
}

func (s *server) wireBarrier() {
	s.peers = &peer.Endpoint{
		Port:        s.port,
		Cluster:     s.cfg.Cluster,
		Node:        s.name,
		TLS:         s.tls,
		DialTimeout: s.timings.Lease,
		Detours:     &peer.Detours{Delay: s.timings.Probe},
	}

	s.hub = barrier.NewHub(s.name, 2*s.timings.Lease, s.log) // a dead node is Down by then
	s.barrierClient = barrier.NewClient(barrier.ClientConfig{
		Peers:       s.peers,
		WaitLocally: s.waitLocally,
		Patience:    s.cfg.Failover,
		MaxSilence:  s.timings.Lease,
		Logger:      s.log,
	})

	s.barrier = s.newBarrier(barrierPath{
		servers:    s.barrierClient,
		hasWorkers: func() bool { return s.dispatcher != nil && s.dispatcher.HasWorkers() },
		waitForRest: func(ctx context.Context, c feed.Change) error {
			if s.dispatcher == nil {
				return nil
			}
			return s.dispatcher.WaitWorkers(ctx, c)
		},
	})
}

// wireTables connects the tables and what follows them. A server's share is everything.
func (s *server) wireTables() {
	s.Tables = s.newTables(s.KV)
	s.Share.Tables = s.Tables
	s.drainer = s.newDrainer()

	s.planes = s.newPlanes()
	s.planes.SeeNode = func(name string, status NodeStatus) {
		s.hub.SetNodeUp(name, status.State == Up && !status.Worker)
		s.noteForDetours(name, status)
		s.observeOwnRow(name, status)
	}
}

// noteForDetours leaves out the servers that are known to be gone, since a detour to them would only cost handshakes.
func (s *server) noteForDetours(name string, status NodeStatus) {
	if !status.Worker && (status.State == Up || status.State == Starting) {
		s.peers.Detours.SetServer(name, status.Addr)
	} else {
		s.peers.Detours.RemoveServer(name)
	}
}

func (s *server) wireHeartbeat() {
	cfg := s.heartbeatConfig()
	cfg.Registry = s.ownRow()
	cfg.Renewals = 6

	cfg.BeforeJoin = s.prepareToJoin
	cfg.WaitLoaded = s.waitLoadedWithShares
	cfg.Ready = sync.OnceFunc(s.markReadyWithVote)
	cfg.CaughtUp = func(session heartbeat.Session) {
		s.startedAt.CompareAndSwap(0, session.Revision)
		s.beginSession(s.Store.Stats().Cluster, session)
		s.barrierClient.Reconnect()
	}

	s.heartbeat = heartbeat.New(cfg)
}

// markReadyWithVote is called once the cluster has accepted the node's row. A server that was refused later than its
// promotion would take its vote with it.
func (s *server) markReadyWithVote() {
	if s.parts.Store == nil { // the application forms the cluster of its own store
		s.markReady()
		return
	}

	s.awaitsVote.Store(true)
	s.loops.Go(func() {
		defer s.awaitsVote.Store(false)
		if s.Store.RequestPromotion(s.ctx) == nil {
			s.markReady()
		}
	})
}

func (s *server) ownRow() *heartbeat.Row {
	return &heartbeat.Row{
		Store:      s.Store,
		Nodes:      s.Nodes,
		Node:       s.name,
		SecretKey:  keyring.FromSeed(s.parts.SecretKey).Public(),
		Credential: s.credentialID(),
		Timings:    s.timings,
		Settings:   s.cfg.agreedSettings(),
		Pods:       s.cfg.PodNetwork.Pods,
		WasWorker:  s.wasWorker,
		TLS:        s.cfg.TLS != nil,
	}
}

// hasRow reports whether the server is among the Nodes.
func (s *server) hasRow() bool { return s.Store != nil && !s.parts.WatchOnly }

func (s *server) prepareToJoin(ctx context.Context) error {
	if err := s.checkReleases(ctx); err != nil {
		return err
	}
	if err := s.chooseFirstRevision(ctx); err != nil {
		return fmt.Errorf("choosing the first revision: %w", err)
	}
	if err := s.settleAuthority(ctx); err != nil {
		return err
	}
	if s.volumes == nil {
		return nil
	}

	kv, err := s.Store.Get(ctx, schema.Settings)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading the cluster's settings: %w", err)
	}
	if err == nil && s.cfg.agreedSettings().Check(kv.Value) != nil {
		return nil //nolint:nilerr // joining reports it
	}

	return s.reconcileClaims(ctx, ledger.Ledger{Store: s.Store, Node: s.name, IsTrusted: true})
}

func (s *server) wireElection() {
	s.election = leader.NewElection(leader.Config{
		Store:       s.Store,
		Self:        leader.Candidate{Name: s.name, Addr: s.addr},
		Timings:     s.timings,
		Controllers: s.cfg.Controllers,
		Network:     s.cfg.Network,
		PodNetwork:  s.cfg.PodNetwork.Network,
		Services:    s.Services,
		Usage:       s.usage.Fetch,
		Session:     func(podKey string) *session.Session { return s.streams.Session(podKey) },
		Scheduler:   s.parts.Scheduler,
		Quotas:      s.Quotas.Watch,
		Gangs:       s.Gangs.Watch,
		Repeat:      s.repeatLoop,
		Logger:      s.log,

		KeepsWorkersWaiting: s.keepsWorkersWaiting,
		LastConditions:      s.gossipedConditions,
	})
}

func (s *server) mayLead() bool { return s.hasRow() && !s.cfg.Learner }

func (s *server) leader() string {
	if s.election == nil {
		return ""
	}
	return s.election.Leader()
}

// othersRunPods reports whether another node would take a pod now.
func (s *server) othersRunPods() bool {
	for _, row := range s.caches.Load().Nodes.All() {
		i := row.Value
		if i.Name != s.name && i.Status.RunsPods && i.Status.State == Up && !i.ForScheduler().Unschedulable {
			return true
		}
	}

	return false
}
