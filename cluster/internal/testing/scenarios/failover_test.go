package scenarios

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The worst case: the node that leads the store and the controllers is cut off with its pods. One unit is one cut;
// bench has the same in real time.
func TestPodsRunElsewhereWithinFailover(t *testing.T) {
	scale.Gate(t)

	for _, limit := range []time.Duration{2 * time.Second, 5 * time.Second, 10 * time.Second} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			var worst time.Duration
			for seed := range scale.Seeds(t, 10) {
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

// counter is a pod that adds to a number in the store for as long as it runs, and checks that nobody else has.
func counter(t *testing.T) func(context.Context, cluster.Running) error {
	return func(ctx context.Context, r cluster.Running) error {
		last := -1
		for retry.Sleep(ctx, 300*time.Millisecond) {
			seen := 0
			_, err := r.KV.Update(ctx, func(tx *raftstore.Tx) error {
				kv, _ := tx.Get("/count/" + r.Name)
				seen, _ = strconv.Atoi(string(kv.Value))
				tx.Put("/count/"+r.Name, []byte(strconv.Itoa(seen+1)))
				return nil
			}, raftstore.If(r.Fence))

			if err != nil {
				last = -1
				continue
			}

			if last >= 0 && seen != last {
				t.Errorf("%s on %s wrote %d and then found %d", r.Name, r.Status.Node, last, seen)
			}

			last = seen + 1
		}

		select { // it stops as slowly as it may
		case <-r.Kill:
		case <-time.After(20 * time.Second):
		}

		return nil
	}
}

func exclusiveSet(version int) workload.Set {
	return workload.Set{
		Kind:      workload.StatefulSet,
		Replicas:  2,
		Unordered: true,
		Pod:       workload.Pod{AtMostOne: true, Image: strconv.Itoa(version)},
	}
}

// Links have latency, so a cut a moment after an update meets each step of a pod's life. The simulation counts the
// copies. One unit is ten cuts: scale 5 makes 1,000.
func TestAtMostOneNeverRunsTwice(t *testing.T) {
	scale.Gate(t)

	cutAtEachStep(t, cluster.LocalConfig{}, (*simulation).disturbNode)
}

// The same on workers, whose server also goes while they are disturbed, or is cut off together with them.
func TestAtMostOneNeverRunsTwiceOnWorkers(t *testing.T) {
	scale.Nightly(t)

	cfg := withWorkers(3, cluster.LocalConfig{Node: cluster.Config{Tune: permitWorkers("/count/")}})
	cutAtEachStep(t, cfg, func(s *simulation, rng *rand.Rand, victim string, limit time.Duration) {
		switch server := cmp.Or(s.serverOf(victim), "n1"); rng.IntN(4) {
		case 0:
			s.disturbNode(rng, server, limit)
			s.disturbNode(rng, victim, limit)
		case 1:
			s.Partition(victim, server)
			time.Sleep(time.Duration(rng.Int64N(int64(3 * limit))))
			s.Heal()
		default:
			s.disturbNode(rng, victim, limit)
		}
	})
}

func cutAtEachStep(
	t *testing.T, cfg cluster.LocalConfig, disturb func(*simulation, *rand.Rand, string, time.Duration),
) {
	for seed := range scale.Seeds(t, scale.ForRace(20, 10)) {
		rng := rand.New(rand.NewPCG(seed, 0))
		limit := []time.Duration{2 * time.Second, 3 * time.Second, 5 * time.Second}[rng.IntN(3)]
		cfg.Node.Failover, cfg.Node.Run = limit, counter(t)
		simulate(t, cfg, func(s *simulation) {
			for _, n := range s.Nodes() {
				s.SetLatency(n.Name(), time.Duration(1+rng.IntN(5))*time.Millisecond)
			}

			set := exclusiveSet(0)
			set.Pod.Grace = limit
			for round := range scale.ForRace(10, 5) {
				s.rollOut(s.Node("n1"), "default/room", set)
				victim := s.pod(s.Node("n1"), "default/room-1").Status.Node
				set.Pod.Image = strconv.Itoa(round)
				switch rng.IntN(3) {
				case 0: // the cut meets the stop of the old pod
					must(s.Node("n1").Sets.Put(s.ctx, "default/room", set))(t)
					time.Sleep(time.Duration(rng.Int64N(int64(limit + 50*time.Millisecond))))
				case 1: // it meets the start of the new one
					must(s.Node("n1").Sets.Put(s.ctx, "default/room", set))(t)
					time.Sleep(limit + time.Duration(rng.IntN(150))*time.Millisecond)
					victim = cmp.Or(s.pod(s.Node("n1"), "default/room-1").Status.Node, victim)
				}

				disturb(s, rng, cmp.Or(victim, s.Nodes()[len(s.Nodes())-1].Name()), limit)
			}

			s.rollOut(s.Node("n1"), "default/room", set)
			s.within(time.Minute, "both run", func() bool { return len(s.runs()) == 2 })
		})
	}
}

// disturbNode cuts a node off, slows it or closes it for up to 1.5 Failover, which is around the time of the eviction.
func (s *simulation) disturbNode(rng *rand.Rand, name string, limit time.Duration) {
	how := rng.IntN(5)
	switch how {
	case 0:
		check(s.t, s.Node(name).Close())
	case 1:
		s.SetLatency(name, limit) // it is heard, but hears nothing in time
	default:
		s.Partition(name)
	}

	time.Sleep(time.Duration(rng.Int64N(int64(limit * 3 / 2))))
	s.Heal()
	s.SetLatency(name, time.Millisecond)
	if how == 0 {
		must(s.Start(name))(s.t)
	}
}

func TestFenceRefusesAReplacedCopy(t *testing.T) {
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/web", webSet(1, "1"))
		old := s.runs()[0]
		other := s.otherThan(old.Status.Node)
		must(other.Store.Put(s.ctx, "/data", nil, raftstore.If(old.Fence)))(t)
		s.Partition(old.Status.Node)
		s.within(failover, "a second copy runs", func() bool { return len(s.runs()) == 2 })

		_, err := other.Store.Put(s.ctx, "/data", nil, raftstore.If(old.Fence))
		if !errors.Is(err, raftstore.ErrConflict) || !errors.Is(err, raftstore.ErrLost) {
			t.Errorf("the old copy may write: %v", err)
		}

		// Back on its first node, it is still another copy.
		s.Heal()
		s.within(time.Minute, "the node is back", func() bool {
			return s.nodeStatus(other, old.Status.Node).State == cluster.Up && len(s.runs()) == 1
		})

		for s.runs()[0].Status.Node != old.Status.Node {
			check(t, other.Drain(s.ctx, s.runs()[0].Status.Node))
			s.within(time.Second, "it has moved", func() bool { return len(s.runs()) == 1 })
		}

		must(other.Store.Put(s.ctx, "/data", nil, raftstore.If(s.runs()[0].Fence)))(t)
		if _, err := other.Store.Put(s.ctx, "/data", nil, raftstore.If(old.Fence)); !errors.Is(err,
			raftstore.ErrConflict) {
			t.Errorf("the first copy may write again: %v", err)
		}
	})
}

