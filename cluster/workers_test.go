package cluster_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
)

// withWorkers adds workers to a cluster, and keeps the pods off its servers.
func withWorkers(n int, cfg cluster.LocalConfig) cluster.LocalConfig {
	own := cfg.Configure
	cfg.Workers, cfg.Configure = n, func(c *cluster.Config) {
		if !strings.HasPrefix(c.Name, "w") {
			c.Run = nil
		}
		if own != nil {
			own(c)
		}
	}
	return cfg
}

func (s *simulation) serverOf(worker string) string { return s.Node(worker).Stats().Worker.Server }

func TestWorkersRunPodsBehindServices(t *testing.T) {
	simulate(t, withWorkers(3, cluster.LocalConfig{}), func(s *simulation) {
		n, w := s.Node("n1"), s.Node("w1")
		if !w.IsWorker() || n.IsWorker() || w.Store != nil || w.Members != nil || w.Addr().Port() != 0 || !s.nodeStatus(n, "w1").Worker {
			t.Fatalf("%+v", s.nodeStatus(n, "w1"))
		}
		s.rollOut(n, "default/web", webSet(6, "1"))
		s.rollOut(n, "default/web", webSet(6, "2"))
		check(t, w.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))
		for _, from := range s.Nodes() {
			seen := map[string]bool{}
			for range 200 {
				seen[must(fetchName(s.ctx, from.Dialer, "web.default:http"))(t)] = true
			}
			if len(seen) != 6 {
				t.Errorf("%s reaches %v", from.Name(), seen)
			}
		}
		check(t, w.Leave(s.ctx))
		check(t, s.Node("w2").Shutdown(s.ctx))
		s.within(time.Second, "the pods have moved", func() bool { return s.runsByNode()["w3"] == 6 })
		check(t, must(s.Start("w2"))(t).WaitReady(s.ctx))
		if _, err := n.Nodes.Get(s.ctx, "w1"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the row of the worker that has left: %v", err)
		}
	})
}
