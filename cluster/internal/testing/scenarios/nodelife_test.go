package scenarios

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// containers is a runtime whose pods outlive the node process.
type containers struct {
	mu      sync.Mutex
	alive   map[string]netip.Addr // by node/pod
	created int
}

func (c *containers) Run(ctx context.Context, r cluster.Running) error {
	id := r.Status.Node + "/" + r.Name
	c.start(ctx, id, r)
	<-ctx.Done()
	if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
		return cluster.ErrDetached
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	delete(c.alive, id)
	return nil
}

// start panics if the node breaks the contract, which the node counts as a restart.
func (c *containers) start(ctx context.Context, id string, r cluster.Running) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if addr, found := c.alive[id]; found && (!r.Resumed || addr != r.Status.Addrs[0]) {
		panic("a pod that runs is started again, or has another address")
	} else if !found && ctx.Err() == nil {
		if c.alive == nil {
			c.alive = map[string]netip.Addr{}
		}
		if slices.Contains(slices.Collect(maps.Values(c.alive)), r.Status.Addrs[0]) {
			panic("the address is in use")
		}
		c.alive[id] = r.Status.Addrs[0]
		c.created++
	}
}

func (c *containers) counts() (alive, created int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.alive), c.created
}

func (s *simulation) restart(name string) *cluster.Node {
	s.t.Helper()
	n := must(s.Start(name))(s.t)
	check(s.t, n.WaitReady(s.ctx))
	return n
}

func (s *simulation) expectNoRestarts(n *cluster.Node) {
	s.t.Helper()
	for row := range n.Pods.All(s.ctx) {
		if status := row.Value.Status; status.Restarts > 0 || !status.Ready {
			s.t.Errorf("%s: %+v, %+v", row.Key, status, status.Exit)
		}
	}
}

func TestAllNodesRestartUnderTheirPods(t *testing.T) {
	scale.Gate(t)

	runtime := &containers{}
	cfg := cluster.Config{Run: runtime.Run, PodNetwork: cluster.PodNetwork{NodeBits: 3}} // five addresses a node
	simulate(t, cluster.LocalConfig{Node: cfg}, func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/a", workload.Set{Replicas: 9})
		for _, n := range s.Nodes() {
			check(t, n.Close())
		}

		time.Sleep(time.Hour)
		for _, name := range []string{"n1", "n2", "n3"} {
			must(s.Start(name))(t)
		}

		s.rollOut(s.Node("n1"), "default/b", workload.Set{Replicas: 6})
		time.Sleep(2 * failover)
		if alive, created := runtime.counts(); alive != 15 || created != 15 {
			t.Errorf("%d run, %d were started", alive, created)
		}

		s.expectNoRestarts(s.Node("n1"))
		must(s.Node("n1").Pods.Put(s.ctx, "default/extra", workload.Pod{}))(t)
		s.within(time.Second, "there is no room", func() bool {
			return strings.Contains(s.pod(s.Node("n1"), "default/extra").Status.Message, "pods")
		})
	})

	if alive, _ := runtime.counts(); alive > 0 {
		t.Errorf("Close has left %d pods", alive)
	}
}

func TestPodsThatLeftMeanwhileAreStoppedAfterARestart(t *testing.T) {
	scale.Gate(t)

	runtime, dir := &containers{}, t.TempDir()
	simulate(t, cluster.LocalConfig{Dir: dir, Node: cluster.Config{Run: runtime.Run}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/moved", workload.Set{Replicas: 3})
		s.rollOut(n, "default/deleted", workload.Set{Replicas: 3})
		check(t, s.Node("n3").Close())
		must(n.Sets.Delete(s.ctx, "default/deleted"))(t)
		s.within(2*failover, "three pods are left", func() bool { return s.countPods(n) == 3 && len(s.runs()) == 3 })
		if alive, _ := runtime.counts(); alive != 5 {
			t.Fatalf("%d run", alive)
		}

		s.restart("n3")
		s.within(time.Second, "the leftovers stop", func() bool { alive, _ := runtime.counts(); return alive == 3 })
		if left := must(os.ReadDir(filepath.Join(dir, "n3", "pods")))(t); len(left) > 0 {
			t.Errorf("directories are left: %v", left)
		}
	})
}

