package scenarios

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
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

func rebalancedSet(app string, kind workload.Kind, replicas int) workload.Set {
	return workload.Set{
		Kind:      kind,
		Unordered: kind == workload.StatefulSet,
		Replicas:  replicas,
		Rebalance: true,
		Pod:       workload.Pod{Labels: clusterparts.Labels{"app": app}},
	}
}

func (s *simulation) selectApp(app string) *clusterparts.Selector {
	return must(clusterparts.ParseSelector("app=" + app))(s.t)
}

// spreadOf returns how many of an app's pods run on n1, n2 and n3.
func (s *simulation) spreadOf(app string) (on [3]int) {
	for _, r := range s.runs() {
		if r.Labels["app"] == app {
			on[slices.Index([]string{"n1", "n2", "n3"}, r.Status.Node)]++
		}
	}
	return on
}

func (s *simulation) startsIn(namespace string) (starts int) {
	for key, count := range s.startsByPod() {
		if scheduler.ParseRef(key).Namespace == namespace {
			starts += count
		}
	}
	return starts
}

func (s *simulation) expectNoStartFor(d time.Duration) {
	s.t.Helper()
	before := s.startsByPod()
	time.Sleep(d)
	if after := s.startsByPod(); !maps.Equal(before, after) {
		s.t.Errorf("pods go on moving: the starts were %v, and are %v", before, after)
	}
}

func (s *simulation) takeDownFor(d time.Duration, name string, crashes bool) {
	if crashes {
		check(s.t, s.Node(name).Close())
	} else {
		check(s.t, s.Node(name).Shutdown(s.ctx))
	}

	time.Sleep(d)
	check(s.t, must(s.Start(name))(s.t).WaitReady(s.ctx))
}

func TestRebalanceAfterEachNodeHasRestarted(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		set := rebalancedSet("shard", workload.StatefulSet, 12)
		set.Pod.AtMostOne = true
		s.rollOut(s.Node("n1"), "default/shard", set)

		for _, name := range []string{"n1", "n2", "n3"} {
			s.takeDownFor(time.Second, name, false)
			time.Sleep(10 * time.Second)
		}
		if on := s.spreadOf("shard"); on != [3]int{6, 6, 0} {
			t.Fatalf("after the restarts: %v", on)
		}

		before := s.startsIn("default")
		s.within(2*time.Minute, "4-4-4", func() bool { return s.spreadOf("shard") == [3]int{4, 4, 4} })
		s.expectNoStartFor(30 * time.Second)
		if moves := s.startsIn("default") - before; moves != 4 {
			t.Errorf("%d moves, want 4", moves)
		}
	})
}

