package scenarios

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	poolKey      = "default/pool"
	poolFailover = 5 * time.Second // that of cluster.Local
)

func (s *simulation) take(n *cluster.Node, opts workload.TakeOptions) workload.Pod {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	return must(n.Sets.Take(ctx, poolKey, opts))(s.t)
}

func (s *simulation) runsPod(key string) bool {
	return slices.ContainsFunc(s.runs(), func(r cluster.Running) bool { return r.Key() == key })
}

func (s *simulation) awaitRemoval(n *cluster.Node, key string, limit time.Duration) {
	s.t.Helper()
	s.within(limit, key+" is gone", func() bool {
		_, err := n.Pods.Get(s.ctx, key, raftstore.Local())
		return errors.Is(err, raftstore.ErrNotFound) && !s.runsPod(key)
	})
}

// runUntilKilled uses all of its grace period.
func runUntilKilled(ctx context.Context, r cluster.Running) error {
	if ctx.Err() == nil {
		<-r.Kill
	}
	return nil
}

func TestTakenPodsOutliveTheChangesOfTheirSet(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, poolKey, webSet(4, "1"))
		pods := []workload.Pod{s.take(n, workload.TakeOptions{}), s.take(n, workload.TakeOptions{Spread: true})}

		if status := s.rollOut(n, poolKey, webSet(3, "2")); status.Taken != 2 || status.Ready != 3 {
			t.Errorf("%d are taken and %d ready", status.Taken, status.Ready)
		}
		if _, err := s.Node("w1").Sets.Take(s.ctx, poolKey, workload.TakeOptions{}); err == nil {
			t.Error("a worker has taken a pod")
		}

		s.rollOut(n, poolKey, webSet(0, "2"))
		must(n.Sets.Delete(s.ctx, poolKey))(t)
		time.Sleep(10 * time.Second)

		if taken := must(n.Sets.Taken(s.ctx, poolKey))(t); len(taken) != 2 || len(s.runsByNode()) != 2 {
			t.Errorf("%d are taken; running: %v", len(taken), s.runsByNode())
		}
		for _, p := range pods {
			if !s.pod(n, p.Key()).Status.Ready || s.startsByPod()[p.Key()] != 1 {
				t.Errorf("%s was disturbed", p.Key())
			}
			must(n.Pods.SetExpiry(s.ctx, p.Key(), time.Now()))(t)
			s.awaitRemoval(n, p.Key(), time.Second)
		}
	})
}

func TestTakeChoosesItsNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, poolKey, workload.Set{Pool: &workload.Pool{Buffer: 18, Max: 18}})
		expect := func(count int, opts workload.TakeOptions, want map[string]int) {
			t.Helper()
			got := map[string]int{}
			for range count {
				got[s.take(n, opts).Status.Node]++
			}
			if !maps.Equal(got, want) {
				t.Fatalf("%+v: %v, want %v", opts, got, want)
			}
		}

		onSecond := clusterparts.Labels{clusterparts.LabelHostname: "n2"}
		expect(1, workload.TakeOptions{NodeSelector: onSecond}, map[string]int{"n2": 1})
		expect(2, workload.TakeOptions{}, map[string]int{"n2": 2})
		expect(4, workload.TakeOptions{Spread: true}, map[string]int{"n1": 2, "n3": 2})

		// The budget keeps the pods on the drained node.
		all := must(clusterparts.NewSelector(nil))(t)
		must(n.Budgets.Put(s.ctx, "default/all", workload.Budget{Selector: all, MinAvailable: 18}))(t)
		must(n.Nodes.Update(s.ctx, "n2", func(i *cluster.NodeInfo) error { i.Draining = true; return nil }))(t)
		check(t, n.Cordon(s.ctx, "n1"))
		time.Sleep(time.Second)

		expect(4, workload.TakeOptions{}, map[string]int{"n3": 4})
		expect(4, workload.TakeOptions{}, map[string]int{"n1": 4})
		expect(3, workload.TakeOptions{Protected: true}, map[string]int{"n2": 3})
	})
}

