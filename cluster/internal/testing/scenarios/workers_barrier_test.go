package scenarios

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func onlyFriends(t *testing.T) netpolicy.NetworkPolicy {
	return netpolicy.NetworkPolicy{
		PodSelector: must(clusterparts.ParseSelector("app=web"))(t),
		Ingress: []netpolicy.Rule{
			{Peers: []netpolicy.Peer{{Pods: must(clusterparts.ParseSelector("role=friend"))(t)}}},
		},
	}
}

// The pods come from a worker and a server, whose few addresses go from friends to strangers. The worker with the web
// pod hears of everything late, and keeps losing its server.
func TestNoFirstPacketMeetsAStalePolicyOnAWorker(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 20) {
		var s *simulation
		var web cluster.Running
		var checked atomic.Int32
		run := func(ctx context.Context, r cluster.Running) error {
			if r.Labels["role"] == "" || ctx.Err() != nil {
				return servePodName(ctx, r)
			}
			err := s.Node("w1").Policy.Admit(ctx, r.Addr(""), web.Addr(""), clusterparts.TCP)
			if (err == nil) != (r.Labels["role"] == "friend") {
				t.Errorf("w1 says of %s, a %s on %s: %v", r.Name, r.Labels["role"], r.Status.Node, err)
			}
			checked.Add(1)
			return nil
		}

		cfg := cluster.LocalConfig{
			Nodes:   4,
			Workers: 2,
			Node:    cluster.Config{Run: run, Failover: 30 * time.Second, PodNetwork: cluster.PodNetwork{NodeBits: 3}},
		}

		simulate(t, cfg, func(sim *simulation) {
			s, web = sim, sim.startPod("default/web", "w1", webSet(1, "").Pod)
			rng, n := rand.New(rand.NewPCG(seed, 0)), s.Node("n4")
			s.SetLatency("w1", 300*time.Millisecond)
			must(n.Policies.Put(s.ctx, "default/web", onlyFriends(t)))(t)

			for round := range 4 {
				for i := range 12 {
					p := workload.Pod{
						Labels:  clusterparts.Labels{"role": []string{"stranger", "friend"}[i/2%2]},
						Ports:   httpPort,
						Restart: workload.Never,
					}
					must(n.Pods.Put(s.ctx, fmt.Sprint("default/p", round, "-", i),
						pinnedTo([]string{"w2", "n4"}[i%2], p)))(t)
				}

				time.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond)
				if server := s.serverOf("w1"); server != "n4" && server != "" {
					s.disturbNode(rng, server, 10*time.Second)
				}

				s.within(time.Minute, "all have connected", func() bool { return int(checked.Load()) == 12*(round+1) })
				time.Sleep(30 * time.Second)
			}
		})
	}
}

func TestAPodWaitsForAWorkerThatHasLostItsServer(t *testing.T) {
	simulate(t, withWorkers(2, cluster.LocalConfig{
		Nodes: 1,
		Node:  cluster.Config{Failover: time.Minute},
	}), func(s *simulation) {
		s.startPod("default/web", "w1", webSet(1, "").Pod)
		check(t, s.Node("n1").WaitRevision(s.ctx,
			must(s.Node("n1").Policies.Put(s.ctx, "default/web", onlyFriends(t)))(t)))
		s.Partition("w1")
		check(t, s.Node("n1").Shutdown(s.ctx))
		n := must(s.Start("n1"))(t)
		must(n.Pods.Put(s.ctx, "default/friend",
			pinnedTo("w2", workload.Pod{Labels: clusterparts.Labels{"role": "friend"}})))(t)

		s.within(20*time.Second, "it has an address", func() bool {
			return s.pod(n, "default/friend").Status.Phase != workload.Pending
		})

		time.Sleep(5 * time.Second)
		if len(s.runs()) != 1 {
			t.Error("it runs, although w1 has a lease and cannot know it")
		}

		s.Heal()
		s.within(20*time.Second, "it runs", func() bool { return len(s.runs()) == 2 })
	})
}

