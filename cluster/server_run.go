package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/cluster/internal/control/survey"
	"github.com/clusterparts/clusterparts/cluster/internal/control/suspicion"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/dispatcher"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/barrier"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (s *server) start() {
	s.startCredentials()
	if s.certificate != nil {
		s.certificate.Check()
		s.loops.Go(func() { s.certificate.Run(s.ctx) })
	}

	if s.Store == nil {
		s.loops.Go(func() {
			if s.Members.WaitReady(s.ctx, 1) == nil {
				s.markReady()
			}
		})
		s.closeAfter(s.Members.Done(), s.Members.Err)
		return
	}

	if s.parts.Store != nil {
		s.startDiscovery()
	}

	s.loops.Go(s.withdrawDeparture)
	s.warnOfGuessedAddr()
	s.loops.Go(s.watchAddr)
	if s.Members != nil && len(s.cfg.Join) > 0 {
		s.loops.Go(s.checkOtherServers)
	}

	s.loops.Go(func() { s.survey.Run(s.ctx) })
	s.serveRequests()
	s.closeAfter(s.Store.Done(), s.explainStoreStop)
}

// serveRequests begins to answer other nodes, workers and clients.
func (s *server) serveRequests() {
	requests := s.nodeRequests()
	requests[suspicion.Request] = s.suspicion.Accept
	requests[peer.DetourRequest] = s.peers.AcceptDetour

	if d := s.dispatcher; d != nil {
		requests[dispatcher.BarrierRequest] = d.AcceptBarrier
		requests[dispatcher.RelayRequest] = d.AcceptRelay
		s.loops.Go(func() { d.Serve(s.ctx, s.port.Listener(peer.Workers)) })
		if s.hasRow() {
			s.keepRunning("leases of workers", d.BridgeOutages)
		}
	}

	for name, handle := range requests {
		requests[name] = s.onlyForNodes(handle)
	}

	requests[barrier.Request] = s.hub.Accept
	requests[survey.Request] = s.survey.Accept // the server of a twin may be no node here
	s.loops.Go(func() { s.peers.Serve(s.ctx, requests) })
}

// closeAfter stops the node when the part that it cannot do without has stopped.
func (s *server) closeAfter(stopped <-chan struct{}, why func() error) {
	s.loops.Go(func() {
		select {
		case <-stopped:
			if !s.stoppingParts.Load() {
				s.stopForFault(fmt.Errorf("cluster: %w", why()))
			}
		case <-s.ctx.Done():
		}
	})
}

func (s *server) follow(v *view.View) {
	if !s.parts.WatchOnly {
		s.keepRunning("keys of Secrets", func(ctx context.Context) error { return s.shareSecretKeys(ctx, v) })
	}

	if s.dispatcher != nil {
		s.keepRunning("shares of workers", func(ctx context.Context) error {
			return s.dispatcher.FollowStore(ctx, v.Pods)
		})
	}

	s.startSuspicion(v)
	s.keepRunning("barrier", func(ctx context.Context) error { return s.election.Observe(ctx, s.useHub) })
	if s.mayLead() {
		s.loops.Go(func() { s.election.Campaign(s.ctx, v) })
	}
}

// useHub keeps the barrier connected to a leader during its term.
func (s *server) useHub(term context.Context, hub leader.Candidate) {
	s.repeatLoop(term, "barrier", func(ctx context.Context) error {
		err := s.barrierClient.TalkTo(ctx, hub.Name, hub.Addr)
		return fmt.Errorf("%w: %w", errQuietRetry, err) // the hub names the nodes that it misses
	})
}

func (s *server) catchUp(ctx context.Context, rev uint64) error {
	if s.credentials == nil {
		return nil
	}
	return s.credentials.WaitRevision(ctx, rev)
}

