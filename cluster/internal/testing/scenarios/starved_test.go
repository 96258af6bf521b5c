package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
)

// To its peers, a node that is starved of CPU is one that answers late.
func TestSlowNodesKeepTheirLeader(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 3, Node: cluster.Config{Failover: 2 * time.Minute}}, func(s *simulation) {
		store := s.Node("n1").Store
		for store.Stats().Voters < 3 {
			time.Sleep(time.Second)
		}

		term := store.Stats().Term
		for _, name := range []string{"n1", "n2", "n3"} {
			s.SetLatency(name, 600*time.Millisecond)
		}

		time.Sleep(30 * time.Second)
		ctx, cancel := context.WithTimeout(s.ctx, 20*time.Second)
		defer cancel()

		if _, err := store.Put(ctx, "slow", nil); err != nil || store.Stats().Term != term {
			t.Errorf("%d elections, and a write gives %v", store.Stats().Term-term, err)
		}
	})
}