func TestRollingUpdateLosesNoRequestOfAWorker(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Workers: 3, Node: cluster.Config{Failover: 30 * time.Second}}, func(s *simulation) {
		n, client := s.Node("n1"), s.Node("w3")
		check(t, n.Cordon(s.ctx, "w3"))
		s.rollOut(n, "default/web", webSet(5, "0"))
		check(t, n.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))
		s.SetLatency("w3", 200*time.Millisecond)
		stop := s.startLoad(client, "web.default:http")

		for version := range 3 {
			time.Sleep(time.Second)
			s.rollOut(n, "default/web", webSet(5, fmt.Sprint(version+1)))
		}

		s.within(time.Minute, "the old pods are gone", func() bool { return s.countPods(n) == 5 })
		total, failures := stop()
		if retried := client.Dialer.Stats().Retried; total < 500 || len(failures) > 0 || retried > 0 {
			t.Errorf("of %d connections %d were retried, and these failed: %v", total, retried, failures)
		}
	})
}

// stallDataPlane stops that of the node whose name is in stalled.
func stallDataPlane(stalled *atomic.Value) func(*cluster.Config) {
	return func(c *cluster.Config) {
		c.Tune = func(p *cluster.Parts) {
			p.WaitRevision = func(ctx context.Context, _ uint64) error {
				for stalled.Load() == c.Name && retry.Sleep(ctx, time.Second) {
				}
				return ctx.Err()
			}
		}
	}
}

func TestAStalledWorkerHoldsUpOnlyWhatConcernsIt(t *testing.T) {
	scale.Gate(t)

	var stalled atomic.Value
	simulate(t, withWorkers(2, cluster.LocalConfig{Configure: stallDataPlane(&stalled)}), func(s *simulation) {
		n, friend := s.Node("n1"), workload.Pod{Labels: clusterparts.Labels{"role": "friend"}}
		must(n.Policies.Put(s.ctx, "default/web", onlyFriends(t)))(t)
		must(n.Services.Put(s.ctx, "default/plain", clusterparts.Service{
			Selector: clusterparts.Labels{"app": "plain"},
			Ports:    webService().Ports,
		}))(t)
		s.startPod("default/web", "w1", webSet(1, "").Pod)
		time.Sleep(time.Second)
		stalled.Store("w1")
		must(n.Pods.Put(s.ctx, "default/friend", pinnedTo("w2", friend)))(t)
		s.startPod("default/in-its-service", "w2", workload.Pod{Labels: clusterparts.Labels{"app": "plain"}})
		s.startPod("other/p", "w2", workload.Pod{})
		must(n.Pods.Delete(s.ctx, "other/p"))(t)
		time.Sleep(failover / 2)
		if len(s.runs()) != 2 || s.startsByPod()["default/friend"] != 0 {
			t.Errorf("%v, of %v", s.runsByNode(), s.startsByPod())
		}

		s.within(failover/2, "it is no longer waited for", func() bool { return len(s.runs()) == 3 })
		s.startPod("default/second-friend", "w2", friend)
		if server := s.Node(s.serverOf("w1")); server.Stats().LaggingWorkers != 1 {
			t.Errorf("%+v", server.Stats())
		}
	})
}

func TestAStalledWorkerHoldsNoAddressThatWasFreedBefore(t *testing.T) {
	var stalled atomic.Value
	cfg := cluster.LocalConfig{
		Nodes:     1,
		Configure: stallDataPlane(&stalled),
		Node:      cluster.Config{PodNetwork: cluster.PodNetwork{NodeBits: 3}},
	}

	simulate(t, withWorkers(2, cfg), func(s *simulation) {
		for i := range 9 {
			if i == 5 {
				stalled.Store("w1")
				check(t, s.Node("n1").Cordon(s.ctx, "w1"))
			}
			must(s.Node("n1").Pods.Delete(s.ctx, s.startPod(fmt.Sprint("default/p", i), "w2", workload.Pod{}).Key()))(t)
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func TestTheWorkersOfADeadServerAreGivenUp(t *testing.T) {
	scale.Gate(t)

	patient := func(c *cluster.Config) {
		if c.Name == "w1" {
			c.Failover = 5 * time.Minute
		}
	}

	simulate(t, withWorkers(1, cluster.LocalConfig{Configure: patient}), func(s *simulation) {
		n, began := s.otherThan(s.serverOf("w1")), time.Now()
		s.Partition("w1", s.serverOf("w1"))
		check(t, n.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))
		if time.Since(began) > 2*failover {
			t.Errorf("it has taken %v", time.Since(began))
		}
	})
}
