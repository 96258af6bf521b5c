package cluster

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/survey"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// wireSurvey lets a server notice a wrong clock, and a twin of its cluster.
func (s *server) wireSurvey() {
	cfg := survey.Config{
		Peers:      s.peers,
		Port:       s.addr.Port(),
		Interval:   survey.Interval(s.timings.Failover),
		Conditions: s.conditions,
		Now:        time.Now,
		Servers:    s.listSurveyed,
		Store: func() (string, uint64) {
			stats := s.Store.Stats()
			return stats.Cluster, stats.RefusedClusters + stats.RefusedCertificates
		},
	}

	if s.credentialID() != "" {
		cfg.AskTime = func(ctx context.Context, addr string) (time.Time, error) {
			return s.credentials.AskTime(ctx, s.dialForCredentials, addr)
		}
	}

	s.survey = survey.New(cfg)
}

// listSurveyed has two sources: only the rows have the servers from before a restore or a recovery, and only the
// store's peers are known before there has been a majority.
func (s *server) listSurveyed() []survey.Server {
	servers := map[string]survey.Server{}
	if v := s.caches.Load(); v != nil {
		for _, row := range v.Nodes.All() {
			if status := &row.Value.Status; !status.Worker && status.Addr.IsValid() {
				servers[row.Key] = survey.Server{Name: row.Key, Addr: status.Addr}
			}
		}
	}

	if s.parts.Store != nil { // an application's own store has another port
		for _, p := range s.Store.Peers() {
			if p.Addr.IsValid() {
				servers[p.Name] = survey.Server{Name: p.Name, Addr: p.Addr}
			}
		}
	}

	delete(servers, s.name)
	return slices.Collect(maps.Values(servers))
}

// watchClock lets the worker's server judge the worker's clock. The last verdict stays while no server answers.
func (w *worker) watchClock() {
	for retry.Sleep(w.ctx, survey.Interval(w.timings.Failover)) {
		ctx, cancel := context.WithTimeout(w.ctx, survey.Timeout)
		reason, err := uplink.Call(ctx, w.uplink, workerapi.JudgeClock, time.Now().UTC())
		cancel()

		if err == nil {
			w.conditions.Report(conditions.ClockSkew, reason)
		}
	}
}
