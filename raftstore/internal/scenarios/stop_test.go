package scenarios

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// longestStop is the minute of the handover, a second for its last attempt and the transfer of leadership, and a second
// for each of Shutdown's two calls to silent members: who still saves, and that the node stops.
const longestStop = 63 * time.Second

func withVoters(n int) raftstoretest.Option {
	return raftstoretest.Configure(func(c *raftstore.Config) { c.Voters, c.DeadAfter = n, time.Minute })
}

// expectStop expects that a graceful stop without a deadline ends with want, and takes between least and most.
func (d *deployment) expectStop(name string, want error, least, most time.Duration) {
	d.t.Helper()
	began := time.Now()
	err := d.Node(name).GracefulStop(d.t.Context())
	if took := time.Since(began); !errors.Is(err, want) || took < least || took > most {
		d.t.Errorf("stopping %s took %v, with %v; want %v to %v, with %v", name, took, err, least, most, want)
	}
	if err != nil && !strings.Contains(err.Error(), "keep its directory") {
		d.t.Errorf("the error has no advice: %v", err)
	}
	d.Crash(name)
}

func TestVoterThatRebootsSlowlyKeepsItsVote(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.stop(gracefully, "n2")
		time.Sleep(2 * time.Minute)

		d.Crash("n1")
		d.Restart("n2")
		d.expectWrites()
	}, withVoters(5))
}

func TestBlueGreenOutlastsAnOutage(t *testing.T) {
	scale.Gate(t)

	blue, green := []string{"n0", "n1", "n2"}, []string{"n3", "n4", "n5"}
	for name, groups := range map[string][][]string{
		"each old replica is alone": {{"n0"}, {"n1"}, {"n2"}},
		"the new ones are cut off":  {green},
		"the zones are apart":       {{"n0", "n3"}, {"n1", "n4"}},
	} {
		for _, voters := range []int{3, 5} {
			for _, stopAfter := range []time.Duration{0, 12 * time.Second} {
				t.Run(fmt.Sprint(name, ", ", voters, " voters, after ", stopAfter), func(t *testing.T) {
					deploy(t, 3, func(d *deployment) {
						d.grow(3)
						d.Partition(groups...)
						time.AfterFunc(30*time.Second, d.Heal)

						time.Sleep(stopAfter)
						d.stop(gracefully, blue...)
						d.expectWrites()
					}, withVoters(voters))
				})
			}
		}
	}
}

func TestOutageBetweenPromotionAndDemotion(t *testing.T) {
	scale.Gate(t)

	for after := time.Duration(0); after < 400*time.Millisecond; after += 30 * time.Millisecond {
		deploy(t, 1, func(d *deployment) {
			d.grow(1)
			d.Delay("n0", "n1", 10*time.Millisecond)
			d.Delay("n1", "n0", 10*time.Millisecond)
			time.AfterFunc(after, func() { d.Partition([]string{"n0"}) })
			time.AfterFunc(10*time.Second, d.Heal)

			d.stop(gracefully, "n0")
			d.expectVoters(1)
		}, withVoters(1))
	}
}

func TestLaterStopWaitsWithAnEarlierOne(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.grow(3)
		d.Partition([]string{"n3", "n4", "n5"})
		time.AfterFunc(40*time.Second, d.Heal)

		d.stop(gracefully, "n0")
		d.stop(func(s *raftstore.Store, ctx context.Context) error {
			if s.Stats().Name == "n2" {
				time.Sleep(25 * time.Second)
			}
			return s.GracefulStop(ctx)
		}, "n1", "n2")
		d.expectWrites()
	}, withVoters(3))
}

func TestDeadStandbyDelaysOnlyAStopThatEndsTheQuorum(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		d.Crash("n3")
		time.Sleep(time.Minute)

		for _, name := range d.running() {
			d.expectStop(name, nil, 0, 2*time.Second)
			d.Restart(name)
			d.awaitReady()
		}

		d.expectStop("n0", nil, 0, 4*time.Second)
		d.expectStop("n1", raftstore.ErrNoMajority, time.Minute, longestStop)
		d.expectStop("n2", raftstore.ErrNoLeader, time.Minute, longestStop)
	}, withVoters(3))
}