func TestShutdownKeepsPodsThatLiveOn(t *testing.T) {
	scale.Gate(t)

	runtime := &containers{}
	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: runtime.Run}}, func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/a", workload.Set{Replicas: 3})
		leader := s.makeOneNodeLeadAll()
		n := s.otherThan(leader)
		check(t, s.Node(leader).Shutdown(s.ctx))
		began := time.Now()
		s.rollOut(n, "default/b", workload.Set{Replicas: 3})
		if took := time.Since(began); took > failover/10 || s.runsByNode()[leader] > 0 {
			t.Errorf("new pods after %v, on %v", took, s.runsByNode())
		}

		time.Sleep(50 * time.Second)
		s.expectNoRestarts(n)
		check(t, s.restart(leader).Shutdown(s.ctx))
		if _, created := runtime.counts(); created != 6 || s.nodeStatus(n, leader).State != cluster.Away {
			t.Errorf("%d pods were started", created)
		}

		s.within(72*time.Second+failover, "it is given up", func() bool { return len(s.runs()) == 6 })
	})
}

func TestShutdownMovesPodsThatEndWithTheProgram(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(3, "1"))
		s.rollOut(n, "default/silent", workload.Set{Replicas: 3}) // the node cannot know that these end with it
		s.rollOut(n, "default/room", workload.Set{Replicas: 3, Pod: workload.Pod{AtMostOne: true}})
		check(t, n.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))
		stop := s.startLoad(n, "web.default:http")
		check(t, s.Node("n3").Shutdown(s.ctx))
		s.within(failover/10, "all run elsewhere", func() bool { return len(s.runs()) == 9 })
		if _, failures := stop(); len(failures) > 0 || n.Dialer.Stats().Retried > 0 {
			t.Errorf("%d retried, failed: %v", n.Dialer.Stats().Retried, failures)
		}

		// The last node has no majority, and must not wait for one.
		check(t, s.Node("n2").Shutdown(s.ctx))
		if err := n.Shutdown(s.ctx); err != nil || !errors.Is(n.Err(), clusterparts.ErrClosed) {
			t.Errorf("%v, %v", err, n.Err())
		}
	})
}

func TestDrainObeysBudgets(t *testing.T) {
	scale.Gate(t)

	slowStart := func(ctx context.Context, r cluster.Running) error {
		time.Sleep(time.Second)
		return servePodName(ctx, r)
	}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: slowStart}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(9, "1"))
		s.rollOut(n, "default/agent", workload.Set{Kind: workload.DaemonSet})
		budget := workload.Budget{Selector: must(clusterparts.ParseSelector("app=web"))(t)}
		must(n.Budgets.Put(s.ctx, "default/web", budget))(t)
		short, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()

		err := n.Drain(short, "n3")
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "default/web") ||
			s.runsByNode()["n3"] != 4 {
			t.Fatalf("%v, %v", err, s.runsByNode())
		}

		// A drain and an update at once share the budget, though each alone would take more.
		fewest := s.watchFewestHealthy(n, budget.Selector)
		budget.MaxUnavailable = 1
		must(n.Budgets.Put(s.ctx, "default/web", budget))(t)
		set := webSet(9, "2")
		set.MaxUnavailable = 5
		s.rollOut(n, "default/web", set)
		check(t, n.Drain(s.ctx, "n3"))
		if got := fewest(); got != 8 || s.runsByNode()["n3"] != 1 {
			t.Errorf("at least %d were healthy; %v", got, s.runsByNode())
		}

		check(t, n.Uncordon(s.ctx, "n3"))
		check(t, n.Cordon(s.ctx, "n1"))
		check(t, n.Cordon(s.ctx, "n2"))
		s.rollOut(n, "default/more", workload.Set{Replicas: 3})
		if s.runsByNode()["n3"] != 4 || !errors.Is(n.Cordon(s.ctx, "n9"), raftstore.ErrNotFound) {
			t.Error(s.runsByNode())
		}
	})
}

// watchFewestHealthy returns a function that gives the lowest number of selected pods that were ready and not stopping.
func (s *simulation) watchFewestHealthy(n *cluster.Node, selector *clusterparts.Selector) func() int {
	ctx, cancel := context.WithCancel(s.ctx)
	result, synced := make(chan int), make(chan struct{})
	go func() {
		healthy, fewest := map[string]bool{}, 1<<30
		for ev := range n.Pods.Watch(ctx) {
			switch status := ev.Value.Status; {
			case ev.Op == clusterparts.Synced:
				close(synced)
			case ev.Op == clusterparts.Progress:
				fewest = min(fewest, len(healthy))
			case status.Ready && status.Stop == "" && selector.Matches(ev.Value.Labels):
				healthy[ev.Key] = true
			default:
				delete(healthy, ev.Key)
			}
		}

		result <- fewest
	}()

	<-synced
	return func() int { cancel(); return <-result }
}

