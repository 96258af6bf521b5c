package cluster_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/scale"
)

// The worst case: the node that leads the store and the controllers is cut off with its pods. One unit is one cut.
func TestPodsRunElsewhereWithinFailover(t *testing.T) {
	for _, limit := range []time.Duration{2 * time.Second, 5 * time.Second, 10 * time.Second} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			var worst time.Duration
			for seed := range scale.Seeds(t, 30) {
				simulate(t, cluster.LocalConfig{Node: cluster.Config{Failover: limit}}, func(s *simulation) {
					s.rollOut(s.Node("n1"), "default/web", webSet(6, "1"))
					leader := s.makeOneNodeLeadAll()
					time.Sleep(time.Duration(seed % uint64(limit)))
					s.Partition(leader)
					worst = max(worst, s.within(limit, "all pods run elsewhere", func() bool {
						on := s.runsByNode()
						return on["n1"]+on["n2"]+on["n3"]-on[leader] == 6
					}))
					s.Heal()
					s.within(time.Minute, "the old copies stop", func() bool { return len(s.runs()) == 6 })
				})
			}
			t.Logf("worst: %v", worst)
		})
	}
}

// makeOneNodeLeadAll gives the store's leadership to the node that runs the controllers, and returns its name.
func (s *simulation) makeOneNodeLeadAll() string {
	leader := s.Node("n1").Leader()
	if old := s.Node("n1").Store.Stats().Leader; old != leader {
		check(s.t, s.Node(old).Store.TransferLeadership(s.ctx, leader))
	}
	s.within(time.Second, "one node leads", func() bool { return s.Node(leader).Store.Stats().Leading })
	return leader
}