// Each set has a namespace of its own, and begins with six pods on n1.
func TestRebalanceMovesOnlyWhatMayMove(t *testing.T) {
	scale.Gate(t)

	const stateful, deployment = workload.StatefulSet, workload.Deployment
	type set = workload.Set
	even, unmoved := [3]int{2, 2, 2}, [3]int{6, 0, 0}
	notOnN3 := []scheduler.NodeTerm{{Labels: []clusterparts.Requirement{
		{Key: clusterparts.LabelHostname, Operator: clusterparts.OpNotIn, Values: []string{"n3"}},
	}}}
	required := []scheduler.Spread{{
		MaxSkew: 1, TopologyKey: clusterparts.LabelHostname, HonorTaints: true,
		Selector: must(clusterparts.ParseSelector("app"))(t),
	}}

	cases := map[string]struct {
		kind   workload.Kind
		change func(*set)
		want   [3]int
		fewest int // ready pods
	}{
		"stateful":  {stateful, func(*set) {}, even, 5},
		"two":       {stateful, func(s *set) { s.MaxUnavailable = 2 }, even, 4},
		"budget":    {stateful, func(s *set) { s.MaxUnavailable = 4 }, even, 5},
		"surge":     {deployment, func(*set) {}, even, 6},
		"no-surge":  {deployment, func(s *set) { s.MaxUnavailable = 3 }, even, 3},
		"recreate":  {deployment, func(s *set) { s.Strategy = workload.Recreate }, even, 5},
		"spread":    {stateful, func(s *set) { s.Pod.Spread = required }, even, 5},
		"affinity":  {stateful, func(s *set) { s.Pod.NodeAffinity = notOnN3 }, [3]int{3, 3, 0}, 5},
		"room":      {stateful, func(s *set) { s.Pod.Requests = map[string]int64{"example.com/seat": 1} }, [3]int{4, 1, 1}, 5},
		"not-asked": {deployment, func(s *set) { s.Rebalance = false }, unmoved, 6},
		"stays":     {deployment, func(s *set) { s.Pod.StayOnNode = true }, unmoved, 6},
		"claims":    {stateful, func(s *set) { s.Claims = []workload.Claim{{Name: "data"}} }, unmoved, 6},
		"pinned":    {deployment, func(*set) {}, unmoved, 6},
		"paused":    {deployment, func(*set) {}, unmoved, 6},
		"updating":  {stateful, func(s *set) { s.Strategy = workload.OnDelete }, unmoved, 6},
	}

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		offer := func(node string, seats int64, taints ...scheduler.Taint) {
			must(n.Nodes.Update(s.ctx, node, func(i *cluster.NodeInfo) error {
				i.Resources, i.Taints = map[string]int64{"example.com/seat": seats}, taints
				return nil
			}))(t)
		}

		closed := scheduler.Taint{Key: "closed", Effect: scheduler.NoSchedule}
		offer("n1", 6)
		offer("n2", 1, closed)
		offer("n3", 1, closed)

		fewest := map[string]func() int{}
		for name, c := range cases {
			set := rebalancedSet(name, c.kind, 6)
			c.change(&set)
			s.rollOut(n, name+"/set", set)
			fewest[name] = s.watchFewestHealthy(n, s.selectApp(name))
		}

		must(n.Budgets.Put(s.ctx, "budget/b", workload.Budget{Selector: s.selectApp("budget"), MaxUnavailable: 1}))(t)
		must(n.Budgets.Put(s.ctx, "pinned/b", workload.Budget{Selector: s.selectApp("pinned")}))(t)
		must(n.Sets.Update(s.ctx, "paused/set", func(s *set) error { s.Paused = true; return nil }))(t)
		must(n.Sets.Update(s.ctx, "updating/set", func(s *set) error { s.Pod.Image = "2"; return nil }))(t)
		s.expectNoStartFor(45 * time.Second)

		// A cordon is no drain.
		check(t, n.Cordon(s.ctx, "n1"))
		offer("n2", 1)
		offer("n3", 1)
		s.expectNoStartFor(80 * time.Second)

		check(t, n.Uncordon(s.ctx, "n1"))
		time.Sleep(time.Minute)
		for name, c := range cases {
			on, moves, low := s.spreadOf(name), s.startsIn(name)-6, fewest[name]()
			if on != c.want || moves != 6-c.want[0] || low != c.fewest {
				t.Errorf("%s: %v after %d moves, with at least %d ready; want %v with %d", name, on, moves, low,
					c.want, c.fewest)
			}
		}
	})
}

func TestRebalanceWaitsForAFlappingNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		set := rebalancedSet("shard", workload.StatefulSet, 4)
		s.rollOutOn("n1", "default/shard", set)

		for _, up := range []time.Duration{25 * time.Second, 55 * time.Second, 115 * time.Second} {
			s.takeDownFor(2*failover, "w1", true)
			s.expectNoStartFor(up)
		}

		s.within(3*time.Minute, "2-2", func() bool { return s.runsByNode()["w1"] == 2 })
	})
}

func TestRebalanceLeavesTakenPodsAlone(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n, set := s.Node("n1"), rebalancedSet("ready", workload.Deployment, 0)
		set.Pool = &workload.Pool{Buffer: 9, Max: 9} // so it has no room for a successor
		s.rollOutOn("n1", "default/rooms", set)

		for range 3 {
			must(n.Sets.Take(s.ctx, "default/rooms", workload.TakeOptions{}))(t)
		}

		s.within(2*time.Minute, "2-2-2 beside 3 taken", func() bool { return s.spreadOf("ready") == [3]int{5, 2, 2} })
		s.expectNoStartFor(30 * time.Second)

		taken := must(n.Sets.Taken(s.ctx, "default/rooms"))(t)
		hasMoved := func(p workload.Pod) bool { return s.startsByPod()[p.Key()] != 1 }
		if len(taken) != 3 || slices.ContainsFunc(taken, hasMoved) {
			t.Errorf("%d pods are taken; starts: %v", len(taken), s.startsByPod())
		}
	})
}