func TestOneIDGivesOnePodOnAllNodes(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		for _, buffer := range []workload.Amount{0, 9} {
			s.rollOut(s.Node("n1"), poolKey, workload.Set{Pool: &workload.Pool{Buffer: buffer}})

			var wg sync.WaitGroup
			began, names := time.Now(), make([]string, 9)
			for i := range names {
				wg.Go(func() { names[i] = s.take(s.Nodes()[i%3], workload.TakeOptions{ID: fmt.Sprint(buffer)}).Name })
			}
			wg.Wait()

			if len(slices.Compact(names)) != 1 || time.Since(began) > time.Second {
				t.Errorf("after %v: %q", time.Since(began), names)
			}
		}

		time.Sleep(time.Second)
		if starts := s.startsByPod(); len(starts) != 11 {
			t.Errorf("started for two IDs and a buffer of 9: %v", starts)
		}
	})
}

func TestDrainWaitsForAProtectedPodAndEndsTheOthers(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 2}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, poolKey, workload.Set{Replicas: 6})
		protected := s.take(n, workload.TakeOptions{Protected: true, TTL: 20 * time.Second})
		plain := s.take(n, workload.TakeOptions{})

		short, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		defer cancel()

		err := n.Drain(short, protected.Status.Node)
		if err == nil || !strings.Contains(err.Error(), "protected: "+protected.Key()+", which expires at") {
			t.Errorf("the drain: %v", err)
		}
		s.awaitRemoval(n, plain.Key(), time.Second)

		check(t, n.Drain(s.ctx, protected.Status.Node))
		if time.Now().Before(protected.Expires) || s.startsByPod()[plain.Key()] != 1 {
			t.Errorf("drained %v before the expiry; %v", time.Until(protected.Expires), s.startsByPod())
		}
	})
}

func TestPreemptionAndTaintsSpareAProtectedPod(t *testing.T) {
	cfg := cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Resources: scheduler.Resources{"cpu": 2000}}}
	simulate(t, cfg, func(s *simulation) {
		n, cpu := s.Node("n1"), scheduler.Resources{"cpu": 1000}
		s.rollOut(n, poolKey, workload.Set{Pool: &workload.Pool{Min: 1}, Pod: workload.Pod{Requests: cpu}})
		p := s.take(n, workload.TakeOptions{Protected: true})

		s.rollOut(n, "default/middle", workload.Set{Replicas: 1, Pod: workload.Pod{Requests: cpu, Priority: 1}})
		s.rollOut(n, "default/high", workload.Set{Replicas: 1, Pod: workload.Pod{Requests: cpu, Priority: 2}})
		must(n.Nodes.Update(s.ctx, "n1", func(i *cluster.NodeInfo) error {
			i.Taints = []scheduler.Taint{{Key: "leave", Effect: scheduler.NoExecute}}
			return nil
		}))(t)

		time.Sleep(10 * time.Second)
		if !s.runsPod(p.Key()) || len(s.runs()) != 1 {
			t.Fatalf("running: %v", s.runs())
		}

		must(n.Pods.Update(s.ctx, p.Key(), func(p *workload.Pod) error { p.Protected = false; return nil }))(t)
		s.awaitRemoval(n, p.Key(), time.Second)
	})
}

func TestTakenPodEndsWithItsNodeAndExpiresUnderANewLeader(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: runUntilKilled}}, func(s *simulation) {
		leader := s.Node("n1").Leader()
		n := s.otherThan(leader)
		on := func(node string) clusterparts.Labels { return clusterparts.Labels{clusterparts.LabelHostname: node} }

		s.rollOut(n, poolKey, workload.Set{Replicas: 3, Pod: workload.Pod{StopDelay: time.Minute}})
		lost := s.take(n, workload.TakeOptions{Protected: true, NodeSelector: on(leader)})
		expiring := s.take(n, workload.TakeOptions{TTL: time.Second, NodeSelector: on(n.Name())})

		time.Sleep(time.Until(expiring.Expires) - time.Millisecond)
		s.Partition(leader)
		s.awaitRemoval(n, expiring.Key(), poolFailover)

		time.Sleep(poolFailover)
		s.Heal()
		s.awaitRemoval(n, lost.Key(), time.Minute)
		if starts := s.startsByPod()[lost.Key()]; starts != 1 {
			t.Errorf("%s was started %d times", lost.Key(), starts)
		}
	})
}

