package cluster

import (
	"cmp"
	"context"
	"net"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/dispatcher"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// wireDispatcher lets a server take workers. A cluster with neither tokens nor TLS has none: its store is open to them
// anyway.
func (s *server) wireDispatcher() {
	if s.credentials == nil {
		s.port.Refuse(peer.Workers)
		return
	}

	rules := s.parts.Workers
	s.dispatcher = dispatcher.New(s.ctx, dispatcher.Config{
		Server:          s.name,
		Store:           s.Store,
		Tables:          &s.Tables,
		Timings:         s.timings,
		Settings:        s.cfg.agreedSettings(),
		Network:         s.cfg.PodNetwork,
		Peers:           s.peers,
		Events:          s.podEvents,
		Barrier:         s.barrierClient,
		Secure:          s.credentials.SecureWorker,
		WorkerSettings:  s.workerSettings,
		FindAddon:       s.findAddonForWorkers,
		CheckWorker:     s.suspicion.Check,
		JudgeClock:      s.survey.JudgeWorker,
		Logger:          s.log,
		IsUp:            func() bool { return !s.heartbeat.LeaseEnd().IsZero() },
		Permissions:     rules.Permissions,
		ProtectedLabels: slices.Clone(rules.ProtectedLabels),
		ConnectRate:     cmp.Or(rules.ConnectRate, 500),
	})

	s.peers.Relay = s.dispatcher.DialWorker
	if s.parts.WatchOnly { // without a row no barrier would ask it
		s.port.Refuse(peer.Workers)
	}
}

func (s *server) workerSettings() workerapi.Settings {
	settings := workerapi.NewSettings(s.cfg.Failover, s.cfg.PodNetwork)
	settings.Revision = cmp.Or(s.startedAt.Load(), s.Store.Revision())
	settings.Tunnel = s.tunnelAddon()
	if s.parts.Proxy != nil {
		settings.ExternalIPs = s.parts.Proxy.External
	}

	return settings
}

// waitLoadedWithShares also waits for the workers' shares, since a server that is Up takes workers.
func (s *server) waitLoadedWithShares(ctx context.Context, rev raftstore.Revision) error {
	if err := s.waitLoaded(ctx, rev); err != nil || s.dispatcher == nil {
		return err
	}
	return s.dispatcher.WaitShares(ctx, rev)
}

func (s *server) keepsWorkersWaiting(ctx context.Context) bool {
	return s.dispatcher != nil && s.dispatcher.KeepsWorkersWaiting(ctx)
}

func (s *server) findAddonForWorkers(name string) func(context.Context, string, net.Conn) {
	for _, a := range s.attachedAddons() {
		if a.name == name && a.ServeWorker != nil {
			return func(ctx context.Context, worker string, c net.Conn) {
				if err := retry.CatchPanic(func() error { a.ServeWorker(ctx, worker, c); return nil }); err != nil {
					s.log.Warn("an addon has failed to serve a worker", "addon", name, "error", err)
				}
			}
		}
	}

	return nil
}