func TestRebalanceEndsAChase(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		putWithLiking := func(app, other string, weight int32) {
			set := rebalancedSet(app, workload.StatefulSet, 1)
			term := scheduler.PodTerm{Selector: s.selectApp(other), TopologyKey: clusterparts.LabelHostname}
			set.Pod.PreferPods = []scheduler.PreferredPods{{Weight: weight, Term: term}}
			s.rollOut(s.Node("n1"), "default/"+app, set)
		}
		putWithLiking("mouse", "cat", -100)
		putWithLiking("cat", "mouse", 100)

		s.within(2*time.Minute, "each has moved once", func() bool { return s.startsIn("default") >= 4 })
		s.expectNoStartFor(time.Minute)
	})
}

func TestRebalanceKeepsAPodWhoseSuccessorFails(t *testing.T) {
	scale.Gate(t)

	var attempts atomic.Int32
	run := func(ctx context.Context, r cluster.Running) error {
		if r.Status.Node == "n1" {
			return servePodName(ctx, r)
		}

		attempts.Add(1)
		<-ctx.Done()
		return nil
	}

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1, Node: cluster.Config{Run: run}}, func(s *simulation) {
		set := webSet(2, "1")
		set.Rebalance, set.ProgressDeadline = true, 10*time.Second
		s.rollOutOn("n1", "default/web", set)
		fewest := s.watchFewestHealthy(s.Node("n1"), s.selectApp("web"))

		time.Sleep(3 * time.Minute)
		if low := fewest(); low != 2 || attempts.Load() != 1 || len(s.runs()) != 2 {
			t.Errorf("at least %d pods were ready; %d attempts; running: %v", low, attempts.Load(), s.runsByNode())
		}
	})
}

// Nodes restart at random, and the leader crashes in the middle of a round.
func TestRebalanceConverges(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			cfg := cluster.LocalConfig{Node: cluster.Config{Run: stopAfter(time.Second)}}
			simulate(t, cfg, func(s *simulation) { s.disturbAndExpectBalance(rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func (s *simulation) disturbAndExpectBalance(random *rand.Rand) {
	replicas := map[string]int{}
	for app, kind := range []workload.Kind{workload.StatefulSet, workload.Deployment} {
		name := fmt.Sprint("app", app)
		set := rebalancedSet(name, kind, 3+random.IntN(12))
		set.MaxUnavailable = workload.Amount(random.IntN(3))
		set.MinReady = time.Duration(random.IntN(3)) * time.Second
		set.Pod.AtMostOne = random.IntN(2) == 0

		replicas[name] = set.Replicas
		s.rollOutOn("n1", "default/"+name, set)
	}

	before := s.startsIn("default")
	s.within(2*time.Minute, "the first move", func() bool { return s.startsIn("default") > before })
	time.Sleep(time.Duration(random.IntN(3000)) * time.Millisecond)
	s.takeDownFor(2*failover, s.Node("n1").Leader(), true)

	for range random.IntN(3) {
		time.Sleep(time.Duration(random.IntN(45)) * time.Second)
		s.takeDownFor(2*failover, fmt.Sprint("n", 1+random.IntN(3)), random.IntN(2) == 0)
	}

	s.within(20*time.Minute, "even sets", func() bool {
		for name, want := range replicas {
			on := s.spreadOf(name)
			if on[0]+on[1]+on[2] != want || slices.Max(on[:])-slices.Min(on[:]) > 1 {
				return false
			}
		}
		return true
	})
	s.expectNoStartFor(30 * time.Second)
}

func TestScaleDownFollowsDeletionCosts(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(6, "1"))

		// The dearest pods share a node, so the costs have to outweigh the spread.
		pods := must(n.Sets.Pods(s.ctx, "default/web"))(t)
		slices.SortFunc(pods, func(a, b workload.Pod) int { return strings.Compare(a.Status.Node, b.Status.Node) })
		for i, cost := range []string{"2147483647", "100", "9", "much", "-1", "-2147483648"} {
			must(n.Pods.Update(s.ctx, pods[i].Key(), func(p *workload.Pod) error {
				p.Annotations = map[string]string{workload.AnnotationDeletionCost: cost}
				return nil
			}))(t)
		}

		for _, replicas := range []int{5, 4, 2, 1} {
			s.rollOut(n, "default/web", webSet(replicas, "1"))
			for i, p := range pods {
				now := s.pod(n, p.Key()).Status
				if stays := now.Ready && now.Stop == ""; stays != (i < replicas) {
					t.Fatalf("with %d replicas, the pod of rank %d has %+v", replicas, i, now)
				}
			}
		}
	})
}