func TestGossipAttributesReachTheScheduler(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 5}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/before", workload.Set{Replicas: 5})
		for name, change := range map[string]func(*membership.Attributes){
			"n2": func(a *membership.Attributes) { a.Taints = []string{"broken:NoExecute"} },
			"n3": func(a *membership.Attributes) { a.Conditions = map[string]string{"DiskPressure": "99 %"} },
			"n4": func(a *membership.Attributes) { a.Draining = true },
		} {
			check(t, s.Node(name).Members.Set(change))
		}

		must(n.Nodes.Put(s.ctx, "n5", cluster.NodeInfo{
			Taints: []scheduler.Taint{{Key: "reserved", Effect: scheduler.NoSchedule}},
		}))(t)
		check(t, s.Node("n5").Close())
		s.restart("n5") // an operator's taint is not the node's to remove
		time.Sleep(time.Second)
		s.rollOut(n, "default/after", workload.Set{Replicas: 5})
		if on := s.runsByNode(); !maps.Equal(on, map[string]int{"n1": 8, "n3": 1, "n5": 1}) {
			t.Error(on)
		}
	})
}

func TestLeaveAndForget(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 5}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(5, "1"))
		s.rollOut(n, "default/agent", workload.Set{Kind: workload.DaemonSet})
		if err := n.Forget(s.ctx, "n5"); !errors.Is(err, cluster.ErrNodeInUse) {
			t.Fatalf("forgetting a node that runs: %v", err)
		}

		check(t, s.Node("n4").Leave(s.ctx))
		check(t, s.Node("n5").Close())
		s.within(failover, "n5 is down", func() bool { return s.nodeStatus(n, "n5").State == cluster.Down })
		check(t, n.Forget(s.ctx, "n5"))

		s.within(time.Minute, "nothing of the two is left", func() bool {
			addresses := must(n.Store.Count(s.ctx, raftstore.Range{Prefix: workload.Prefix + "addresses/"}))(t)
			return s.countPods(n) == 8 && len(s.runs()) == 8 && len(n.Store.Peers()) == 3 && addresses == 3 &&
				n.Stats().Nodes[cluster.Up] == 3
		})

		// Voters leave one after the other, whether or not they lead, and the last one still has a majority.
		check(t, s.Node(s.makeOneNodeLeadAll()).Leave(s.ctx))
		check(t, s.Nodes()[1].Leave(s.ctx))
		s.rollOut(s.Nodes()[0], "default/web", webSet(2, "2"))
		check(t, s.Nodes()[0].Leave(s.ctx))
	})
}

// A node that has lost its directory cannot be told from a second machine with the same name.
func TestNameIsNotTakenOverWhileItsPodsMayRun(t *testing.T) {
	scale.Gate(t)

	cfg := cluster.LocalConfig{Nodes: 4}
	second := false
	cfg.Configure = func(c *cluster.Config) {
		learnersOnly(c)
		if second {
			c.Tune = func(p *cluster.Parts) { p.Store.Dir += "-second" }
		}
	}

	simulate(t, cfg, func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/room", exclusiveSet(1))
		check(t, s.Node("n4").Close())
		second = true
		began := time.Now()
		s.restart("n4")
		if took := time.Since(began); took < failover/4 {
			t.Errorf("it took over after %v", took)
		}
		s.within(time.Second, "the rooms run", func() bool { return len(s.runs()) == 2 })
	})
}

func TestDrainMovesAPodThatToleratesAllOnce(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: stopAfter(time.Second)}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/a", workload.Set{
			Replicas: 3,
			Pod:      workload.Pod{Tolerations: []scheduler.Toleration{{Operator: scheduler.OpExists}}},
		})
		ctx, cancel := context.WithTimeout(s.ctx, failover)
		defer cancel()

		check(t, n.Drain(ctx, "n2"))
		time.Sleep(failover)
		if len(s.runs()) != 3 || s.runsByNode()["n2"] > 0 ||
			slices.Max(slices.Collect(maps.Values(s.startsByPod()))) > 2 {
			t.Error(s.runsByNode(), s.startsByPod())
		}

		s.rollOut(n, "default/daemon", workload.Set{Kind: workload.DaemonSet})
		if s.runsByNode()["n2"] != 1 {
			t.Error(s.runsByNode())
		}
	})
}