func (s *server) explainWait() string {
	if s.Store == nil {
		if chans.IsClosed(s.ready) {
			return ""
		}
		return fmt.Sprint("gossip has met no other node: ", s.Members.JoinError())
	}

	waiting := s.Store.Stats().Waiting
	if waiting == "" {
		if s.awaitsVote.Load() && !chans.IsClosed(s.ready) {
			return "it waits for its vote in the store"
		}
		return ""
	}

	if s.credentials != nil {
		if forCredentials := s.credentials.DescribeWait(); forCredentials != "" {
			return forCredentials
		}
	}

	if s.Members != nil {
		if err := s.Members.JoinError(); err != nil {
			waiting += "; gossip: " + err.Error()
		}
	}

	// The parts speak only of TLS, and the user may not know that the first node has made credentials by itself.
	if s.tls == nil && s.cfg.needsProtection() && len(s.cfg.Join) > 0 && s.Store.Stats().Cluster == "" {
		waiting += "; if the other nodes use TLS, as a first node that runs pods does by default, set Config.Token"
	}

	return "its store waits " + waiting
}

func (s *server) addStats(stats *Stats) {
	if s.certificate != nil {
		stats.CertificateExpiry = s.certificate.Expiry()
	}

	if v := s.caches.Load(); v != nil {
		stats.Sets = s.sets.countSets(s.ctx, s.Store, v, s.name)
		stats.Lagging = s.hub.Lagging()
	}

	if s.dispatcher != nil {
		stats.Workers, stats.LaggingWorkers = s.dispatcher.Counts()
	}
	if s.election != nil {
		stats.Scheduler = statsOf(s.election.SchedulerState(), (*scheduler.State).Stats)
	}
}

func (s *server) reachAddon(ctx context.Context, node, addon string) (net.Conn, error) {
	return s.dialAddonOnNode(ctx, node, addon)
}

func (s *server) stopInOrder(ctx context.Context, intent stopIntent) error {
	stepDown := s.stepDown
	if intent == mayNotReturn {
		stepDown = s.stepDownWithVote
	}

	errs, err := stepDown(ctx)
	if errors.Is(err, errQuorumStopped) { // nobody is left to tell, or to take the pods
		err = nil
	}

	// Also without a quorum: a server that hands over its vote waits for all that have not said that they stop.
	s.stoppingParts.Store(true)
	if s.parts.Gossip != nil {
		errs = append(errs, s.Members.Shutdown(ctx))
	}
	if s.parts.Store != nil && err == nil {
		errs = append(errs, s.Store.Shutdown(ctx))
	}

	return errors.Join(append(errs, err)...)
}

// stepDown is stepAside for a server, which also hands over its leadership.
func (s *server) stepDown(ctx context.Context) (errs []error, err error) {
	if !s.hasRow() {
		s.shuttingDown.Store(true)
		return s.shutDownAddons(ctx), nil
	}

	announcing, cancel := s.untilQuorumStops(ctx)
	defer cancel()

	errs, err = s.stepAside(ctx, announcing, s.awaitMajority)
	if err == nil {
		s.election.Resign(announcing)
	}
	if errors.Is(context.Cause(announcing), errQuorumStopped) {
		err = errQuorumStopped
	}

	return errs, err
}

var errQuorumStopped = fmt.Errorf("cluster: the other servers have stopped: %w", raftstore.ErrNoMajority)

// untilQuorumStops returns a context that also ends, with the cause errQuorumStopped, once so many servers have stopped
// gracefully that no write can succeed. The agent then gives up its writes too.
func (s *server) untilQuorumStops(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)

	var watching sync.WaitGroup
	watching.Go(func() {
		for !s.Store.HasStoppedQuorum() {
			select {
			case <-time.After(majorityRecheck):
			case <-ctx.Done():
				return
			}
		}

		cancel(errQuorumStopped)
		if s.agent != nil {
			s.agent.GiveUpOnCluster()
		}
	})

	return ctx, func() { cancel(nil); watching.Wait() }
}

func (s *server) awaitMajority(ctx context.Context) error {
	_, err := s.Store.Get(ctx, s.Nodes.Prefix()+s.name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}