func TestWithoutMajorityPodsRunOnExceptAtMostOne(t *testing.T) {
	scale.Gate(t)

	crash := make(map[string]context.CancelFunc)
	var mu sync.Mutex
	run := func(ctx context.Context, r cluster.Running) error {
		ctx, cancel := context.WithCancel(ctx)
		mu.Lock()
		crash[r.Name] = cancel
		mu.Unlock()
		<-ctx.Done()
		return errors.New("crashed")
	}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: run}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/plain", workload.Set{Kind: workload.StatefulSet, Replicas: 3})
		s.rollOut(n, "default/room", exclusiveSet(0))
		s.Partition("n1")
		s.SetLatency("n2", 20*time.Second)
		s.within(failover/2, "the rooms stop", func() bool { return len(s.runs()) == 3 })
		time.Sleep(10 * failover)
		mu.Lock()
		crash["plain-0"]()
		mu.Unlock()

		time.Sleep(time.Second)
		want := map[string]int{
			"default/plain-0": 2,
			"default/plain-1": 1,
			"default/plain-2": 1,
			"default/room-0":  1,
			"default/room-1":  1,
		}
		if got := s.startsByPod(); len(s.runs()) != 3 || !maps.Equal(got, want) || n.Stats().Ready {
			t.Errorf("without a majority: %v, starts %v", s.runsByNode(), got)
		}

		s.SetLatency("n2", 0)
		s.Heal()
		s.within(time.Minute, "all run again, and the restart is reported", func() bool {
			return len(s.runs()) == 5 && n.Stats().Ready && s.pod(n, "default/plain-0").Status.Restarts == 1
		})
	})
}