func TestPodsLeaveANodeThatComesBackUnableToRunThem(t *testing.T) {
	scale.Gate(t)

	withDataPlane := func(wait func(context.Context, uint64) error) func(*cluster.Config) {
		return func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.WaitRevision = wait } }
	}

	for name, disable := range map[string]func(*cluster.Config){
		"without Run":      func(c *cluster.Config) { c.Run = nil },
		"data plane fails": withDataPlane(func(context.Context, uint64) error { return errors.New("broken") }),
		"data plane hangs": withDataPlane(func(ctx context.Context, _ uint64) error { <-ctx.Done(); return ctx.Err() }),
	} {
		t.Run(name, func(t *testing.T) {
			configure := func(*cluster.Config) {}
			simulate(t, cluster.LocalConfig{Configure: func(c *cluster.Config) { configure(c) }}, func(s *simulation) {
				s.rollOut(s.Node("n1"), "default/a", workload.Set{Replicas: 3})
				configure = disable
				check(t, s.Node("n2").Close())
				must(s.Start("n2"))(t)
				s.within(time.Minute+2*failover, "all run elsewhere", func() bool { return len(s.runs()) == 3 })
			})
		})
	}
}

func TestNodeWhoseRowWasDeletedStops(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n, removed := s.Node("n1"), s.Node("n3")
		s.Partition("n3")
		s.within(2*failover, "it is lost", func() bool { return s.nodeStatus(n, "n3").State == cluster.Lost })
		must(n.Nodes.Delete(s.ctx, "n3"))(t)
		s.Heal()
		s.within(time.Minute, "it stops", func() bool { return errors.Is(removed.Err(), raftstore.ErrRemoved) })
		s.restart("n3")
		s.rollOut(n, "default/a", workload.Set{Kind: workload.DaemonSet})

		for _, r := range s.runs() {
			if prefixes := s.nodeStatus(n, r.Status.Node).Prefixes; !prefixes[0].Contains(r.Status.Addrs[0]) {
				t.Errorf("%s has %v, its node %v", r.Name, r.Status.Addrs, prefixes)
			}
		}
	})
}

func TestShutdownGivesAGracePeriodLongerThanItsLease(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: stopAfter(90 * time.Second), Failover: 20 * time.Second}},
		func(s *simulation) {
			s.rollOut(s.Node("n1"), "default/a", workload.Set{
				Replicas: 1,
				Pod:      workload.Pod{AtMostOne: true, Grace: 5 * time.Minute},
			})
			began := time.Now()
			err := s.Node(s.runs()[0].Status.Node).Shutdown(s.ctx)
			if err != nil || time.Since(began) < 90*time.Second {
				t.Errorf("after %v: %v", time.Since(began), err)
			}
		})
}

func TestForgetOfANodeThatComesBackChangesNothing(t *testing.T) {
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		check(t, s.Node("n3").Close())
		s.within(failover, "it is down", func() bool { return s.nodeStatus(n, "n3").State == cluster.Down })
		time.AfterFunc(50*time.Millisecond, func() { s.Start("n3") })
		err := n.Forget(s.ctx, "n3")
		if row := must(n.Nodes.Get(s.ctx, "n3"))(t); !errors.Is(err, cluster.ErrNodeInUse) || row.Value.Draining {
			t.Errorf("%v, %+v", err, row.Value)
		}
	})
}

func TestNoPodGoesToANodeAfterCordonHasReturned(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Node("n1")
		for i := range 50 {
			must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error { // the closest that the two can be
				return errors.Join(n.Nodes.PutTx(tx, "n1", cluster.NodeInfo{Cordoned: true}),
					n.Pods.PutTx(tx, "default/p", workload.Pod{}))
			}))(t)

			time.Sleep(10 * time.Millisecond)
			if s.pod(n, "default/p").Status.Node != "" {
				t.Fatalf("placed in round %d", i)
			}

			must(n.Pods.Delete(s.ctx, "default/p"))(t)
			check(t, n.Uncordon(s.ctx, "n1"))
			time.Sleep(10 * time.Millisecond)
		}
	})
}
