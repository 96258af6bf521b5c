package cluster

import (
	"cmp"
	"context"
	"net"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/dispatcher"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// wireDispatcher lets a server take workers. A cluster with neither tokens nor TLS has none: its store is open to them
// anyway.
func (w *wiring) wireDispatcher() error {
	if w.credentials == nil {
		w.port.Refuse(peer.Workers)
		return nil
	}

	rules := w.parts.Workers
	w.dispatcher = dispatcher.New(w.ctx, dispatcher.Config{
		Server:          w.name,
		Store:           w.Store,
		Tables:          &w.Tables,
		Timings:         w.timings,
		Settings:        w.cfg.agreedSettings(),
		Network:         w.cfg.PodNetwork,
		Peers:           w.peers,
		Barrier:         w.barrier,
		Secure:          w.credentials.SecureWorker,
		FindAddon:       w.findAddonForWorkers,
		Logger:          w.log,
		IsUp:            func() bool { return !w.heartbeat.LeaseEnd().IsZero() },
		Permissions:     rules.Permissions,
		ProtectedLabels: slices.Clone(rules.ProtectedLabels),
		ConnectRate:     cmp.Or(rules.ConnectRate, 500),
	})

	w.peers.Relay = w.dispatcher.DialWorker
	if w.parts.WatchOnly { // without a row no barrier would ask it
		w.port.Refuse(peer.Workers)
	}

	return nil
}

func (w *wiring) findAddonForWorkers(name string) func(context.Context, string, net.Conn) {
	for _, a := range w.attachedAddons() {
		if a.name == name && a.ServeWorker != nil {
			return func(ctx context.Context, worker string, c net.Conn) {
				if err := retry.CatchPanic(func() error { a.ServeWorker(ctx, worker, c); return nil }); err != nil {
					w.log.Warn("an addon has failed to serve a worker", "addon", name, "error", err)
				}
			}
		}
	}

	return nil
}