func TestScaleDownOutlastsAnOutage(t *testing.T) {
	scale.Gate(t)

	for _, length := range []time.Duration{8 * time.Second, 45 * time.Second} {
		deploy(t, 5, func(d *deployment) {
			d.Partition([]string{"n3", "n4"})
			time.AfterFunc(length, d.Heal)

			d.stop(gracefully, "n3", "n4")
			d.expectVoters(3)
		})
	}
}

func TestStopWaitsForStandbysAfterALongDrain(t *testing.T) {
	scale.Gate(t)

	for _, voters := range []int{3, 5} {
		deploy(t, 3, func(d *deployment) {
			d.grow(3)
			d.Partition([]string{"n3", "n4", "n5"})
			time.AfterFunc(50*time.Second, d.Heal)

			time.Sleep(40 * time.Second)
			d.stop(gracefully, "n0", "n1", "n2")
			d.expectVoters(3)
		}, withVoters(voters))
	}
}

func TestStopWaitsForStandbysAfterARestartInAnOutage(t *testing.T) {
	scale.Gate(t)

	for _, voters := range []int{3, 5} {
		deploy(t, 3, func(d *deployment) {
			d.grow(3)
			d.Partition(slices.Collect(slices.Chunk(d.running(), 1))...)
			time.AfterFunc(10*time.Second, d.Heal)

			for _, name := range []string{"n0", "n1", "n2"} {
				d.Kill(name)
				d.Restart(name)
			}
			d.stop(gracefully, "n0", "n1", "n2")
			d.expectVoters(3)
		}, withVoters(voters))
	}
}

// The followers hear the standby's stop, and only the leader hears that it is back.
func TestRestartVoidsWhatAStandbyHasSaid(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		d.stop(gracefully, "n3")

		leader := d.Leader().Stats().Name
		followers := slices.DeleteFunc(d.running(), func(name string) bool { return name == leader })
		for _, name := range followers {
			d.Cut("n3", name)
		}
		d.Restart("n3")
		time.Sleep(10 * time.Second)

		d.Partition([]string{leader, "n3"})
		d.expectStop(followers[0], raftstore.ErrNoMajority, time.Minute, longestStop)
	}, withVoters(3))
}

// Only the leader can tell the restarted voter that the standby has stopped.
func TestLeaderPassesOnThatAStandbyHasStopped(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		restarted := "n0"
		if d.Node(restarted).Stats().Leading {
			restarted = "n1"
		}

		d.Stop(restarted)
		d.stop(gracefully, "n3")
		d.Restart(restarted)
		time.Sleep(time.Second)

		d.stop(gracefully, slices.DeleteFunc(d.running(), func(name string) bool { return name == restarted })...)
		d.expectStop(restarted, nil, 0, 3*time.Second)
	}, withVoters(3))
}

// The standby stops before the newcomer joins, and the newcomer leads before the standby is removed.
func TestNewLeaderWaitsForNoStandbyThatHasStopped(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		d.stop(gracefully, "n3")
		d.grow(1)

		go d.Node("n0").RequestDemotion(d.t.Context())
		d.Until("n4 leads", func() bool { return d.Leader().TransferLeadership(d.within(time.Second), "n4") == nil })
		time.Sleep(100 * time.Millisecond)

		began := time.Now()
		d.stop(gracefully, d.running()...)
		if took := time.Since(began); took > 5*time.Second {
			d.t.Errorf("stopping all took %v", took)
		}
	}, withVoters(3))
}

func TestReadReplicaThatHasShutDownIsNoStandby(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		replica := d.Add(func(c *raftstore.Config) { c.Learner = true })
		time.Sleep(11 * time.Minute) // the followers forget a status

		d.stop((*raftstore.Store).Shutdown, replica)
		for _, name := range d.running() {
			d.expectStop(name, nil, 0, 3*time.Second)
		}
	})
}

