package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestBlueGreenHandsOverAllVotes(t *testing.T) {
	scale.Gate(t)

	for _, replicas := range []int{1, 3, 5} {
		for _, how := range []stopFunc{gracefully, forGood} {
			deploy(t, replicas, func(d *deployment) {
				old := d.running()
				d.grow(replicas)
				d.stop(how, old...)
				d.expectVoters(replicas)
			}, raftstoretest.Configure(func(c *raftstore.Config) { c.Voters = replicas }))
		}
	}
}

func TestSecondReplicaComesAndGoes(t *testing.T) {
	for _, leaver := range []string{"n0", "n1"} {
		deploy(t, 1, func(d *deployment) {
			d.grow(1)
			d.stop(gracefully, leaver)
			d.expectVoters(1)
		})
	}
}

func TestReplicaReplacesOneThatStoppedBeforeIt(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		for _, name := range d.running() {
			d.stop(gracefully, name)
			d.grow(1)
		}
		time.Sleep(time.Second)
		d.expectVoters(3)
	})
}

func TestWholeClusterStopsAndStartsWithOneMissing(t *testing.T) {
	scale.Gate(t)

	for replicas := 3; replicas <= 6; replicas++ {
		for _, atOnce := range []int{1, replicas} {
			deploy(t, 3, func(d *deployment) {
				d.grow(replicas - 3)
				for names := range slices.Chunk(d.running(), atOnce) {
					began := time.Now()
					d.stop(gracefully, names...)
					if took := time.Since(began); took > 5*time.Second {
						d.t.Errorf("stopping %v of %d took %v", names, replicas, took)
					}
				}

				for _, name := range d.Names()[:replicas-1] {
					d.Restart(name)
				}
				d.expectWrites()
			})
		}
	}
}

func TestRetireDownToOneNode(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		d.stop(forGood, d.Leader().Stats().Name, d.Follower().Stats().Name)
		if err := d.Any().Retire(d.within(time.Minute)); !errors.Is(err, raftstore.ErrNoMajority) {
			d.t.Errorf("retiring the last node: %v", err)
		}
		d.expectVoters(1)
	})
}

// missGrowth leaves n2, which knows three voters, with n3 and n4, which know five.
func (d *deployment) missGrowth() {
	d.Stop("n2")
	d.grow(2)
	d.expectWrites()
	d.Stop("n0")
	d.Stop("n1")
}

func TestVoterThatMissedTheGrowthVotes(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		d.missGrowth()
		d.Restart("n2")
		d.expectWrites()
	})
}

func TestAdviceNamesTheNewestLog(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.missGrowth()
		d.Stop("n4")
		d.Stop("n3")
		d.Restart("n2")
		time.Sleep(10 * time.Second)

		// n3 has been without a leader only briefly.
		d.Restart("n3")
		err := d.Node("n2").WaitReady(d.within(2 * time.Second))
		if advice := fmt.Sprint(err); !strings.Contains(advice, "from n3@") || !strings.Contains(advice, "n1, n4)") {
			d.t.Error(advice)
		}
	})
}

func TestLeaderCrashesWhileItDemotes(t *testing.T) {
	scale.Gate(t)

	// The entry takes 100 ms longer to the voters that stay.
	for crashAt := time.Duration(0); crashAt < time.Second; crashAt += 70 * time.Millisecond {
		deploy(t, 4, func(d *deployment) {
			leader, yielder := d.Leader().Stats().Name, d.Follower()
			for _, name := range d.Names() {
				if name != yielder.Stats().Name {
					d.Delay(leader, name, 100*time.Millisecond)
				}
			}

			go yielder.RequestDemotion(d.t.Context())
			time.Sleep(crashAt)
			d.Partition([]string{leader})
			d.Crash(leader)
			d.expectWrites()
		})
	}
}

func TestShutdownLeavesNoCandidateBehind(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		node, ttl := d.Follower(), raftstore.HoldTTL(time.Minute)
		d.Delay(node.Stats().Name, d.Leader().Stats().Name, 5*time.Millisecond)
		_, err := node.Lock(d.t.Context(), "held", ttl)
		d.check("locking", err)

		var isWorking atomic.Bool
		results := make(chan error, 2)
		for range cap(results) { // one leads, and one waits
			go func() {
				results <- node.Lead(d.t.Context(), "leader", nil, func(ctx context.Context, _ *raftstore.Held) error {
					isWorking.Store(true)
					defer isWorking.Store(false)
					<-ctx.Done()
					time.Sleep(3 * time.Second)
					return nil
				}, ttl)
			}()
		}
		time.Sleep(time.Second)

		go node.Shutdown(d.within(time.Minute))
		_, err = d.Leader().Lock(d.within(4*time.Second), "leader")
		if err != nil || isWorking.Load() {
			d.t.Errorf("the successor gets %v; the function still runs: %t", err, isWorking.Load())
		}

		for range cap(results) {
			if err := <-results; !errors.Is(err, clusterparts.ErrClosed) {
				d.t.Errorf("Lead returns %v", err)
			}
		}
		if _, err := d.Leader().TryLock(d.t.Context(), "held"); !errors.Is(err, raftstore.ErrHeld) {
			d.t.Errorf("a lock whose holder may still work: %v", err)
		}
	})
}

func TestLeadCampaignsAgainOnlyAfterALoss(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		node, runs := d.Follower(), 0
		err := node.Lead(d.within(time.Minute), "leader", nil, func(_ context.Context, held *raftstore.Held) error {
			condition := held.Fence()
			runs++
			switch runs {
			case 1:
				d.Partition([]string{node.Stats().Name})
				defer d.Heal()
			case 2:
				d.Leader().Delete(d.t.Context(), condition.Key)
			default:
				condition.Key = "the application's own"
			}

			_, err := node.Put(d.within(time.Second), "bill", nil, raftstore.If(condition))
			return err
		})

		if runs != 3 || !errors.Is(err, raftstore.ErrConflict) {
			d.t.Errorf("after %d runs: %v", runs, err)
		}
	})
}

func TestEndedContextBlamesNoLeader(t *testing.T) {
	deploy(t, 1, func(d *deployment) {
		_, readErr := d.Any().Get(d.within(0), "k")
		_, writeErr := d.Any().Put(d.within(0), "k", nil)
		for _, err := range []error{readErr, writeErr} {
			if !errors.Is(err, raftstore.ErrNoLeader) || strings.Contains(err.Error(), "leader") {
				d.t.Error(err)
			}
		}
	})
}

func TestBrokenStandbyDoesNotBlockARetirement(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		d.SlowDisk("n3", 5*time.Second)
		d.stop(forGood, "n2")
		d.Stop("n3")
		d.expectVoters(2)
	})
}

func TestStandbyTakesTheVoteOfALostDisk(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		time.Sleep(15 * time.Second)
		d.Crash("n2")
		d.Wipe("n2")
		d.Restart("n2")
		d.awaitReady()
		d.expectVoters(3)
	}, raftstoretest.Configure(func(c *raftstore.Config) { c.Voters = 3 }))
}
