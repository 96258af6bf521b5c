package cluster

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A node of v0.4.0 or earlier would ignore security settings, so no node joins beside such a server. The calls by
// which this file knows one came with v0.5.0.

// checkReleases stops the node if another server is too old.
func (s *server) checkReleases(ctx context.Context) error {
	ask := func(ctx context.Context, server string, addr netip.AddrPort) error {
		ctx, cancel := context.WithTimeout(ctx, s.cfg.Failover/10) // a machine that is off delays the start so long
		defer cancel()

		c, err := s.peers.Dial(ctx, server, addr, revisionRequest, 0)
		if err != nil {
			return err
		}
		return c.Close()
	}

	err := heartbeat.CheckServers(ctx, s.Store, s.name, ask)
	if errors.Is(err, raftstore.ErrVersion) {
		s.stopForFault(err)
	}

	return err
}

// checkRelease stops the worker if its server is too old.
func (w *worker) checkRelease(ctx context.Context) error {
	_, err := uplink.Call(ctx, w.uplink, workerapi.JudgeClock, time.Now().UTC())
	if errors.Is(err, raftstore.ErrVersion) {
		err = schema.TooOldError("the server of " + w.name)
		w.stopForFault(err)
	}

	return err
}