func TestWaitingStopLogsOnceAndEndsWithClose(t *testing.T) {
	var log logtest.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	withLog := raftstoretest.Configure(func(c *raftstore.Config) { c.Logger = logger })

	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		d.Crash("n0")
		d.Crash("n3")

		store := d.Node("n1")
		time.AfterFunc(20*time.Second, func() { store.Close() })
		d.expectStop("n1", clusterparts.ErrClosed, 20*time.Second, 20*time.Second+10*time.Millisecond)

		const line = `for="the voters n0 and the standbys n3"`
		if strings.Count(log.String(), "the stop waits") != 1 || !strings.Contains(log.String(), line) {
			d.t.Error(log.String())
		}
	}, withLog)
}

func TestDistantVotersLearnOfAStop(t *testing.T) {
	scale.Gate(t)

	deploy(t, 4, func(d *deployment) {
		leader := d.Leader().Stats().Name
		for _, name := range d.running()[:3] {
			if name != leader {
				d.Delay("n3", name, 200*time.Millisecond)
				d.Delay(name, "n3", 200*time.Millisecond)
			}
		}

		d.stop(gracefully, "n3")
		for _, name := range d.running() {
			d.expectStop(name, nil, 0, 5*time.Second)
		}
	}, withVoters(3))
}

func TestStopAfterALostQuorumTriesUntilItsDeadline(t *testing.T) {
	scale.Gate(t)

	for _, c := range []struct{ replicas, lost int }{{3, 2}, {4, 2}, {5, 3}} {
		deploy(t, 3, func(d *deployment) {
			d.grow(c.replicas - 3)
			for _, name := range d.running()[:c.lost] {
				d.Crash(name)
			}

			time.Sleep(20 * time.Second)
			d.expectStop(d.running()[0], raftstore.ErrNoLeader, time.Minute, longestStop)
		})
	}
}

func TestStopsWithTwoOfFiveDown(t *testing.T) {
	scale.Gate(t)

	withTwoDown := func(test func(*deployment)) {
		deploy(t, 5, func(d *deployment) {
			d.Crash("n0")
			d.Crash("n1")
			time.Sleep(20 * time.Second)
			test(d)
		})
	}

	// The two may only be cut off, and could go on.
	withTwoDown(func(d *deployment) {
		time.AfterFunc(45*time.Second, func() {
			d.Restart("n0")
			d.Restart("n1")
		})
		d.stop(gracefully, d.running()...)
		if voters := d.Node("n0").Stats().Voters; voters != 3 {
			d.t.Errorf("%d voters remain", voters)
		}
		d.expectWrites()
	})
	withTwoDown(func(d *deployment) { d.expectStop("n2", raftstore.ErrNoMajority, time.Minute, 65*time.Second) })
}

func TestStandbyVotesBeforeAForgottenLeaderIsRemoved(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		d.grow(1)
		old := d.Leader().Stats().Name
		d.Stop(old)

		d.check("forgetting", d.Node("n3").Forget(d.within(8*time.Second), old))
		d.expectVoters(3)
	})
}

func TestAdviceToWaitEndsIfWaitingDoesNotHelp(t *testing.T) {
	scale.Gate(t)

	deploy(t, 2, func(d *deployment) {
		leader := d.Leader()
		d.Add(nil)
		time.Sleep(2 * time.Second)
		if advice := leader.Quorum().Advice(); advice != "Wait until n2 votes." {
			d.t.Errorf("at first: %s", advice)
		}

		for range 10 {
			d.Kill("n2")
			d.Restart("n2")
			time.Sleep(3 * time.Second)
		}

		q, err := leader.CheckQuorum(d.within(time.Minute))
		d.check("checking the quorum", err)
		isStalled := slices.Contains(q.Problems, raftstore.QuorumProblem{Cause: raftstore.CauseStalled, Node: "n2"})
		if !isStalled || strings.Contains(q.Advice(), "Wait") {
			d.t.Errorf("of a replica that keeps restarting: %v, %s", q.Problems, q.Advice())
		}

		d.awaitReady()
		time.Sleep(10 * time.Second)
		if advice := leader.Quorum().Advice(); advice != "" {
			d.t.Errorf("at last: %s", advice)
		}
	})
}
