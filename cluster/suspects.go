package cluster

import (
	"context"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/control/suspicion"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
)

// avoidSuspects steers this node's traffic away from other nodes. Its own pods are within its reach, whatever the
// others think.
func (w *wiring) avoidSuspects(suspects []string) {
	if w.Endpoints == nil {
		return
	}
	others := slices.DeleteFunc(slices.Clone(suspects), func(node string) bool { return node == w.name })
	w.Endpoints.SetSuspects(others)
}

// wireSuspicion comes before the dispatcher, which it feeds and is fed by.
func (s *server) wireSuspicion() {
	s.suspicion = suspicion.NewServer(suspicion.ServerConfig{
		Node:    s.name,
		Port:    s.addr.Port(),
		Network: s.cfg.Network,
		Timings: s.timings,
		Peers:   s.peers,
		Members: s.Members,
		Caches:  s.caches.Load,
		DoubtWorker: func(worker string) suspicion.Doubt {
			if s.dispatcher == nil {
				return suspicion.NoDoubt
			}
			return s.dispatcher.Doubt(worker)
		},
		Publish: func(suspects []string) {
			s.log.Debug("the suspected nodes have changed", "suspects", suspects)
			s.avoidSuspects(suspects)
			if s.dispatcher != nil {
				s.dispatcher.SetSuspects(suspects)
			}
		},
		CountNodes: func(nodes int) {
			if s.dispatcher != nil {
				s.dispatcher.SetNodeCount(nodes)
			}
		},
	})
}

func (s *server) startSuspicion(v *view.View) {
	s.loops.Go(func() { s.suspicion.Run(s.ctx) })
	s.keepRunning("suspected nodes", func(ctx context.Context) error { return s.suspicion.Follow(ctx, v) })
}