func TestPodsOfADownNodeLeaveTheirServicesBeforeTheyMove(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 4, Node: cluster.Config{Failover: time.Minute}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(4, "1"))
		must(n.Services.Put(s.ctx, "default/web", webService()))(t)

		countEndpoints := func() int {
			targets, _ := must(clusterparts.Collect(s.ctx, n.Endpoints.Watch))(t)["default/web"].For("http", false,
				"n1", "", clusterparts.ToVIP)
			return len(targets)
		}

		// A suspicion removes the endpoints too, but only the pods' rows tell their controllers and users.
		countReady := func() (count int) {
			for row, err := range n.Pods.All(s.ctx) {
				if must(row, err)(t).Value.Status.Ready {
					count++
				}
			}
			return count
		}

		s.within(time.Second, "four endpoints", func() bool { return countEndpoints() == 4 })
		s.Partition("n4")
		cutAt := time.Now()

		// A lease and a heartbeat.
		s.within(21*time.Second, "three endpoints", func() bool { return countEndpoints() == 3 })
		s.within(21*time.Second-time.Since(cutAt), "three ready pods", func() bool { return countReady() == 3 })
		s.Heal()
		s.within(14*time.Second, "four endpoints again", func() bool { return countEndpoints() == 4 })
		time.Sleep(time.Minute)
		if slices.Max(slices.Collect(maps.Values(s.startsByPod()))) != 1 {
			t.Errorf("a pod has moved: %v", s.startsByPod())
		}
	})
}

// learnersOnly keeps the pods off the voters.
func learnersOnly(c *cluster.Config) {
	if !c.Learner {
		c.Run = nil
	}
}

func TestBrakeHoldsWhileMostNodesAreDown(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 7, Configure: learnersOnly}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(4, "1"))
		s.Partition("n4", "n5", "n6")
		time.Sleep(5 * failover)

		status := s.nodeStatus(n, "n4")
		if len(s.runs()) != 4 || n.Stats().Braked != 3 || !strings.Contains(status.Message, "3 of the 4") {
			t.Fatalf("%v, %+v", s.runsByNode(), status)
		}

		// An operator confirms that one is gone. Two of the other three are still most.
		check(t, n.Drain(s.ctx, "n4"))
		time.Sleep(failover)
		if s.runsByNode()["n7"] != 2 || n.Stats().Braked != 2 {
			t.Fatalf("%v", s.runsByNode())
		}

		s.Partition("n4", "n5")
		s.within(time.Minute, "the brake opens", func() bool {
			return s.nodeStatus(n, "n5").State == cluster.Lost && len(s.runs()) == 6
		})

		if status := s.nodeStatus(n, "n6"); status.State != cluster.Up || status.Braked || n.Stats().Braked != 0 {
			t.Errorf("%+v", status)
		}
	})
}
