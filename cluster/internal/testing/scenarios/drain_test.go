package scenarios

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// serveSlowly is ready after two seconds.
func serveSlowly(ctx context.Context, r cluster.Running) error {
	select {
	case <-ctx.Done():
	case <-time.After(2 * time.Second):
	}
	return servePodName(ctx, r)
}

// rollOutOn places all pods of a set on one node.
func (s *simulation) rollOutOn(node, key string, set workload.Set) {
	s.t.Helper()
	n := s.Node(node)
	for _, other := range s.Nodes() {
		if other != n {
			check(s.t, n.Cordon(s.ctx, other.Name()))
			defer func() { check(s.t, n.Uncordon(s.ctx, other.Name())) }()
		}
	}
	s.rollOut(n, key, set)
}

func (s *simulation) drainWithin(limit time.Duration, n *cluster.Node, node string) error {
	ctx, cancel := context.WithTimeout(s.ctx, limit)
	defer cancel()
	return n.Drain(ctx, node)
}

func TestDrainStartsTheNewPodFirst(t *testing.T) {
	scale.Gate(t)

	for name, c := range map[string]struct {
		replicas    int
		surge       workload.Amount
		least, most time.Duration
	}{
		"one copy":      {1, 0, 3 * time.Second, 5 * time.Second},
		"two at a time": {6, 2, 9 * time.Second, 14 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: serveSlowly}}, func(s *simulation) {
				n, set := s.Node("n1"), webSet(c.replicas, "1")
				set.MaxSurge, set.MinReady = c.surge, time.Second
				must(n.Services.Put(s.ctx, "default/web", webService()))(t)
				s.rollOutOn("n2", "default/web", set)
				fewest := s.watchFewestHealthy(n, must(clusterparts.ParseSelector("app=web"))(t))
				stopLoad := s.startLoad(n, "web.default:http")
				began := time.Now()
				check(t, s.drainWithin(c.most, n, "n2"))
				took := time.Since(began)
				time.Sleep(time.Second)

				status, starts := must(n.Sets.Wait(s.ctx, "default/web"))(t), 0
				for _, count := range s.startsByPod() {
					starts += count
				}

				if requests, failures := stopLoad(); requests == 0 || len(failures) > 0 {
					t.Error(requests, failures)
				}

				low := fewest()
				if low != c.replicas || took < c.least || starts != 2*c.replicas || len(s.runs()) != c.replicas ||
					status.Message != "" {
					t.Errorf("%d pods served at the worst; %v, %d starts, %v, %+v",
						low, took, starts, s.runsByNode(), status)
				}
			})
		})
	}
}

func TestDrainEvictsWhereNoNewPodMayComeFirst(t *testing.T) {
	scale.Gate(t)

	for name, change := range map[string]func(*workload.Set){
		"at most one": func(s *workload.Set) { s.Pod.AtMostOne = true },
		"recreate":    func(s *workload.Set) { s.Strategy = workload.Recreate },
		"no surge":    func(s *workload.Set) { s.MaxUnavailable = 1 },
		"stateful":    func(s *workload.Set) { s.Kind = workload.StatefulSet },
		"the old one is in the way": func(s *workload.Set) {
			s.Pod.PodAntiAffinity = []scheduler.PodTerm{
				{Selector: must(clusterparts.ParseSelector("app=web"))(t), TopologyKey: "site"},
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, cluster.LocalConfig{
				Node: cluster.Config{Run: serveSlowly, Labels: clusterparts.Labels{"site": "a"}},
			}, func(s *simulation) {
				n, set := s.Node("n1"), webSet(1, "1")
				change(&set)
				s.rollOutOn("n2", "default/web", set)
				key := s.runs()[0].Key()
				check(t, s.drainWithin(1500*time.Millisecond, n, "n2"))
				time.Sleep(failover)

				starts := s.startsByPod()
				if len(starts) != 1 || starts[key] != 2 || s.countPods(n) != 1 || !s.pod(n, key).Status.Ready {
					t.Error(starts)
				}
			})
		})
	}
}

func TestDrainWhoseNewPodIsNotReady(t *testing.T) {
	scale.Gate(t)

	var broken atomic.Bool
	run := func(ctx context.Context, r cluster.Running) error {
		if broken.Load() {
			return errors.New("no such image")
		}
		return servePodName(ctx, r)
	}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: run}}, func(s *simulation) {
		leader := s.makeOneNodeLeadAll()
		n, set := s.otherThan(leader), webSet(1, "1")
		set.ProgressDeadline = time.Minute
		check(t, n.Cordon(s.ctx, leader))
		must(n.Sets.Put(s.ctx, "default/web", set))(t)
		must(n.Sets.Wait(s.ctx, "default/web"))(t)

		old := s.runs()[0]
		expectWaiting := func(d time.Duration, pods int, reason string) {
			t.Helper()
			err := s.drainWithin(d, n, old.Status.Node)
			if err == nil || !strings.Contains(err.Error(), reason) || s.countPods(n) != pods ||
				s.startsByPod()[old.Key()] != 1 || !s.pod(n, old.Key()).Status.Ready {
				t.Fatalf("%v; %v", err, s.startsByPod())
			}
		}

		broken.Store(true)
		expectWaiting(failover, 2, "successor is not available")
		check(t, n.Uncordon(s.ctx, old.Status.Node))
		s.within(time.Second, "the successor goes", func() bool { return s.countPods(n) == 1 })

		must(n.Budgets.Put(s.ctx, "default/web", workload.Budget{
			Selector:     must(clusterparts.ParseSelector("app=web"))(t),
			MinAvailable: 1,
		}))(t)
		expectWaiting(failover, 1, "budget is exhausted") // one that allows nothing pins its pods
		must(n.Budgets.Delete(s.ctx, "default/web"))(t)

		expectWaiting(failover, 2, "successor is not available")
		check(t, s.Node(leader).Close())
		expectWaiting(45*time.Second, 2, "successor is not available")
		check(t, s.drainWithin(15*time.Second, n, old.Status.Node))
		broken.Store(false)
		time.Sleep(time.Second)
		must(n.Sets.Wait(s.ctx, "default/web"))(t)
		if s.countPods(n) != 1 {
			t.Error(s.countPods(n))
		}
	})
}
