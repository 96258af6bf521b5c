package scenarios

import (
	"context"
	"fmt"
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// inZones runs a test with one node for each letter, which is the node's zone, and a set that is spread over the zones.
func inZones(
	t *testing.T, zones string, replicas int, tune func(*cluster.Parts), test func(*simulation, workload.Set),
) {
	scale.Gate(t)

	cfg := cluster.LocalConfig{Nodes: len(zones), Configure: func(c *cluster.Config) {
		c.Tune = tune
		c.Labels = clusterparts.Labels{"zone": string(zones[c.Name[1]-'1'])}
	}}
	simulate(t, cfg, func(s *simulation) {
		test(s, workload.Set{Replicas: replicas, Pod: workload.Pod{
			Labels: clusterparts.Labels{"app": "web"},
			Spread: []scheduler.Spread{{MaxSkew: 1, TopologyKey: "zone", Selector: s.selectApp("web")}},
		}})
	})
}

func (s *simulation) expectZones(zones string, want map[string]int) {
	s.t.Helper()
	got := map[string]int{}
	for _, r := range s.runs() {
		got[string(zones[r.Status.Node[1]-'1'])]++
	}
	if !maps.Equal(got, want) {
		s.t.Errorf("the zones have %v, want %v", got, want)
	}
}

func TestDrainKeepsARequiredSpread(t *testing.T) {
	const zones = "aabbcc"
	for _, each := range []int{1, 6} {
		inZones(t, zones, 3*each, nil, func(s *simulation, set workload.Set) {
			n := s.Node("n1")
			s.rollOut(n, "default/web", set)
			fewest := s.watchFewestHealthy(n, s.selectApp("web"))

			for i := range zones {
				node := fmt.Sprint("n", i+1)
				check(t, s.drainWithin(time.Minute, n, node))
				check(t, n.Uncordon(s.ctx, node))
				time.Sleep(5 * time.Second)
				s.expectZones(zones, map[string]int{"a": each, "b": each, "c": each})
			}

			if low := fewest(); low != set.Replicas {
				t.Errorf("%d pods served at the worst", low)
			}
		})
	}
}

func TestNewLeaderKeepsTheSpreadOfADrain(t *testing.T) {
	const zones = "bcbcaa"
	var (
		writer    atomic.Pointer[cluster.Node]
		isStalled atomic.Bool
		resumed   chan struct{}
	)
	tune := func(p *cluster.Parts) {
		p.Scheduler.Bind = func(ctx context.Context, to scheduler.Placement) error {
			if isStalled.Load() {
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-resumed: // the next leader can begin before Close has returned
				}
			}
			_, err := writer.Load().Pods.Bind(ctx, to)
			return err
		}
	}

	inZones(t, zones, 18, tune, func(s *simulation, set workload.Set) {
		n := s.Node("n4")
		writer.Store(n)
		s.rollOut(n, "default/web", set)

		resumed = make(chan struct{})
		isStalled.Store(true)
		drained := make(chan error)
		go func() { drained <- s.drainWithin(2*time.Minute, n, "n5") }()
		time.Sleep(time.Second)

		check(t, s.Node(n.Leader()).Close()) // it leaves successors without a node
		close(resumed)
		check(t, <-drained)
		time.Sleep(time.Minute)
		s.expectZones(zones, map[string]int{"a": 6, "b": 6, "c": 6})
	})
}

func TestDrainLeavesAZoneWithoutOtherNodes(t *testing.T) {
	inZones(t, "abb", 2, nil, func(s *simulation, set workload.Set) {
		s.rollOut(s.Node("n2"), "default/web", set)
		check(t, s.drainWithin(time.Minute, s.Node("n2"), "n1"))
		time.Sleep(5 * time.Second)
		s.expectZones("abb", map[string]int{"b": 2})
	})
}

func TestRebalanceKeepsARequiredSpread(t *testing.T) {
	const zones = "aab"
	inZones(t, zones, 2, nil, func(s *simulation, set workload.Set) {
		set.Rebalance = true
		for node, weight := range map[string]int32{"n2": 10, "n3": 100} {
			name := clusterparts.Requirement{
				Key: clusterparts.LabelHostname, Operator: clusterparts.OpIn, Values: []string{node},
			}
			term := scheduler.NodeTerm{Labels: []clusterparts.Requirement{name}}
			set.Pod.PreferNodes = append(set.Pod.PreferNodes, scheduler.PreferredNodes{Weight: weight, Term: term})
		}

		n := s.Node("n1")
		check(t, n.Cordon(s.ctx, "n2"))
		s.rollOut(n, "default/web", set)
		check(t, n.Uncordon(s.ctx, "n2"))

		s.within(5*time.Minute, "the move", func() bool { return s.spreadOf("web") == [3]int{0, 1, 1} })
		if starts := s.startsIn("default"); starts != 3 {
			t.Errorf("%d starts: the pod went through the other zone", starts)
		}
	})
}
