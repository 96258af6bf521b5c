package glue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// withThree runs a test on three ready machines with gossip.
func withThree(t *testing.T, test func(f *fleet, a, b, c *replica)) {
	scale.Gate(t)

	withFleet(t, 1, func(f *fleet) {
		f.hasGossip = true
		f.startAsFounders(f.provision(3)...)
		f.eventually("forming", f.checkReady)
		test(f, f.replicas[0], f.replicas[1], f.replicas[2])
	})
}

func (f *fleet) expectText(message any, want string) {
	f.t.Helper()
	if !strings.Contains(fmt.Sprint(message), want) {
		f.t.Errorf("%q is missing in: %v", want, message)
	}
}

// schedule makes a replica a candidate, and counts its terms.
func (f *fleet) schedule(r *replica) *atomic.Int32 {
	m, terms := r.machine, new(atomic.Int32)
	cfg := loop.Config{Nodes: glue.SchedulerNodes(m.members.Watch), LostAfter: 10 * time.Second}
	r.tasks.Go(func() {
		m.store.Lead(f.t.Context(), "scheduler", nil, func(ctx context.Context, held *raftstore.Held) error {
			terms.Add(1)
			return glue.Schedule(ctx, held, newJobs(m.store), cfg)
		})
	})
	return terms
}

func TestDeadMachineIsReplacedWithoutUDP(t *testing.T) {
	withThree(t, func(f *fleet, a, _, c *replica) {
		for _, r := range f.replicas {
			r.lacksUDP.Store(true)
		}

		jobs := newJobs(a.store).Table
		must(jobs.Put(f.t.Context(), "j", job{Name: "j", Node: c.name}))
		f.schedule(a)
		time.Sleep(30 * time.Second)
		f.expectText(a.store.Quorum().Advice(), "UDP")
		wantJobsByNode(f.t, a.store, map[string]int{c.name: 1})

		f.loseDisks(c)
		f.eventually("moving the job", func(ctx context.Context) error {
			if must(jobs.Get(ctx, "j")).Value.Node == c.name {
				return errors.New("it is on the dead machine")
			}
			return nil
		})

		f.discoverAfter = 20 * time.Second // by then its gossip is degraded
		f.start(c)
		f.eventually("replacing the voter", f.checkReady)
	})
}

func TestSchedulerWithoutUDPPassesItsLockOn(t *testing.T) {
	withThree(t, func(f *fleet, a, b, _ *replica) {
		a.lacksUDP.Store(true)
		termsOfA := f.schedule(a)
		time.Sleep(50 * time.Second)

		termsOfB := f.schedule(b)
		time.Sleep(10 * time.Second)
		if termsOfA.Load() != 1 || termsOfB.Load() != 1 {
			f.t.Errorf("the candidates had %d and %d terms, want one each", termsOfA.Load(), termsOfB.Load())
		}

		f.stop(gracefully, b)
		time.Sleep(3 * time.Second)
		if termsOfA.Load() != 2 {
			f.t.Error("the first candidate has not campaigned again")
		}
	})
}

func TestLoneFounderWaitsForDiscover(t *testing.T) {
	for isSet, delay := range map[bool]time.Duration{false: 300 * time.Millisecond, true: 5 * time.Second} {
		withThree(t, func(f *fleet, a, b, _ *replica) {
			f.loseDisks(a)
			f.config.AwaitDiscovery, f.discoverAfter = isSet, delay
			f.startAsFounders(a)

			f.check("rejoining", a.store.WaitReady(within(f.t, time.Minute)))
			if a.store.Stats().Cluster != b.store.Stats().Cluster {
				f.t.Errorf("with Discover after %v, the founder has formed a second cluster", delay)
			}
		})
	}
}

func TestRetiredMachineStaysOut(t *testing.T) {
	withThree(t, func(f *fleet, a, b, c *replica) {
		f.stop(forGood, c)
		f.crash(a, b)
		f.start(a, b, c)
		wantError(f.t, c.store.WaitReady(within(f.t, time.Minute)), raftstore.ErrRemoved)

		f.loseDisks(c)
		f.start(c)
		f.eventually("joining with an empty directory", f.checkReady)
	})
}

func TestFailedRetirementNamesTheNextStep(t *testing.T) {
	withThree(t, func(f *fleet, a, b, c *replica) {
		ctx := within(f.t, 2*time.Minute)
		f.crash(c)
		f.expectText(forGood(ctx, b.machine), "Bring n2 back")

		f.check("forgetting", forget(ctx, a.machine, c.name))
		f.stop(forGood, b)
		f.expectText(forGood(ctx, a.machine), "the last node")
	})
}

func TestForgetRightAfterACrash(t *testing.T) {
	withThree(t, func(f *fleet, a, _, c *replica) {
		f.crash(c)
		f.check("forgetting", forget(f.t.Context(), a.machine, c.name))
	})
}

func TestGossipForgetsAPeerThatOnlyTheStoreKnows(t *testing.T) {
	withThree(t, func(f *fleet, a, b, c *replica) {
		f.crash(a, b, c)
		f.start(a, b)
		f.eventually("restarting", f.checkReady)

		f.check("forgetting", b.members.Forget(f.t.Context(), c.name))
		time.Sleep(10 * time.Second)
		if peers := a.store.Peers(); len(peers) != 2 {
			f.t.Errorf("the peers are %v", peers)
		}
	})
}

func TestStoppedReplicasDoNotPileUp(t *testing.T) {
	withThree(t, func(f *fleet, _, _, _ *replica) {
		for range 4 {
			old := f.running()
			f.start(f.provision(3)...)
			f.eventually("growing", f.checkReady)
			f.stop(gracefully, old...)
		}

		time.Sleep(6 * time.Second)
		store := f.running()[0].store
		if peers, advice := store.Peers(), store.Quorum().Advice(); len(peers) != 3 || advice != "" {
			f.t.Errorf("the peers are %v, and the advice is %q", peers, advice)
		}
	})
}

func TestSlowReplicaStopsWithTheWholeCluster(t *testing.T) {
	withThree(t, func(f *fleet, _, b, _ *replica) {
		f.start(f.provision(2)...)
		f.eventually("growing", f.checkReady)

		for _, other := range f.replicas {
			f.network.SetLink(other.name, b.name, memnet.Link{Latency: 200 * time.Millisecond})
		}
		b.syncTime.Store(int64(400 * time.Millisecond))
		f.stop(gracefully, f.replicas...)
	})
}