func TestPoolOfPodsThatFailAtOnceSaysSoAndDoesNotSpin(t *testing.T) {
	fail := func(context.Context, cluster.Running) error { return errors.New("no licence") }
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: fail}}, func(s *simulation) {
		n := s.Node("n1")
		template := workload.Pod{Restart: workload.Never, Ports: httpPort}
		must(n.Sets.Put(s.ctx, poolKey, workload.Set{Pool: &workload.Pool{}, Pod: template}))(t)

		ctx, cancel := context.WithTimeout(s.ctx, 18*time.Second)
		defer cancel()

		_, err := n.Sets.Take(ctx, poolKey, workload.TakeOptions{})
		if !errors.Is(err, workload.ErrNoPod) || !strings.Contains(err.Error(), "no licence") {
			t.Error(err)
		}

		starts := 0
		for _, count := range s.startsByPod() {
			starts += count
		}
		if starts != 4 {
			t.Errorf("%d starts in 18 s", starts)
		}
	})
}

// The permissions are those of docs/cluster/sandboxes.md.
func TestClientTakesPodsWithinItsPermissions(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		network := memnet.New(memnet.Config{})
		defer time.Sleep(2 * time.Minute) // the timers of raft and memberlist run out
		defer network.Close()

		s := &site{
			simulation: &simulation{t: t, ctx: ctx}, dir: dir, authority: must(certs.NewAuthority("ca", time.Hour))(t),
		}
		tlsOf := func(name string) *tls.Config {
			s.certify(name, time.Hour)
			return must(raftstore.LoadTLS(s.path(name+".crt"), s.path(name+".key"), s.path("ca.crt"), nil))(t)
		}

		permissions := raftstore.Permissions{{Name: "n1", Write: []string{""}}, {
			Name: "ci", ClientOnly: true,
			Read: []string{"/cluster/sets/ci/", "/cluster/status//cluster/sets/ci/", "/cluster/nodes/"},
			Write: []string{
				"/cluster/pods/ci/", "/cluster/takes//cluster/sets/ci/", "/cluster/takers//cluster/sets/ci/",
			},
		}}

		addr := network.Host("n1").Addr().String() + ":7000"
		n := must(cluster.Open(cluster.Config{
			Name: "n1", Dir: s.path("n1"), Listen: addr, TLS: tlsOf("n1"), Network: network.Host("n1"),
			BootstrapExpect: 1, Run: servePodName,
			Tune: func(p *cluster.Parts) {
				p.Proxy, p.DNS, p.Pressure, p.Store.Permissions = nil, nil, nil, permissions
			},
		}))(t)
		defer n.Close()

		for _, key := range []string{"ci/runner", poolKey} {
			s.rollOut(n, key, workload.Set{Pool: &workload.Pool{}})
		}

		c := must(remote.Open(client.Config{Servers: []string{addr}, TLS: tlsOf("ci"), Network: network.Host("ci")}))(t)
		defer c.Close()

		p := must(c.Sets.Take(ctx, "ci/runner", workload.TakeOptions{ID: "build-1"}))(t)
		must(c.Pods.SetExpiry(ctx, p.Key(), time.Now().Add(time.Hour)))(t)
		if taken := must(c.Sets.Taken(ctx, "ci/runner"))(t); len(taken) != 1 || taken[0].Expires.IsZero() {
			t.Errorf("taken: %+v", taken)
		}

		must(c.Pods.Delete(ctx, p.Key()))(t)
		if _, err := c.Sets.Take(ctx, poolKey, workload.TakeOptions{}); !errors.Is(err, raftstore.ErrDenied) {
			t.Errorf("in another namespace: %v", err)
		}
	})
}
